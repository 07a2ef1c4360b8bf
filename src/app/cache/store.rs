//! The values of one cache on one node.
//!
//! A value is inserted with a [`Ticket`] that was taken before its load or transfer began. An invalidation voids the
//! key's ticket, so a slow result cannot come back after it. These are the leases of Nishtala et al., "Scaling Memcache
//! at Facebook" (2013), section 3.2.1. Nothing remains of a ticket or an invalidation once it has ended.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use foldhash::fast::FixedState;
use quick_cache::{Lifecycle, OptionsBuilder, Weighter};
use tokio::time::Instant;

use super::{entry::Entry, key::ALL_KEYS};
use crate::{
    app::encoding::value,
    core::services::{CacheUsage, Reload},
};

/// The memory of an entry beside its key and value.
const ENTRY_BYTES: usize = 128;
/// Each shard has an equal part of the capacity, which has to hold the largest value.
const SHARD_BYTES_MIN: u64 = 2 * value::BYTES_MAX as u64;
const SHARDS_MAX: u64 = 64;

#[derive(Clone)]
struct ByBytes {
    /// The size of the values' type.
    value_bytes: usize,
}

impl Weighter<Bytes, Entry> for ByBytes {
    fn weight(&self, id: &Bytes, entry: &Entry) -> u64 {
        let copies = 1 + usize::from(entry.original.is_some());
        (id.len() + copies * entry.encoded_bytes as usize + self.value_bytes + ENTRY_BYTES) as u64
    }
}

/// Counts the entries that an insertion displaces.
#[derive(Clone)]
struct Displaced;

impl Lifecycle<Bytes, Entry> for Displaced {
    type RequestState = u64;

    fn begin_request(&self) -> u64 {
        0
    }

    fn on_evict(&self, count: &mut u64, _: Bytes, _: Entry) {
        *count += 1;
    }
}

pub(super) struct Store {
    entries: quick_cache::sync::Cache<Bytes, Entry, ByBytes, FixedState, Displaced>,
    /// Locked for every change of `entries`, but not for reads.
    writers: Mutex<Writers>,
}

#[derive(Default)]
struct Writers {
    evictions: u64,
    serial: u64,
    /// The valid ticket of each key, and the number of its holders.
    tickets: BTreeMap<Bytes, (u64, usize)>,
    /// The invalidations in progress by key and nonce, and when each is given up.
    blocks: BTreeMap<(Bytes, u64), Instant>,
}

impl Writers {
    fn is_blocked(&self, id: &Bytes) -> bool {
        let has_block = |id: &Bytes| self.blocks.range((id.clone(), 0)..=(id.clone(), u64::MAX)).next().is_some();
        !self.blocks.is_empty() && (has_block(id) || has_block(&ALL_KEYS))
    }

    fn void_tickets(&mut self, id: &Bytes) {
        if *id == ALL_KEYS {
            self.tickets.clear();
        } else {
            self.tickets.remove(id);
        }
    }
}

/// The right to insert a key's value, until the key is invalidated.
pub(super) struct Ticket<'a> {
    store: &'a Store,
    id: Bytes,
    /// Shared by all holders that no invalidation separates, so they can share a result too.
    pub(super) serial: u64,
}

impl Store {
    pub(super) fn new(max_bytes: u64, value_bytes: usize, seed: u64) -> Self {
        let shards = 1 << (max_bytes / SHARD_BYTES_MIN).clamp(1, SHARDS_MAX).ilog2();
        let expected = (max_bytes >> 10).clamp(32, 1 << 20) as usize;
        let options =
            OptionsBuilder::new().shards(shards).weight_capacity(max_bytes).estimated_items_capacity(expected).build();
        let options = options.expect("all required options are set");
        let hasher = FixedState::with_seed(seed);
        let entries = quick_cache::sync::Cache::with_options(options, ByBytes { value_bytes }, hasher, Displaced);
        Self { entries, writers: Mutex::default() }
    }

