//! A store for tests.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use async_trait::async_trait;
use bytes::Bytes;

use super::store::{SaveError, StateId, Store, Stored};
use crate::provider::BoxError;

/// A [`Store`] in the memory of this process, for tests. Clones share their states.
#[derive(Debug, Clone, Default)]
pub struct MemoryStore(Arc<Mutex<BTreeMap<StateId, Stored>>>);

impl MemoryStore {
    fn write(&self, id: &StateId, expected: u64, state: Option<Bytes>) -> Result<u64, SaveError> {
        let mut states = self.0.lock().expect("no panic under this lock");
        let stored = states.entry(id.clone()).or_default();
        if stored.version != expected {
            return Err(SaveError::Conflict);
        }
        *stored = Stored { version: expected + 1, state };
        Ok(stored.version)
    }
}

#[async_trait]
impl Store for MemoryStore {
    async fn load(&self, id: &StateId) -> Result<Stored, BoxError> {
        Ok(self.0.lock().expect("no panic under this lock").get(id).cloned().unwrap_or_default())
    }

    async fn save(&self, id: &StateId, expected: u64, state: Bytes) -> Result<u64, SaveError> {
        self.write(id, expected, Some(state))
    }

    async fn delete(&self, id: &StateId, expected: u64) -> Result<u64, SaveError> {
        self.write(id, expected, None)
    }
}
