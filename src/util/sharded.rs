//! State behind several locks, so that requests for different keys or of different clients rarely wait for each other.

use std::{
    hash::{BuildHasher, Hash},
    sync::{Mutex, MutexGuard},
};

pub(crate) const SHARDS: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Sharded<T>([Shard<T>; SHARDS]);

/// Aligned to a cache line, against false sharing.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Shard<T>(Mutex<T>);

impl<T> Sharded<T> {
    pub(crate) fn new(shard: impl Fn() -> T) -> Self {
        Self(std::array::from_fn(|_| Shard(Mutex::new(shard()))))
    }

    /// Locks the shard of `key`.
    pub(crate) fn of(&self, key: impl Hash) -> MutexGuard<'_, T> {
        let hash = foldhash::fast::FixedState::default().hash_one(key);
        self.0[hash as usize % SHARDS].0.lock().expect("no panic under this lock")
    }

    /// Locks one shard after the other.
    pub(crate) fn each(&self) -> impl Iterator<Item = MutexGuard<'_, T>> {
        self.0.iter().map(|shard| shard.0.lock().expect("no panic under this lock"))
    }
}
