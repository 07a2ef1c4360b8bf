//! The values of one cache on one node.
//!
//! A value is inserted with a [`Ticket`] that was taken before its load or transfer began. An invalidation voids the
//! key's ticket, so a slow result cannot come back after it. These are the leases of Nishtala et al., "Scaling Memcache
//! at Facebook" (2013), section 3.2.1. Nothing remains of a ticket or an invalidation once it has ended.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use foldhash::fast::FixedState;
use quick_cache::{OptionsBuilder, Weighter, sync::DefaultLifecycle};
use tokio::time::Instant;

use crate::util::value::{self, Format};

/// The memory of an entry beside its key and value.
const ENTRY_BYTES: usize = 128;
/// Each shard has an equal part of the capacity, which has to hold the largest value.
const SHARD_BYTES_MIN: u64 = 2 * value::BYTES_MAX as u64;
const SHARDS_MAX: u64 = 64;

/// A value or an absence.
pub(super) struct Entry<V> {
    pub(super) value: Option<Arc<V>>,
    pub(super) format: Format,
    pub(super) received: Instant,
    age_when_received: Duration,
    encoded_bytes: usize,
}

impl<V> Entry<V> {
    /// Creates an entry from a value with its encoding.
    pub(super) fn new(value: Option<(V, Bytes)>, age: Duration) -> Self {
        let (value, encoded) = value.unzip();
        let encoded = encoded.unwrap_or_default();
        Self {
            value: value.map(Arc::new),
            format: Format::of(&encoded).unwrap_or(Format::Cbor),
            received: Instant::now(),
            age_when_received: age,
            encoded_bytes: encoded.len(),
        }
    }

    pub(super) fn age(&self, now: Instant) -> Duration {
        self.age_when_received.saturating_add(now.saturating_duration_since(self.received))
    }
}

impl<V> Clone for Entry<V> {
    fn clone(&self) -> Self {
        Self { value: self.value.clone(), ..*self }
    }
}

#[derive(Clone)]
struct ByBytes;

impl<V> Weighter<Bytes, Entry<V>> for ByBytes {
    fn weight(&self, id: &Bytes, entry: &Entry<V>) -> u64 {
        (id.len() + entry.encoded_bytes + size_of::<V>() + ENTRY_BYTES) as u64
    }
}

pub(super) struct Store<V> {
    entries: quick_cache::sync::Cache<Bytes, Entry<V>, ByBytes, FixedState>,
    /// Locked for every change of `entries`, but not for reads.
    writers: Mutex<Writers>,
}

#[derive(Default)]
struct Writers {
    serial: u64,
    /// The valid ticket of each key, and the number of its holders.
    tickets: BTreeMap<Bytes, (u64, usize)>,
    /// The invalidations in progress by key and nonce, and when each is given up.
    blocks: BTreeMap<(Bytes, u64), Instant>,
}

impl Writers {
    fn is_blocked(&self, id: &Bytes) -> bool {
        self.blocks.range((id.clone(), 0)..=(id.clone(), u64::MAX)).next().is_some()
    }
}

/// The right to insert a key's value, until the key is invalidated.
pub(super) struct Ticket<'a, V> {
    store: &'a Store<V>,
    id: Bytes,
    /// Shared by all holders that no invalidation separates, so they can share a result too.
    pub(super) serial: u64,
}

impl<V> Store<V> {
    pub(super) fn new(max_bytes: u64, seed: u64) -> Self {
        let shards = 1 << (max_bytes / SHARD_BYTES_MIN).clamp(1, SHARDS_MAX).ilog2();
        let expected = (max_bytes >> 10).clamp(32, 1 << 20) as usize;
        let options =
            OptionsBuilder::new().shards(shards).weight_capacity(max_bytes).estimated_items_capacity(expected).build();
        let options = options.expect("all required options are set");
        let hasher = FixedState::with_seed(seed);
        let entries = quick_cache::sync::Cache::with_options(options, ByBytes, hasher, DefaultLifecycle::default());
        Self { entries, writers: Mutex::default() }
    }

    pub(super) fn get(&self, id: &[u8]) -> Option<Entry<V>> {
        self.entries.get(id)
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = (Bytes, Entry<V>)> {
        self.entries.iter()
    }

    /// Returns the number of entries and their bytes.
    pub(super) fn usage(&self) -> (usize, u64) {
        (self.entries.len(), self.entries.weight())
    }

    pub(super) fn ticket(&self, id: &Bytes) -> Ticket<'_, V> {
        let writers = &mut *self.writers();
        writers.serial += 1;
        let (serial, holders) = writers.tickets.entry(id.clone()).or_insert((writers.serial, 0));
        *holders += 1;
        Ticket { store: self, id: id.clone(), serial: *serial }
    }

    /// Removes a key, and keeps it out until it is unblocked or `until` has passed.
    pub(super) fn block(&self, id: Bytes, nonce: u64, until: Instant) {
        let mut writers = self.writers();
        self.entries.remove(&id);
        writers.tickets.remove(&id);
        writers.blocks.insert((id, nonce), until);
    }

    pub(super) fn is_blocked(&self, id: &Bytes) -> bool {
        self.writers().is_blocked(id)
    }

    /// Admits a key again, but only with a new ticket. Returns whether it was still blocked.
    pub(super) fn unblock(&self, id: Bytes, nonce: u64) -> bool {
        let mut writers = self.writers();
        writers.tickets.remove(&id);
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

impl<V> Ticket<'_, V> {
    /// Stores `entry`, unless the key has been invalidated or has a newer one.
    pub(super) fn insert(&self, entry: &Entry<V>) {
        let writers = self.store.writers();
        let id = &self.id;
        let now = Instant::now();
        let is_valid = writers.tickets.get(id).is_some_and(|(serial, _)| *serial == self.serial);
        if is_valid
            && !writers.is_blocked(id)
            && self.store.entries.peek(id).is_none_or(|held| held.age(now) >= entry.age(now))
        {
            self.store.entries.insert(id.clone(), entry.clone());
        }
    }
}

impl<V> Drop for Ticket<'_, V> {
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
        let store = Store::<u8>::new(1 << 20, 0);
        let id = Bytes::from("k");
        let entry = Entry::new(None, Duration::ZERO);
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
        let store = Store::<u8>::new(0, 0);
        store.block("k".into(), 7, Instant::now());
        store.expire_blocks(Instant::now());
        assert!(!store.unblock("k".into(), 7));
    }
}
