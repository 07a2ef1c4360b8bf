//! One async mutex per key, which exists only while it is in use.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, Weak},
};

use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

use crate::key::Key;

#[derive(Debug, Default)]
pub(super) struct KeyLocks(Mutex<BTreeMap<Key, Weak<AsyncMutex<()>>>>);

impl KeyLocks {
    pub(super) async fn lock(&self, key: &Key) -> OwnedMutexGuard<()> {
        self.mutex_of(key).lock_owned().await
    }

    /// Returns the keys that are locked, and perhaps some that were until recently.
    pub(super) fn in_use(&self) -> Vec<Key> {
        self.0.lock().expect("no panic under this lock").keys().cloned().collect()
    }

    fn mutex_of(&self, key: &Key) -> Arc<AsyncMutex<()>> {
        let mut locks = self.0.lock().expect("no panic under this lock");
        locks.retain(|_, mutex| mutex.strong_count() > 0);
        let mutex = locks.get(key).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(key.clone(), Arc::downgrade(&mutex));
        mutex
    }
}
