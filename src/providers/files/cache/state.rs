//! Opens the disk cache.

use std::{io, sync::Arc};

use super::inventory::Inventory;
use super::{journal::Journal, key_locks::KeyLocks};
use crate::{
    provider::Capacity,
    providers::{files::memory::Memory, key_store::KeyStore},
};

/// The local copies of all keys.
#[derive(Debug)]
pub(crate) struct Cache {
    pub(crate) store: Arc<KeyStore>,
    pub(crate) memory: Arc<Memory>,
    pub(super) journal: Arc<Journal>,
    pub(super) locks: KeyLocks,
    pub(super) inventory: Inventory,
}

impl Cache {
    /// Opens the cache, and recovers from a crash. Blocks.
    pub(crate) fn new(store: KeyStore) -> io::Result<Self> {
        let store = Arc::new(store);
        let journal = Arc::new(Journal::open(store.clone())?);
        Ok(Self { store, memory: Arc::default(), journal, locks: KeyLocks::default(), inventory: Inventory::default() })
    }

    /// Returns the disk usage. The journal is emptied first if it is large enough to cause evictions.
    pub(crate) async fn capacity(&self) -> io::Result<Capacity> {
        let capacity = self.store.capacity().await?;
        let journal = self.journal.clone();
        if journal.bytes() <= capacity.total / 200 {
            return Ok(capacity);
        }
        // A checkpoint must not be cancelled. If it fails, the space really is in use.
        let _ = tokio::spawn(async move { journal.reclaim().await }).await;
        self.store.capacity().await
    }
}
