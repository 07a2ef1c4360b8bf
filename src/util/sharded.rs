//! State behind several locks, so that requests for different keys or of different clients rarely wait for each other.

use std::{
    hash::{BuildHasher, Hash},
    sync::{Mutex, MutexGuard},
};

pub(crate) const SHARDS: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Sharded<T>([Mutex<T>; SHARDS]);

impl<T> Sharded<T> {
    pub(crate) fn new(shard: impl Fn() -> T) -> Self {
        Self(std::array::from_fn(|_| Mutex::new(shard())))
    }

    /// Locks the shard of `key`.
    pub(crate) fn of(&self, key: impl Hash) -> MutexGuard<'_, T> {
        let hash = foldhash::fast::FixedState::default().hash_one(key);
        self.0[hash as usize % SHARDS].lock().expect("no panic under this lock")
    }

    /// Locks one shard after the other.
    pub(crate) fn each(&self) -> impl Iterator<Item = MutexGuard<'_, T>> {
        self.0.iter().map(|shard| shard.lock().expect("no panic under this lock"))
    }
}
