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

use super::{entries::Entries, entry::Entry, key::ALL_KEYS, messages::Caller, shard};
use crate::core::app::{CacheUsage, CopyRole, Invalidated, Reload};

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
    /// See [`Store::invalidations`].
    invalidations: u64,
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
        self.invalidations += 1;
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
    pub(super) id: Bytes,
    /// Shared by all holders that no invalidation separates, so they can share a result too.
    pub(super) serial: u64,
}

impl Store {
    pub(super) fn new(max_bytes: u64, grace: Duration, seed: u64) -> Self {
        Self { entries: Entries::new(max_bytes, seed), writers: Mutex::default(), grace }
    }

    /// Shows an entry to `look`, for a read of the application.
    #[inline]
    pub(super) fn read<T>(&self, id: &[u8], look: impl FnOnce(&Entry) -> Option<T>) -> Option<T> {
        look(self.entries.shard(id).read().read(id)?)
    }

    pub(super) fn get(&self, id: &[u8]) -> Option<Entry> {
        self.entries.shard(id).read().get(id).cloned()
    }

    /// Like [`Store::get`], without counting as a use.
    pub(super) fn peek(&self, id: &[u8]) -> Option<Entry> {
        self.entries.shard(id).read().peek(id).cloned()
    }

    /// See [`Entries::collect`].
    pub(super) async fn collect<T>(&self, pick: impl FnMut(&Bytes, &Entry, CopyRole) -> Option<T>) -> Vec<T> {
        self.entries.collect(pick).await
    }

    pub(super) fn usage(&self) -> CacheUsage {
        let writers = self.writers();
        let mut usage = CacheUsage { evictions: writers.evictions, ..CacheUsage::default() };
        for shard in self.entries.shards() {
            let shard = shard.read();
            usage.entries += shard.count();
            usage.bytes += shard.bytes();
        }
        usage
    }

    /// Returns whether `count` values, such as that of `id`, would displace none in their `role`.
    pub(super) fn has_room(&self, id: &[u8], role: CopyRole, count: usize) -> bool {
        self.entries.shard(id).read().has_room(role, count.div_ceil(self.entries.shards().len()))
    }

    /// Changes the role of an entry, if it is still held.
    pub(super) fn reassign(&self, id: &[u8], choose: impl FnOnce(CopyRole) -> CopyRole) {
        let mut writers = self.writers();
        writers.evictions += self.entries.shard(id).write().reassign(id, choose) as u64;
    }

    /// Returns the state of the reloads of a key, if that is held.
    pub(super) fn reload(&self, id: &Bytes) -> Option<Arc<Mutex<Reload>>> {
        let _writers = self.writers();
        self.entries.shard(id).write().update(id, |entry| entry.reload.get_or_insert_default().clone())
    }

    /// Returns how often tickets have been voided. Each block and unblock counts, and so does each removal by a replay or of all values.
    pub(super) fn invalidations(&self) -> u64 {
        self.writers().invalidations
    }

    /// Stores a value whose load began when [`Store::invalidations`] returned `invalidations`. Returns false if that count has changed.
    pub(super) fn insert_pushed(&self, id: &Bytes, entry: &Entry, role: CopyRole, invalidations: u64) -> bool {
        let mut writers = self.writers();
        writers.invalidations == invalidations && self.insert(&mut writers, id, entry, role)
    }

    /// Stores `entry`, unless its key has a newer one. Returns false if the key is blocked.
    fn insert(&self, writers: &mut Writers, id: &Bytes, entry: &Entry, role: CopyRole) -> bool {
        if writers.is_blocked(id) {
            return false;
        }
        let now = Instant::now();
        let held = self.peek(id);
        if held.as_ref().is_some_and(|held| held.age(now) < entry.age(now)) {
            return true;
        }
        // Another stale value does not end the backoff.
        let reload = held.and_then(|held| held.reload).filter(|_| entry.is_fallback || !entry.is_fresh(now));
        let entry = Entry { reload, is_fallback: false, encoding: entry.encoding.to_stored(), ..entry.clone() };
        writers.sweep_by(entry.useless_from(self.grace));
        writers.evictions += self.entries.insert(id.clone(), entry, role) as u64;
        true
    }

