//! Tracks when each key was last used, and how often in that second. Eviction, idle refreshes and [`super::hot_keys`]
//! rely on it.
//!
//! Every request writes here, so it is lock-free and rarely allocates. It has an entry for each used key that
//! the node holds; [`LastAccess::retain`] drops the others.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use papaya::HashMap;

use crate::{core::registry::KeyHasher, key::Key};

/// The uses of all keys.
#[derive(Debug)]
pub(crate) struct LastAccess(HashMap<Key, Uses, KeyHasher>);

#[derive(Debug)]
struct Uses {
    /// The upper half is a second of the node's uptime, the lower half the number of uses in that second.
    last: AtomicU64,
    /// The reads that have not been [taken](LastAccess::take_reads) yet.
    reads: AtomicU64,
}

impl LastAccess {
    pub(crate) fn new(hasher: KeyHasher) -> Self {
        Self(HashMap::with_hasher(hasher))
    }

    /// Records a use of `key` at `now`. Returns the number of uses in this second, this one
    /// included.
    pub(crate) fn touch(&self, key: &Key, now: Duration) -> u32 {
        self.record(key, now, 1)
    }

    /// Records that `key` is still in use at `now`, without counting another use.
    pub(crate) fn renew(&self, key: &Key, now: Duration) {
        self.record(key, now, 0);
    }

    fn record(&self, key: &Key, now: Duration, uses: u64) -> u32 {
        let second = now.as_secs().min(u64::from(u32::MAX)) << 32;
        // A late use, whose second is over, counts for the current second.
        let next = |last: u64| last.max(second) + uses;
        let count = |last: &AtomicU64| {
            let before = last.try_update(Ordering::Relaxed, Ordering::Relaxed, |last| Some(next(last)));
            before.map_or(1, next) as u32
        };
        let entries = self.0.pin();
        let new = || Uses { last: AtomicU64::new(second), reads: AtomicU64::new(0) };
        count(&entries.get(key).unwrap_or_else(|| entries.get_or_insert_with(key.clone(), new)).last)
    }

    /// Adds a read of a touched key. Returns whether it is the first since they were last taken.
    pub(crate) fn add_read(&self, key: &Key) -> bool {
        self.0.pin().get(key).is_some_and(|uses| uses.reads.fetch_add(1, Ordering::Relaxed) == 0)
    }

    /// Returns the reads of `key` since the last call.
    pub(crate) fn take_reads(&self, key: &Key) -> u32 {
        self.0.pin().get(key).map_or(0, |uses| uses.reads.swap(0, Ordering::Relaxed).try_into().unwrap_or(u32::MAX))
    }

    /// Returns the second of the key's last use since startup.
    pub(crate) fn last(&self, key: &Key) -> Option<u32> {
        self.0.pin().get(key).map(|uses| (uses.last.load(Ordering::Relaxed) >> 32) as u32)
    }

    /// Drops the keys for which `keep` returns false.
    pub(crate) fn retain(&self, keep: impl Fn(&Key) -> bool) {
        self.0.pin().retain(|key, _| keep(key));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> Key {
        Key::new(format!("key/{number}")).unwrap()
    }

    #[test]
    fn every_key_is_remembered_until_it_is_dropped() {
        let uses = LastAccess::new(KeyHasher::default());
        for number in 0..300_000 {
            uses.touch(&key(number), Duration::from_secs(number as u64));
        }
        uses.retain(|other| *other != key(1));
        assert_eq!([0, 1, 299_999].map(|number| uses.last(&key(number))), [Some(0), None, Some(299_999)]);
    }

    #[test]
    fn uses_are_counted_second_by_second() {
        let uses = LastAccess::new(KeyHasher::default());
        let counts =
            [7_000, 7_500, 7_999, 8_000, 7_900, 9_000].map(|ms| uses.touch(&key(1), Duration::from_millis(ms)));
        assert_eq!(counts, [1, 2, 3, 1, 2, 1]);
    }

    #[test]
    fn a_long_use_is_recent_but_not_frequent() {
        let uses = LastAccess::new(KeyHasher::default());
        uses.touch(&key(1), Duration::from_secs(7));
        uses.renew(&key(1), Duration::from_secs(9));
        uses.renew(&key(1), Duration::from_secs(8));
        assert_eq!(uses.last(&key(1)), Some(9));
        assert_eq!(uses.touch(&key(1), Duration::from_secs(9)), 1);
        uses.renew(&key(2), Duration::from_secs(9));
        assert_eq!(uses.last(&key(2)), Some(9));
    }

    #[test]
    fn a_use_that_is_recorded_late_changes_nothing() {
        let uses = LastAccess::new(KeyHasher::default());
        uses.touch(&key(1), Duration::from_secs(7));
        uses.touch(&key(1), Duration::from_secs(6));
        assert_eq!(uses.last(&key(1)), Some(7));
    }
}
