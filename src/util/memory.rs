//! The memory budget for caches, which follows the limit of the control group or the size of the machine.
//!
//! The budget belongs to the process, as that limit does. So it also covers wrapped providers, and several nodes.
//!
//! - Each source has caches for files and indexes. These are [`SharedCache`]s, which together get 15 % of the memory.
//!   A busy one may use what idle ones leave, and the largest shrink first (max-min fairness).
//! - The caches that a node has only once are [`scaled`], and add up to 12 %.
//! - Large indexes are parsed under a [`Reservation`]. All together get 6 %, which a single one may exceed.

use std::{
    fmt,
    hash::{BuildHasher, Hash},
    sync::{
        Arc, LazyLock, Mutex, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use quick_cache::{
    DefaultHashBuilder, OptionsBuilder, Weighter,
    sync::{Cache, DefaultLifecycle},
};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::world::resources::memory_bytes;

/// With this much memory, nothing is scaled down.
const AMPLE_BYTES: u64 = 4 << 30;
const SHARED_PERCENT: u64 = 15;
/// The budget is divided again after insertions of this part of it, which bounds the excess.
const STEPS: u64 = 16;
/// No cache shrinks below this, or a shard could hold no entry.
const CAPACITY_MIN: u64 = 2 << 20;
const ENTRIES_ESTIMATE: usize = 8_192;
/// The sum of all reservations with ample memory. It keeps a few cores busy with the largest common indexes.
const RESERVED_BYTES: usize = 256 << 20;

static MEMORY_BYTES: LazyLock<u64> = LazyLock::new(|| memory_bytes().unwrap_or(AMPLE_BYTES));
static BUDGET: LazyLock<Arc<Budget>> = LazyLock::new(|| Budget::new(*MEMORY_BYTES / 100 * SHARED_PERCENT));
/// Has a permit for each byte.
static RESERVED: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(scaled(RESERVED_BYTES)));

/// Returns the size for a cache or buffer that has `bytes` on a machine with ample memory.
pub(crate) fn scaled(bytes: usize) -> usize {
    (bytes as u64 * AMPLE_BYTES.min(*MEMORY_BYTES) / AMPLE_BYTES) as usize
}

/// Returns the memory of the control group or the machine.
pub(crate) fn total_bytes() -> usize {
    usize::try_from(*MEMORY_BYTES).unwrap_or(usize::MAX)
}

/// A semaphore permit for the short-term use of memory. Dropping it returns the bytes to the budget.
pub(crate) type Reservation = SemaphorePermit<'static>;

/// Waits until `bytes` are free, in the order of arrival. A caller that needs more than there is runs alone. Cancel safe.
pub(crate) async fn reserve(bytes: usize) -> Reservation {
    let permits = u32::try_from(bytes.min(scaled(RESERVED_BYTES))).expect("the budget is below 4 GiB");
    RESERVED.acquire_many(permits).await.expect("the semaphore is never closed")
}

/// A cache as the budget sees it.
trait Resizable: Send + Sync {
    fn bytes(&self) -> u64;
    fn resize(&self, bytes: u64);
}

impl<K, V, W, H> Resizable for Cache<K, V, W, H>
where
    K: Eq + Hash + Send + Sync,
    V: Clone + Send + Sync,
    W: Weighter<K, V> + Clone + Send + Sync,
    H: BuildHasher + Clone + Send + Sync,
{
    fn bytes(&self) -> u64 {
        self.weight()
    }

    fn resize(&self, bytes: u64) {
        self.set_capacity(bytes);
    }
}

struct Budget {
    bytes: u64,
    /// The bytes that were inserted since the last division.
    inserted: AtomicU64,
    shares: Mutex<Vec<Share>>,
}

struct Share {
    cache: Weak<dyn Resizable>,
    capacity: u64,
    capacity_max: u64,
}

impl Budget {
    fn new(bytes: u64) -> Arc<Self> {
        Arc::new(Self { bytes, inserted: AtomicU64::new(0), shares: Mutex::default() })
    }

    fn charge(&self, bytes: u64) {
        if self.inserted.fetch_add(bytes, Ordering::Relaxed) + bytes > self.bytes / STEPS {
            self.inserted.store(0, Ordering::Relaxed);
            self.divide();
        }
    }

    fn divide(&self) {
        let mut shares = self.shares.lock().expect("no panic under this lock");
        let used = shares.iter().filter_map(|share| Some(share.cache.upgrade()?.bytes())).collect();
        let fair = fair_capacity(self.bytes, used).max(CAPACITY_MIN);
        for share in shares.iter_mut() {
            let capacity = fair.min(share.capacity_max);
            // Each resize rounds the cache's internal proportions down, so small ones are skipped.
            if capacity.abs_diff(share.capacity) > capacity / STEPS
                && let Some(cache) = share.cache.upgrade()
            {
                cache.resize(capacity);
                share.capacity = capacity;
            }
        }
    }
}

/// Returns the size up to which any cache may grow, if caches with the sizes `used` share `budget`.
fn fair_capacity(budget: u64, mut used: Vec<u64>) -> u64 {
    used.sort_unstable();
    let mut left = budget;
    let mut share = budget;
    for (smaller, bytes) in used.iter().enumerate() {
        share = left / (used.len() - smaller) as u64;
        left -= share.min(*bytes);
    }
    share
}

/// A cache that shares the budget with those of all other sources. `W` weighs its entries in bytes.
pub(crate) struct SharedCache<K, V, W> {
    cache: Arc<Cache<K, V, W>>,
    weighter: W,
    budget: Arc<Budget>,
}

impl<K, V, W> SharedCache<K, V, W>
where
    K: Eq + Hash + Clone + Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
    W: Weighter<K, V> + Clone + Send + Sync + 'static,
{
    /// Creates a cache of up to `capacity_max` bytes. An entry must fit into one of its `shards`.
    pub(crate) fn new(capacity_max: u64, shards: usize, weighter: W) -> Self {
        Self::within(BUDGET.clone(), capacity_max, shards, weighter)
    }

    fn within(budget: Arc<Budget>, capacity_max: u64, shards: usize, weighter: W) -> Self {
        let mut options = OptionsBuilder::new();
        options.shards(shards).weight_capacity(capacity_max).estimated_items_capacity(ENTRIES_ESTIMATE);
        let options = options.build().expect("both capacities are set");
        let hasher = DefaultHashBuilder::default();
        let cache = Arc::new(Cache::with_options(options, weighter.clone(), hasher, DefaultLifecycle::default()));
        let weak = Arc::downgrade(&cache);
        let mut shares = budget.shares.lock().expect("no panic under this lock");
        shares.retain(|share| share.cache.strong_count() > 0);
        shares.push(Share { cache: weak, capacity: capacity_max, capacity_max });
        drop(shares);
        Self { cache, weighter, budget }
    }

    /// Takes the cache out of the budget, and gives it the size that the user has set.
    pub(crate) fn set_fixed_capacity(&self, bytes: u64) {
        let mut shares = self.budget.shares.lock().expect("no panic under this lock");
        shares.retain(|share| !std::ptr::addr_eq(share.cache.as_ptr(), Arc::as_ptr(&self.cache)));
        self.cache.set_capacity(bytes);
    }

    pub(crate) fn get(&self, key: &K) -> Option<V> {
        self.cache.get(key)
    }

    pub(crate) fn insert(&self, key: K, value: V) {
        let bytes = self.weighter.weight(&key, &value);
        self.cache.insert(key, value);
        self.budget.charge(bytes);
    }

    /// Returns the cached value, or computes it. Concurrent callers share one computation.
    pub(crate) async fn get_or_insert_async<E>(
        &self,
        key: &K,
        compute: impl Future<Output = Result<V, E>>,
    ) -> Result<V, E> {
        let guard = match self.cache.get_value_or_guard_async(key).await {
            Ok(value) => return Ok(value),
            Err(guard) => guard,
        };
        let value = compute.await?;
        let _ = guard.insert(value.clone());
        self.budget.charge(self.weighter.weight(key, &value));
        Ok(value)
    }

    pub(crate) fn remove(&self, key: &K) {
        self.cache.remove(key);
    }

    #[cfg(test)]
    pub(crate) fn weight(&self) -> u64 {
        self.cache.weight()
    }
}

impl<K, V, W> fmt::Debug for SharedCache<K, V, W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SharedCache").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[derive(Clone)]
    struct OneMib;

    impl Weighter<u32, ()> for OneMib {
        fn weight(&self, _: &u32, (): &()) -> u64 {
            MIB
        }
    }

    #[test]
    fn a_cache_uses_what_others_leave_and_gives_it_back() {
        let budget = Budget::new(90 * MIB);
        let caches = [(); 4].map(|()| SharedCache::within(budget.clone(), 200 * MIB, 1, OneMib));
        caches[3].set_fixed_capacity(150 * MIB);
        let fill = |number: usize| {
            for key in 0..500 {
                caches[number].insert(key, ());
            }
            caches.each_ref().map(|cache| cache.weight() / MIB)
        };
        assert_eq!(fill(0), [90, 0, 0, 0]);
        assert_eq!(fill(3), [90, 0, 0, 150]);
        assert!(matches!(fill(1), [42..=48, 42..=48, 0, 150]));
        assert!(matches!(fill(2), [28..=32, 28..=32, 28..=32, 150]));
    }
}
