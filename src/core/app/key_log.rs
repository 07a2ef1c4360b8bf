//! The keys of the invalidations that have skipped a member, within a size limit (pure).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

/// The memory of a logged key beside its bytes.
const ENTRY_BYTES: usize = 160;

/// Has every key of each recorded invalidation whose number is above `complete_after`.
#[derive(Debug)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct KeyLog {
    /// The number of each key's latest invalidation, so that a key that changes often takes one entry.
    numbers: BTreeMap<Bytes, u64>,
    by_age: BTreeSet<(u64, Bytes)>,
    complete_after: u64,
    bytes: usize,
    bytes_max: usize,
}

impl KeyLog {
    pub(super) fn new(bytes_max: usize) -> Self {
        Self { numbers: BTreeMap::new(), by_age: BTreeSet::new(), complete_after: 0, bytes: 0, bytes_max }
    }

    /// Adds the keys of the invalidation `number`, and drops the oldest keys that no longer fit.
    pub(super) fn record(&mut self, number: u64, keys: &[Bytes]) {
        for key in keys {
            if let Some(earlier) = self.numbers.insert(key.clone(), number) {
                self.by_age.remove(&(earlier, key.clone()));
            } else {
                self.bytes += key.len() + ENTRY_BYTES;
            }
            self.by_age.insert((number, key.clone()));
        }
        while self.bytes > self.bytes_max
            && let Some((dropped, key)) = self.by_age.pop_first()
        {
            self.numbers.remove(&key);
            self.bytes -= key.len() + ENTRY_BYTES;
            self.complete_after = dropped;
        }
    }

    /// Forgets all invalidations up to `number`, which is the latest.
    pub(super) fn reset(&mut self, number: u64) {
        *self = Self { complete_after: number, ..Self::new(self.bytes_max) };
    }

    /// Returns the keys of all recorded invalidations from `first` on, or `None` if some have been dropped.
    pub(super) fn since(&self, first: u64) -> Option<Vec<Bytes>> {
        if first <= self.complete_after {
            return None;
        }
        Some(self.by_age.range((first, Bytes::new())..).map(|(_, key)| key.clone()).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_key_takes_one_entry_and_an_overflow_leaves_a_gap() {
        let mut log = KeyLog::new(2 * (ENTRY_BYTES + 1));
        log.record(1, &["a".into()]);
        for number in 2..100 {
            log.record(number, &["b".into()]);
        }
        assert_eq!(log.since(1), Some(vec!["a".into(), "b".into()]));
        log.record(100, &["c".into()]);
        assert_eq!(log.since(1), None);
        assert_eq!(log.since(2), Some(vec!["b".into(), "c".into()]));
    }
}
