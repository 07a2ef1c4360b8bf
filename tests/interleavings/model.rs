//! The operations that threads share, with a possible switch to another thread before and after each. What they do is done by
//! the real libraries: their insides are not interleaved.

use real_std::{borrow::Borrow, hash::BuildHasher, hash::Hash, sync::Arc};

use real_papaya::{HashMapBuilder, HashMapRef, LocalGuard};
use shuttle::sync::atomic::{AtomicBool, Ordering};

pub use real_arc_swap::Guard;
pub use real_papaya::ResizeMode;
pub use real_std::*;
pub use shuttle::thread;

/// `std::sync` with interleaved atomics and locks.
pub mod sync {
    pub use real_std::sync::*;
    pub use shuttle::sync::{Mutex, MutexGuard, atomic};
}

/// The scheduler may switch threads at every use of one of its atomics.
#[derive(Debug, Default)]
struct Switch(AtomicBool);

impl Switch {
    fn around<T>(&self, operation: impl FnOnce() -> T) -> T {
        self.0.load(Ordering::SeqCst);
        let result = operation();
        self.0.load(Ordering::SeqCst);
        result
    }
}

/// `arc_swap::ArcSwap`.
#[derive(Debug, Default)]
pub struct ArcSwap<T> {
    value: real_arc_swap::ArcSwap<T>,
    switch: Switch,
}

impl<T> ArcSwap<T> {
    /// Holds `value`.
    pub fn from_pointee(value: T) -> Self {
        Self { value: real_arc_swap::ArcSwap::from_pointee(value), switch: Switch::default() }
    }

    /// The value, for a moment.
    pub fn load(&self) -> Guard<Arc<T>> {
        self.switch.around(|| self.value.load())
    }

    /// The value, to keep.
    pub fn load_full(&self) -> Arc<T> {
        self.switch.around(|| self.value.load_full())
    }

    /// Replaces the value.
    pub fn store(&self, value: Arc<T>) {
        self.switch.around(|| self.value.store(value));
    }

    /// Replaces the value if it is still `current`; returns what it was.
    pub fn compare_and_swap(&self, current: &Arc<T>, new: Arc<T>) -> Guard<Arc<T>> {
        self.switch.around(|| self.value.compare_and_swap(current, new))
    }
}

/// `papaya::HashMap`.
pub struct HashMap<K, V, S = hash::RandomState> {
    entries: real_papaya::HashMap<K, V, S>,
    switch: Switch,
}

/// `papaya::HashMapBuilder`.
pub struct Builder<K, V, S>(HashMapBuilder<K, V, S>);

impl<K, V, S> fmt::Debug for HashMap<K, V, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HashMap").finish_non_exhaustive()
    }
}

impl<K, V> HashMap<K, V> {
    /// A map with other settings than the usual ones.
    pub fn builder() -> Builder<K, V, hash::RandomState> {
        Builder(real_papaya::HashMap::builder())
    }
}

impl<K, V> Builder<K, V, hash::RandomState> {
    /// Sets how keys are hashed.
    pub fn hasher<H>(self, hasher: H) -> Builder<K, V, H> {
        Builder(self.0.hasher(hasher))
    }
}

impl<K, V, S> Builder<K, V, S> {
    /// Sets how the map grows.
    pub fn resize_mode(self, mode: ResizeMode) -> Self {
        Self(self.0.resize_mode(mode))
    }

    /// The map.
    pub fn build(self) -> HashMap<K, V, S> {
        HashMap { entries: self.0.build(), switch: Switch::default() }
    }
}

impl<K: Hash + Eq, V, S: BuildHasher> HashMap<K, V, S> {
    /// An empty map.
    pub fn with_hasher(hasher: S) -> Self {
        Self { entries: real_papaya::HashMap::with_hasher(hasher), switch: Switch::default() }
    }

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.switch.around(|| self.entries.len())
    }

    /// Whether it has no entries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Access to the entries, whose memory stays until this is dropped.
    pub fn pin(&self) -> Pinned<'_, K, V, S> {
        Pinned { entries: self.entries.pin(), switch: &self.switch }
    }
}

/// `papaya::HashMapRef`.
pub struct Pinned<'map, K, V, S> {
    entries: HashMapRef<'map, K, V, S, LocalGuard<'map>>,
    switch: &'map Switch,
}

impl<K: Hash + Eq, V, S: BuildHasher> Pinned<'_, K, V, S> {
    /// The value of `key`.
    pub fn get<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.switch.around(|| self.entries.get(key))
    }

    /// The entry of `key`.
    pub fn get_key_value<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Option<(&K, &V)>
    where
        K: Borrow<Q>,
    {
        self.switch.around(|| self.entries.get_key_value(key))
    }

    /// The value of `key`, which is written first if there is none.
    pub fn get_or_insert_with(&self, key: K, value: impl FnOnce() -> V) -> &V {
        self.switch.around(|| self.entries.get_or_insert_with(key, value))
    }

    /// Whether there is an entry of `key`.
    pub fn contains_key<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> bool
    where
        K: Borrow<Q>,
    {
        self.get(key).is_some()
    }

    /// Writes an entry; returns the former value.
    pub fn insert(&self, key: K, value: V) -> Option<&V> {
        self.switch.around(|| self.entries.insert(key, value))
    }

    /// Removes an entry; returns its value.
    pub fn remove<Q: Hash + Eq + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.switch.around(|| self.entries.remove(key))
    }

    /// Removes the entries for which `keep` returns false.
    pub fn retain(&mut self, keep: impl FnMut(&K, &V) -> bool) {
        self.switch.around(|| self.entries.retain(keep));
    }

    /// Removes all entries.
    pub fn clear(&self) {
        self.switch.around(|| self.entries.clear());
    }

    /// Number of entries.
    #[expect(clippy::len_without_is_empty, reason = "nobody asks")]
    pub fn len(&self) -> usize {
        self.switch.around(|| self.entries.len())
    }
}