    pub(super) fn get(&self, id: &[u8]) -> Option<Entry> {
        self.entries.get(id)
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = (Bytes, Entry)> {
        self.entries.iter()
    }

    pub(super) fn usage(&self) -> CacheUsage {
        CacheUsage {
            entries: self.entries.len(),
            bytes: self.entries.weight(),
            evictions: self.writers().evictions,
            ..CacheUsage::default()
        }
    }

    /// Returns the state of the reloads of a key, if that is held.
    pub(super) fn reload(&self, id: &Bytes) -> Option<Arc<Mutex<Reload>>> {
        let _writers = self.writers();
        let mut entry = self.entries.peek(id)?;
        if entry.reload.is_none() {
            entry.reload = Some(Arc::default());
            self.entries.replace(id.clone(), entry.clone(), true).ok()?;
        }
        entry.reload
    }

    pub(super) fn ticket(&self, id: &Bytes) -> Ticket<'_> {
        let writers = &mut *self.writers();
        writers.serial += 1;
        let (serial, holders) = writers.tickets.entry(id.clone()).or_insert((writers.serial, 0));
        *holders += 1;
        Ticket { store: self, id: id.clone(), serial: *serial }
    }

    /// Removes a key or [`ALL_KEYS`], and keeps it out until it is unblocked or `until` has passed.
    pub(super) fn block(&self, id: Bytes, nonce: u64, until: Instant) {
        let mut writers = self.writers();
        if id == ALL_KEYS {
            self.entries.clear();
        } else {
            self.entries.remove(&id);
        }
        writers.void_tickets(&id);
        writers.blocks.insert((id, nonce), until);
    }

    pub(super) fn is_blocked(&self, id: &Bytes) -> bool {
        self.writers().is_blocked(id)
    }

    /// Admits a key again, but only with a new ticket. Returns whether it was still blocked.
    pub(super) fn unblock(&self, id: Bytes, nonce: u64) -> bool {
        let mut writers = self.writers();
        writers.void_tickets(&id);
        writers.blocks.remove(&(id, nonce)).is_some()
    }

    /// Drops the blocks of invalidations whose callers have died.
    pub(super) fn expire_blocks(&self, now: Instant) {
        self.writers().blocks.retain(|_, until| now < *until);
    }

    /// Removes all entries, and voids all tickets.
    pub(super) fn clear(&self) {
        let mut writers = self.writers();
        writers.tickets.clear();
        self.entries.clear();
    }

    fn writers(&self) -> MutexGuard<'_, Writers> {
        self.writers.lock().expect("no panic under this lock")
    }
}

impl Ticket<'_> {
    /// Stores `entry`, unless the key has been invalidated or has a newer one.
    pub(super) fn insert(&self, entry: &Entry) {
        let mut writers = self.store.writers();
        let id = &self.id;
        let now = Instant::now();
        let is_valid = writers.tickets.get(id).is_some_and(|(serial, _)| *serial == self.serial);
        let held = self.store.entries.peek(id);
        if !is_valid || writers.is_blocked(id) || held.as_ref().is_some_and(|held| held.age(now) < entry.age(now)) {
            return;
        }
        let replaced = u64::from(held.is_some());
        // Another stale value does not end the backoff.
        let reload = held.and_then(|held| held.reload).filter(|_| entry.is_fallback || !entry.is_fresh(now));
        let entry = Entry { reload, is_fallback: false, ..entry.clone() };
        writers.evictions += self.store.entries.insert_with_lifecycle(id.clone(), entry).saturating_sub(replaced);
    }
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut writers = self.store.writers();
        if let Some((_, holders)) = writers.tickets.get_mut(&self.id).filter(|(serial, _)| *serial == self.serial) {
            *holders -= 1;
            if *holders == 0 {
                writers.tickets.remove(&self.id);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_ticket_from_after_an_invalidation_inserts_and_nothing_remains() {
        let store = Store::new(1 << 20, 1, 0);
        let id = Bytes::from("k");
        let entry = Entry::new(None, &[], None, std::time::Duration::MAX);
        let before = store.ticket(&id);
        before.insert(&entry);
        store.block(id.clone(), 7, Instant::now());
        let during = store.ticket(&id);
        during.insert(&entry);
        assert!(store.unblock(id.clone(), 7));
        let after = store.ticket(&id);
        for ticket in [before, during] {
            ticket.insert(&entry);
        }
        assert!(store.get(&id).is_none());
        after.insert(&entry);
        assert!(store.get(&id).is_some());
        drop(after);
        let writers = store.writers();
        assert!(writers.tickets.is_empty() && writers.blocks.is_empty());
    }

    #[test]
    fn an_invalidation_whose_block_has_expired_does_not_count() {
        let store = Store::new(0, 1, 0);
        store.block("k".into(), 7, Instant::now());
        store.expire_blocks(Instant::now());
        assert!(!store.unblock("k".into(), 7));
    }
}
