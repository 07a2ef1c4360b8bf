//! The entries of a cache on one node, in [shards](Shard). A read locks only its shard; [`Store`](super::store::Store) serializes
//! all changes.

use std::{
    hash::BuildHasher,
    sync::{OnceLock, RwLock, RwLockReadGuard, RwLockWriteGuard},
};

use bytes::Bytes;
use foldhash::fast::FixedState;

use super::{
    entry::Entry,
    shard::{HotShare, Shard, weight},
};
use crate::core::app::CopyRole;

/// Each shard has an equal part of the capacity.
const SHARD_BYTES_MIN: u64 = 32 << 20;
const SHARDS_MAX: u64 = 64;

pub(super) struct Entries {
    /// Their number is a power of two.
    sharded: Box<[LockedShard]>,
    /// Replaces `sharded` for good once an entry fits the capacity, but not a shard.
    whole: OnceLock<LockedShard>,
    max_bytes: u64,
    seed: u64,
}

/// Readers of different shards share no cache line.
#[repr(align(128))]
pub(super) struct LockedShard(RwLock<Shard>);

impl LockedShard {
    #[inline]
    pub(super) fn read(&self) -> RwLockReadGuard<'_, Shard> {
        self.0.read().expect("no panic under this lock")
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Shard> {
        self.0.write().expect("no panic under this lock")
    }
}

impl Entries {
    pub(super) fn new(max_bytes: u64, seed: u64) -> Self {
        let shards = 1 << (max_bytes / SHARD_BYTES_MIN).clamp(1, SHARDS_MAX).ilog2();
        let shard = |_| LockedShard(Shard::new(max_bytes / shards, HotShare::Most, seed).into());
        Self { sharded: (0..shards).map(shard).collect(), whole: OnceLock::new(), max_bytes, seed }
    }

    #[inline]
    pub(super) fn shards(&self) -> &[LockedShard] {
        self.whole.get().map_or(&self.sharded, std::slice::from_ref)
    }

    #[inline]
    pub(super) fn shard(&self, id: &[u8]) -> &LockedShard {
        match self.shards() {
            [only] => only,
            // The seed differs from that of the tables within a shard, so that their hashes are independent of the choice of the shard.
            shards => &shards[FixedState::with_seed(!self.seed).hash_one(id) as usize & (shards.len() - 1)],
        }
    }

    /// Collects something of each entry. It yields between shards, and may list an entry twice.
    pub(super) async fn collect<T>(&self, mut pick: impl FnMut(&Bytes, &Entry, CopyRole) -> Option<T>) -> Vec<T> {
        let mut picked = Vec::new();
        // The shards may be merged into `whole` at any time, so `whole` is read last.
        for shard in self.sharded.iter().chain(std::iter::once_with(|| self.whole.get()).flatten()) {
            picked.extend(shard.read().iter().filter_map(|(id, entry, role)| pick(id, entry, role)));
            tokio::task::yield_now().await;
        }
        picked
    }

    /// Stores `entry` if it fits the capacity. Returns the number of evictions, which may include this entry.
    pub(super) fn insert(&self, id: Bytes, entry: Entry, role: CopyRole) -> usize {
        let weight = weight(&id, &entry);
        // The margin is needed because a table rejects an entry above its `HotShare`, and the other roles keep their minimum shares.
        let fits_shard = weight <= self.max_bytes / self.sharded.len() as u64 / 10 * 8;
        if !fits_shard && weight <= self.max_bytes && self.whole.get().is_none() {
            self.merge_shards();
        }
        self.shard(&id).write().insert(id, entry, role)
    }

    fn merge_shards(&self) {
        let mut whole = Shard::new(self.max_bytes, HotShare::All, self.seed);
        for shard in &self.sharded {
            for (id, entry, role) in shard.read().iter() {
                whole.insert(id.clone(), entry.clone(), role);
            }
        }
        self.whole.get_or_init(|| LockedShard(whole.into()));
        for shard in &self.sharded {
            *shard.write() = Shard::new(0, HotShare::All, self.seed);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn insert(entries: &Entries, id: impl Into<Bytes>, value_bytes: u64, role: CopyRole) {
        let entry = Entry { value_bytes, ..Entry::new(None, &[], None, Duration::MAX) };
        entries.insert(id.into(), entry, role);
    }

    fn has(entries: &Entries, id: &str) -> bool {
        entries.shard(id.as_bytes()).read().get(id.as_bytes()).is_some()
    }

    #[test]
    fn keys_that_are_read_in_a_cycle_displace_values_that_were_read_once() {
        let entries = Entries::new(8 << 20, 0);
        for key in 0..1_500 {
            insert(&entries, format!("large {key}"), 10_000, CopyRole::Reader);
        }
        let read_all = || {
            let mut misses = 0;
            for id in (0..7_000).map(|key| key.to_string()) {
                if !has(&entries, &id) {
                    insert(&entries, id, 20, CopyRole::Reader);
                    misses += 1;
                }
            }
            misses
        };
        assert_eq!([(); 4].map(|()| read_all())[3], 0);
    }

    #[test]
    fn an_entry_is_kept_exactly_if_it_fits_the_capacity() {
        for max_bytes in [10_000, 64 << 20, 8 << 30] {
            let entries = Entries::new(max_bytes, 0);
            insert(&entries, "s", 1, CopyRole::Leader);
            insert(&entries, "x", max_bytes, CopyRole::Leader);
            insert(&entries, "m", max_bytes * 3 / 4, CopyRole::Leader);
            assert_eq!(["s", "x", "m"].map(|id| has(&entries, id)), [true, false, true]);
            insert(&entries, "l", max_bytes - 257, CopyRole::Leader);
            assert!(has(&entries, "l"));
            assert_eq!(entries.shard(b"l").read().bytes(), max_bytes);
        }
    }
}
