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
use tokio::time::Instant;

use super::{
    entries::{self, Entries},
    entry::Entry,
    key::ALL_KEYS,
    messages::Caller,
};
use crate::core::app::{CacheUsage, Invalidated, Reload};

pub(super) struct Store {
    entries: Entries,
    /// Locked for every change of `entries`, but not for reads.
    writers: Mutex<Writers>,
    /// How long an expired entry may still be served.
    grace: Duration,
}

/// An invalidation in progress.
#[derive(Clone)]
pub(super) struct Block {
    /// When it is given up.
    pub(super) until: Instant,
    pub(super) caller: Caller,
}

#[derive(Default)]
struct Writers {
    evictions: u64,
    serial: u64,
    /// The valid ticket of each key, and the number of its holders.
    tickets: BTreeMap<Bytes, (u64, usize)>,
    /// By key and nonce.
    blocks: BTreeMap<(Bytes, u64), Block>,
    /// No entry becomes useless before this time.
    next_sweep: Option<Instant>,
}

impl Writers {
    fn is_blocked(&self, id: &Bytes) -> bool {
        let has_block = |id: &Bytes| self.blocks.range((id.clone(), 0)..=(id.clone(), u64::MAX)).next().is_some();
        !self.blocks.is_empty() && (has_block(id) || has_block(&ALL_KEYS))
    }

    fn sweep_by(&mut self, time: Option<Instant>) {
        self.next_sweep = self.next_sweep.into_iter().chain(time).min();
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
    pub(super) fn new(max_bytes: u64, grace: Duration, seed: u64) -> Self {
        Self { entries: Entries::new(max_bytes, seed), writers: Mutex::default(), grace }
    }

    /// Like [`Store::get`], without counting as a use.
    pub(super) fn peek(&self, id: &[u8]) -> Option<Entry> {
        self.entries.table().peek(id)
    }

    pub(super) fn get(&self, id: &[u8]) -> Option<Entry> {
        self.entries.table().get(id)
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = (Bytes, Entry)> {
        self.entries.table().iter()
    }

    pub(super) fn usage(&self) -> CacheUsage {
        CacheUsage {
            entries: self.entries.table().len(),
            bytes: self.entries.table().weight(),
            evictions: self.writers().evictions,
            ..CacheUsage::default()
        }
    }

    /// Returns the state of the reloads of a key, if that is held.
    pub(super) fn reload(&self, id: &Bytes) -> Option<Arc<Mutex<Reload>>> {
        let _writers = self.writers();
        let mut entry = self.entries.table().peek(id)?;
        if entry.reload.is_none() {
            entry.reload = Some(Arc::default());
            self.entries.table().replace(id.clone(), entry.clone(), true).ok()?;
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

    /// Removes a key or [`ALL_KEYS`], and keeps it out until it is unblocked or the block is given up.
    pub(super) fn block(&self, id: Bytes, nonce: u64, block: Block) {
        let mut writers = self.writers();
        self.remove_one(&mut writers, &id);
        writers.blocks.insert((id, nonce), block);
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

    /// Drops the blocks of invalidations that will not finish. That is always safe, because their second round then does not count.
    pub(super) fn end_blocks(&self, is_abandoned: impl Fn(&Block) -> bool) {
        self.writers().blocks.retain(|_, block| !is_abandoned(block));
    }

    /// Removes these entries, and voids their tickets.
    pub(super) fn remove(&self, invalidated: &Invalidated) {
        let mut writers = self.writers();
        let ids = match invalidated {
            Invalidated::Keys(ids) => &ids[..],
            Invalidated::All => &[ALL_KEYS],
        };
        for id in ids {
            self.remove_one(&mut writers, id);
        }
    }

    fn remove_one(&self, writers: &mut Writers, id: &Bytes) {
        if *id == ALL_KEYS {
            self.entries.table().clear();
        } else {
            self.entries.table().remove(id);
        }
        writers.void_tickets(id);
    }

    /// Removes the entries that are useless at `now`. It looks at them only if some may be.
    pub(super) async fn sweep(&self, now: Instant) {
        if self.writers().next_sweep.take_if(|next| *next <= now).is_none() {
            return;
        }
        let is_useless = |entry: &Entry| entry.useless_from(self.grace).is_some_and(|from| from <= now);
        let mut next = None;
        for (id, entry) in self.entries() {
            if is_useless(&entry) {
                let _writers = self.writers();
                self.entries.table().remove_if(&id, is_useless);
            } else {
                next = next.into_iter().chain(entry.useless_from(self.grace)).min();
            }
            tokio::task::coop::consume_budget().await;
        }
        self.writers().sweep_by(next);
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
        let held = self.store.entries.table().peek(id);
        if !is_valid || writers.is_blocked(id) || held.as_ref().is_some_and(|held| held.age(now) < entry.age(now)) {
            return;
        }
        let replaced = u64::from(held.is_some());
        // Another stale value does not end the backoff.
        let reload = held.and_then(|held| held.reload).filter(|_| entry.is_fallback || !entry.is_fresh(now));
        let entry = Entry { reload, is_fallback: false, ..entry.clone() };
        writers.sweep_by(entry.useless_from(self.store.grace));
        writers.evictions += self.store.entries.insert(id.clone(), entry).saturating_sub(replaced);
    }

    pub(super) fn weight_of(&self, entry: &Entry) -> u64 {
        entries::weight(&self.id, entry)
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

    fn block() -> Block {
        Block {
            until: Instant::now(),
            caller: Caller { node: crate::key::NodeName::new("n1").unwrap(), incarnation: None },
        }
    }

    #[tokio::test]
    async fn a_sweep_frees_only_entries_beyond_their_stale_time() {
        let seconds = Duration::from_secs;
        let store = Store::new(1 << 20, seconds(5), 0);
        for ttl in [seconds(10), seconds(20), Duration::MAX] {
            store.ticket(&format!("{ttl:?}").into()).insert(&Entry::new(None, &[], None, ttl));
        }
        let start = Instant::now();
        for (elapsed, entries) in [(12, 3), (16, 2), (24, 2), (26, 1), (1_000_000, 1)] {
            store.sweep(start + seconds(elapsed)).await;
            assert_eq!(store.usage().entries, entries);
        }
    }

    #[test]
    fn a_replay_voids_the_running_loads_of_its_keys_only() {
        let store = Store::new(1 << 20, Duration::ZERO, 0);
        let ids = ["missed", "other"].map(Bytes::from);
        let tickets = ids.each_ref().map(|id| store.ticket(id));
        store.remove(&Invalidated::Keys(vec![ids[0].clone()]));
        for ticket in &tickets {
            ticket.insert(&Entry::new(None, &[], None, Duration::MAX));
        }
        assert_eq!(ids.map(|id| store.get(&id).is_some()), [false, true]);
    }

    #[test]
    fn only_a_ticket_from_after_an_invalidation_inserts_and_nothing_remains() {
        let store = Store::new(1 << 20, Duration::ZERO, 0);
        let id = Bytes::from("k");
        let entry = Entry::new(None, &[], None, Duration::MAX);
        let before = store.ticket(&id);
        before.insert(&entry);
        store.block(id.clone(), 7, block());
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
        let store = Store::new(0, Duration::ZERO, 0);
        store.block("k".into(), 7, block());
        store.end_blocks(|_| true);
        assert!(!store.unblock("k".into(), 7));
    }
}
