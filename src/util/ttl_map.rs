//! A bounded cache whose entries expire. Pure and deterministic: the caller passes the time.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Add,
    time::Duration,
};

/// A cache on the monotonic clock `T`: an uptime or an instant. When it is full, the entries that expire first are evicted.
#[derive(Debug)]
pub(crate) struct TtlMap<K, V, T = Duration> {
    entries: BTreeMap<K, Entry<V, T>>,
    by_expiry: BTreeSet<(T, K)>,
    weight: usize,
    capacity: usize,
}

#[derive(Debug)]
struct Entry<V, T> {
    value: V,
    expires: T,
    weight: usize,
}

impl<K: Ord + Clone, V, T: Ord + Copy + Add<Duration, Output = T>> TtlMap<K, V, T> {
    /// Creates a cache for entries with a total weight of `capacity`.
    pub(crate) fn new(capacity: usize) -> Self {
        Self { entries: BTreeMap::new(), by_expiry: BTreeSet::new(), weight: 0, capacity }
    }

    pub(crate) fn get(&self, key: &K, now: T) -> Option<&V> {
        self.entries.get(key).filter(|entry| now < entry.expires).map(|entry| &entry.value)
    }

    pub(crate) fn get_mut(&mut self, key: &K, now: T) -> Option<&mut V> {
        self.entries.get_mut(key).filter(|entry| now < entry.expires).map(|entry| &mut entry.value)
    }

    /// Returns all keys in order, including expired ones that are not dropped yet.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &K> {
        self.entries.keys()
    }

    /// Inserts or replaces an entry of weight 1.
    pub(crate) fn insert(&mut self, key: K, value: V, now: T, ttl: Duration) {
        self.insert_weighted(key, value, 1, now, ttl);
    }

    /// Inserts or replaces an entry, and drops expired ones. An entry that is heavier than the capacity is not stored.
    pub(crate) fn insert_weighted(&mut self, key: K, value: V, weight: usize, now: T, ttl: Duration) {
        self.remove(&key);
        if weight > self.capacity || ttl.is_zero() {
            return;
        }
        while let Some((expires, first)) = self.by_expiry.first()
            && (*expires <= now || self.weight + weight > self.capacity)
        {
            self.remove(&first.clone());
        }
        let expires = now + ttl;
        self.weight += weight;
        self.by_expiry.insert((expires, key.clone()));
        self.entries.insert(key, Entry { value, expires, weight });
    }

    /// Removes an entry and returns its value, even if it has expired.
    pub(crate) fn remove(&mut self, key: &K) -> Option<V> {
        let (key, entry) = self.entries.remove_entry(key)?;
        self.by_expiry.remove(&(entry.expires, key));
        self.weight -= entry.weight;
        Some(entry.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn an_entry_expires_and_the_next_insert_frees_it() {
        let mut map = TtlMap::new(9);
        map.insert("a", 1, Duration::ZERO, SECOND);
        assert_eq!((map.get(&"a", SECOND / 2), map.get(&"a", SECOND)), (Some(&1), None));
        map.insert("b", 2, SECOND, SECOND);
        assert_eq!((map.entries.len(), map.by_expiry.len(), map.weight), (1, 1, 1));
    }

    #[test]
    fn a_full_cache_evicts_what_expires_first() {
        let mut map = TtlMap::new(10);
        let now = Duration::ZERO;
        for (key, weight, ttl) in [("late", 4, 9), ("soon", 4, 2), ("late", 4, 9), ("new", 4, 1), ("huge", 11, 9)] {
            map.insert_weighted(key, (), weight, now, ttl * SECOND);
        }
        assert_eq!(["late", "soon", "new", "huge"].map(|key| map.get(&key, now).is_some()), [true, false, true, false]);
    }
}
