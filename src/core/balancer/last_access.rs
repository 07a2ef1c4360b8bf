//! Tracks when each key was last used, and how often in that second. Eviction, idle refreshes and [`super::hot_keys`]
//! rely on it.
//!
//! Every request writes here, so it is lock-free and rarely allocates. Two generations bound its size: when the young
//! one is full, it replaces the old one. At least the last [`GENERATION_KEYS`] keys are remembered, and all others
//! count as never used.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwap;
use papaya::HashMap;

use crate::{core::registry::KeyHasher, key::Key};

/// Keys in one generation; with a hundred bytes each, both take some 25 MB.
const GENERATION_KEYS: usize = 1 << 17;

/// The upper half is a second of the node's monotonic clock, the lower half the number of uses in
/// it.
type Generation = HashMap<Key, AtomicU64, KeyHasher>;

/// Last uses.
#[derive(Debug)]
pub(crate) struct LastAccess {
    hasher: KeyHasher,
    generation_keys: usize,
    generations: ArcSwap<Generations>,
}

#[derive(Debug)]
struct Generations {
    younger: Arc<Generation>,
    elder: Arc<Generation>,
}

impl LastAccess {
    pub(crate) fn new(hasher: KeyHasher) -> Self {
        Self::with_bound(hasher, GENERATION_KEYS)
    }

    /// Remembers at least `generation_keys` keys.
    pub(crate) fn with_bound(hasher: KeyHasher, generation_keys: usize) -> Self {
        let fresh = || Arc::new(HashMap::with_hasher(hasher.clone()));
        let generations = ArcSwap::from_pointee(Generations { younger: fresh(), elder: fresh() });
        Self { hasher, generation_keys, generations }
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
            let before = last.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |last| Some(next(last)));
            before.map_or(1, next) as u32
        };
        let generations = self.generations.load();
        let younger = generations.younger.pin();
        if let Some(last) = younger.get(key) {
            return count(last);
        }
        // Another thread may be recording the first use of this key, too.
        let uses = count(younger.get_or_insert_with(key.clone(), || AtomicU64::new(second)));
        if younger.len() >= self.generation_keys {
            let next = Generations {
                younger: Arc::new(HashMap::with_hasher(self.hasher.clone())),
                elder: generations.younger.clone(),
            };
            // If several threads find it full, one of them replaces it.
            let _ = self.generations.compare_and_swap(&*generations, Arc::new(next));
        }
        uses
    }

    /// Returns the second of its last use; `None` if that is long ago or never was.
    pub(crate) fn last(&self, key: &Key) -> Option<u32> {
        let generations = self.generations.load();
        let of =
            |generation: &Generation| generation.pin().get(key).map(|last| (last.load(Ordering::Relaxed) >> 32) as u32);
        of(&generations.younger).or_else(|| of(&generations.elder))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> Key {
        Key::new(format!("key/{number}")).unwrap()
    }

    #[test]
    fn the_last_used_keys_are_remembered_up_to_twice_the_bound() {
        let uses = LastAccess::with_bound(KeyHasher::default(), 10);
        for number in 0..1_000 {
            uses.touch(&key(number), Duration::from_secs(number as u64));
            uses.touch(&key(0), Duration::from_secs(number as u64));
            let remembered = (0..=number).filter(|number| uses.last(&key(*number)).is_some()).count();
            assert!(remembered <= 20, "{remembered}");
            for recent in number.saturating_sub(8)..=number {
                let expected = if recent == 0 { number } else { recent };
                assert_eq!(uses.last(&key(recent)), u32::try_from(expected).ok());
            }
        }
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
