//! Tracks the extra copies that a node keeps for readers in its zone (pure).
//!
//! ```text
//!   reads leave the zone --twice within the TTL--> wanted --copy starts--> leased --unused for the TTL--> surplus
//! ```
//!
//! A zone copy is a surplus copy with a lease that delays its trim. So it changes no owner, no node relies on it, and a
//! full disk evicts it first.

use std::time::Duration;

use super::recency::SavedRanks;
use crate::{
    key::Key,
    util::{expiry_map::ExpiryMap, ttl_map::TtlMap},
};

/// A copy costs as much as one full read, so it pays off early. Keys that are read only once get none.
const READS_MIN: u8 = 2;
/// Keys whose reads are counted. The least recently read are dropped first.
const COUNTED_KEYS_MAX: usize = 65_536;

/// The read counts and leases of one node.
#[derive(Debug)]
pub(crate) struct ZoneCopies {
    ttl: Duration,
    reads: TtlMap<Key, u8>,
    leases: ExpiryMap,
    /// The keys that had a lease before the restart.
    restored: SavedRanks,
}

impl ZoneCopies {
    pub(crate) fn new(ttl: Duration) -> Self {
        Self {
            ttl,
            reads: TtlMap::new(COUNTED_KEYS_MAX),
            leases: ExpiryMap::default(),
            restored: SavedRanks::default(),
        }
    }

    /// Gives the listed keys a lease that counts from startup.
    pub(crate) fn restore(&mut self, keys: SavedRanks) {
        self.restored = keys;
    }

    /// Counts reads that another zone has served.
    pub(crate) fn count_reads(&mut self, now: Duration, key: &Key, count: u8) {
        let before = self.reads.get(key, now).copied().unwrap_or(0);
        self.reads.insert(key.clone(), before.saturating_add(count), now, self.ttl);
    }

    pub(crate) fn is_wanted(&self, now: Duration, key: &Key) -> bool {
        self.reads.get(key, now).is_some_and(|reads| *reads >= READS_MIN)
    }

    /// Starts a lease, and resets the read count: only new reads retry a copy that fails.
    pub(crate) fn lease(&mut self, now: Duration, key: &Key) {
        self.reads.remove(key);
        if !self.ttl.is_zero() {
            self.leases.set(key, now + self.ttl);
        }
    }

    /// Returns whether `key` has a lease, and activates a restored one.
    pub(crate) fn check_lease(&mut self, now: Duration, key: &Key) -> bool {
        if self.leases.get(key).is_none() && now < self.ttl && self.restored.contains(key) {
            self.leases.set(key, self.ttl);
        }
        self.leases.get(key).is_some()
    }

    /// Forgets a key whose copy is dropped, so that earlier reads do not bring it back.
    pub(crate) fn remove(&mut self, key: &Key) {
        self.reads.remove(key);
        self.leases.remove(key);
    }

    /// Checks up to `limit` due leases. Extends those of recently used keys, and returns the other keys.
    pub(crate) fn expire(
        &mut self,
        now: Duration,
        limit: usize,
        last_use: impl Fn(&Key) -> Option<Duration>,
    ) -> Vec<Key> {
        let mut expired = Vec::new();
        for key in self.leases.take_due(now, limit) {
            match last_use(&key).map(|used| used + self.ttl) {
                Some(until) if now < until => self.leases.set(&key, until),
                _ => expired.push(key),
            }
        }
        expired
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn two_reads_within_the_ttl_earn_one_attempt_to_copy() {
        let mut copies = ZoneCopies::new(at(10));
        let key = Key::new("k").unwrap();
        let wanted = [0, 10, 19].map(|second| {
            copies.count_reads(at(second), &key, 1);
            copies.is_wanted(at(second), &key)
        });
        assert_eq!(wanted, [false, false, true]);
        copies.lease(at(19), &key);
        assert!(!copies.is_wanted(at(19), &key));
    }

    #[test]
    fn a_lease_ends_when_the_copy_has_been_unused_for_the_ttl() {
        let mut copies = ZoneCopies::new(at(10));
        let key = Key::new("k").unwrap();
        copies.lease(at(0), &key);
        let states = [10, 16, 17]
            .map(|second| (copies.expire(at(second), 9, |_| Some(at(7))).len(), copies.check_lease(at(second), &key)));
        assert_eq!(states, [(0, true), (0, true), (1, false)]);
    }
}