    /// Returns a number that no ticket so far exceeds.
    pub(super) fn last_serial(&self) -> u64 {
        self.writers().serial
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
            self.entries.shards().iter().for_each(|shard| shard.write().clear());
        } else {
            self.entries.shard(id).write().remove_if(id, |_| true);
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
        let pick = |id: &Bytes, entry: &Entry, _| {
            if is_useless(entry) {
                return Some(id.clone());
            }
            next = next.into_iter().chain(entry.useless_from(self.grace)).min();
            None
        };
        for id in self.entries.collect(pick).await {
            tokio::task::coop::consume_budget().await;
            let _writers = self.writers();
            self.entries.shard(&id).write().remove_if(&id, is_useless);
        }
        self.writers().sweep_by(next);
    }

    fn writers(&self) -> MutexGuard<'_, Writers> {
        self.writers.lock().expect("no panic under this lock")
    }
}

impl Ticket<'_> {
    /// Stores `entry`, unless the key has a newer one. Returns false if it has been invalidated.
    pub(super) fn insert(&self, entry: &Entry, role: CopyRole) -> bool {
        let mut writers = self.store.writers();
        let is_valid = writers.tickets.get(&self.id).is_some_and(|(serial, _)| *serial == self.serial);
        is_valid && self.store.insert(&mut writers, &self.id, entry, role)
    }

    pub(super) fn weight_of(&self, entry: &Entry) -> u64 {
        shard::weight(&self.id, entry)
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
            store.ticket(&format!("{ttl:?}").into()).insert(&Entry::new(None, &[], None, ttl), CopyRole::Leader);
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
            ticket.insert(&Entry::new(None, &[], None, Duration::MAX), CopyRole::Leader);
        }
        assert_eq!(ids.map(|id| store.get(&id).is_some()), [false, true]);
    }

    #[test]
    fn only_a_ticket_from_after_an_invalidation_inserts_and_nothing_remains() {
        let store = Store::new(1 << 20, Duration::ZERO, 0);
        let id = Bytes::from("k");
        let entry = Entry::new(None, &[], None, Duration::MAX);
        let before = store.ticket(&id);
        before.insert(&entry, CopyRole::Leader);
        store.block(id.clone(), 7, block());
        let during = store.ticket(&id);
        during.insert(&entry, CopyRole::Leader);
        assert!(store.unblock(id.clone(), 7));
        let after = store.ticket(&id);
        for ticket in [before, during] {
            ticket.insert(&entry, CopyRole::Leader);
        }
        assert!(store.get(&id).is_none());
        after.insert(&entry, CopyRole::Leader);
        assert!(store.get(&id).is_some());
        drop(after);
        let writers = store.writers();
        assert!(writers.tickets.is_empty() && writers.blocks.is_empty());
    }

    #[test]
    fn a_pushed_value_outlasts_an_invalidation_only_if_its_stamp_is_later() {
        let id = Bytes::from("k");
        let rounds: [&dyn Fn(&Store); 2] =
            [&|store| store.block(id.clone(), 7, block()), &|store| assert!(store.unblock(id.clone(), 7))];
        let replay: [&dyn Fn(&Store); 1] = [&|store| store.remove(&Invalidated::Keys(vec![id.clone()]))];
        let emptying: [&dyn Fn(&Store); 1] = [&|store| store.remove(&Invalidated::All)];
        for steps in [&rounds[..], &replay, &emptying] {
            for stamped in 0..=steps.len() {
                for pushed in stamped..=steps.len() {
                    let store = Store::new(1 << 20, Duration::ZERO, 0);
                    steps[..stamped].iter().for_each(|step| step(&store));
                    let invalidations = store.invalidations();
                    steps[stamped..pushed].iter().for_each(|step| step(&store));
                    store.insert_pushed(
                        &id,
                        &Entry::new(None, &[], None, Duration::MAX),
                        CopyRole::Replica,
                        invalidations,
                    );
                    steps[pushed..].iter().for_each(|step| step(&store));
                    assert_eq!(store.get(&id).is_some(), stamped == steps.len(), "{stamped}, {pushed}");
                }
            }
        }
    }

    #[test]
    fn an_invalidation_whose_block_has_expired_does_not_count() {
        let store = Store::new(0, Duration::ZERO, 0);
        store.block("k".into(), 7, block());
        store.end_blocks(|_| true);
        assert!(!store.unblock("k".into(), 7));
    }
}
