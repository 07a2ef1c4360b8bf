//! The durable actors that have no call, bounded by their memory (pure). The least recently used go first.

use std::time::Duration;

use foldhash::fast::FixedState;
use hashlink::LinkedHashMap;

use crate::key::Key;

/// The memory of an entry beside its key and its state.
const ENTRY_BYTES: u64 = 400;

#[derive(Debug)]
pub(crate) struct IdleTable<V> {
    /// In the order of their last use. Every call removes an entry and adds it again.
    entries: LinkedHashMap<Key, IdleEntry<V>, FixedState>,
    bytes: u64,
    bytes_max: u64,
}

#[derive(Debug)]
struct IdleEntry<V> {
    value: V,
    bytes: u64,
    last_use: Duration,
}

impl<V> IdleTable<V> {
    /// `seed` should be random, because the application's users may choose ids.
    pub(crate) fn new(bytes_max: u64, seed: u64) -> Self {
        Self { entries: LinkedHashMap::with_hasher(FixedState::with_seed(seed)), bytes: 0, bytes_max }
    }

    /// Adds a value of `value_bytes`, and returns those that it displaces. One that exceeds the whole table displaces nothing.
    #[must_use]
    pub(crate) fn insert(&mut self, key: Key, value: V, value_bytes: u64, now: Duration) -> Vec<V> {
        let mut displaced = Vec::from_iter(self.remove(&key));
        let bytes = value_bytes.saturating_add(key.as_str().len() as u64 + ENTRY_BYTES);
        if bytes > self.bytes_max {
            displaced.push(value);
            return displaced;
        }
        while self.bytes_max - self.bytes < bytes
            && let Some(oldest) = self.remove_oldest(Duration::MAX)
        {
            displaced.push(oldest);
        }
        self.bytes += bytes;
        self.entries.insert(key, IdleEntry { value, bytes, last_use: now });
        displaced
    }

    pub(crate) fn remove(&mut self, key: &Key) -> Option<V> {
        let entry = self.entries.remove(key)?;
        self.bytes -= entry.bytes;
        Some(entry.value)
    }

    /// Removes up to `limit` values that were last used by `time`.
    pub(crate) fn remove_unused(&mut self, time: Duration, limit: usize) -> Vec<V> {
        std::iter::from_fn(|| self.remove_oldest(time)).take(limit).collect()
    }

    pub(crate) fn count(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.entries.contains_key(key)
    }

    pub(crate) fn keys(&self) -> Vec<Key> {
        self.entries.keys().cloned().collect()
    }

    fn remove_oldest(&mut self, used_by: Duration) -> Option<V> {
        let (key, _) = self.entries.front().filter(|(_, entry)| entry.last_use <= used_by)?;
        self.remove(&key.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_entries_make_room_and_expire_first() {
        let key = |number: u64| Key::new(number.to_string()).unwrap();
        let at = Duration::from_secs;
        let mut table = IdleTable::new(3 * (ENTRY_BYTES + 11), 0);
        for (number, second) in [(1, 0), (2, 1), (3, 2), (1, 3)] {
            table.remove(&key(number));
            assert!(table.insert(key(number), number, 10, at(second)).is_empty());
        }
        assert_eq!(table.insert(key(4), 4, 10, at(4)), [2]);
        assert_eq!(table.insert(key(5), 5, u64::MAX, at(5)), [5]);
        assert_eq!(table.remove_unused(at(3), 10), [3, 1]);
        assert_eq!(table.keys(), [key(4)]);
    }
}
