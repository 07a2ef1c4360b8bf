//! Accounts for the size of the local keys against `cache_size`, and tracks the updates that lack space.

use std::{
    collections::BTreeMap,
    panic::AssertUnwindSafe,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::FutureExt;
use tokio::sync::Notify;

use crate::{core::balancer::Need, key::Key, provider::Capacity, runtime::Context, util::ttl_map::TtlMap};

/// File systems allocate whole blocks, usually of this size.
const BLOCK_BYTES: u64 = 4_096;
/// An estimate of what a provider stores beside the content.
const METADATA_BYTES: u64 = 512;
/// How many keys that did not fit are remembered, and for how long.
const REFUSED_MAX: usize = 16_384;
const REFUSED_TTL: Duration = Duration::from_secs(900);
/// How long a repository counts as too large. Each attempt fills the disk.
const OVERSIZED_TTL: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The space of one node.
pub(crate) struct Space {
    context: Arc<Context>,
    /// The size of each key. Empty without a `cache_size`.
    sizes: Mutex<BTreeMap<Key, u64>>,
    /// The sum of the sizes and of all reservations.
    used: AtomicU64,
    refused: Mutex<TtlMap<Key, Need>>,
    /// How much had arrived of each repository that exceeds what this node can free.
    oversized: Mutex<TtlMap<Key, u64>>,
    /// When a key last arrived that is larger than the gap between the watermarks.
    large_key_at: Mutex<Option<Duration>>,
    /// Held by the update that keys are evicted for, until it has used the space.
    pub(crate) demand: tokio::sync::Mutex<()>,
    /// Signals a new key, after which the disk is measured.
    pub(crate) grown: Notify,
}

impl Space {
    pub(super) fn new(context: Arc<Context>) -> Self {
        let (sizes, used, large_key_at, demand, grown) = Default::default();
        Self {
            context,
            sizes,
            used,
            refused: Mutex::new(TtlMap::new(REFUSED_MAX)),
            oversized: Mutex::new(TtlMap::new(REFUSED_MAX)),
            large_key_at,
            demand,
            grown,
        }
    }

    /// Returns `cache_size`, if it is set.
    pub(crate) fn limit(&self) -> Option<u64> {
        Some(self.context.config.cache_size).filter(|limit| *limit > 0)
    }

    /// Applies `cache_size` to the provider's measurement. The keys can grow only as far as the disk has space.
    pub(crate) fn limited(&self, disk: Option<Capacity>) -> Option<Capacity> {
        let Some(limit) = self.limit() else { return disk };
        let used = self.used.load(Ordering::Relaxed);
        let free = disk.map_or(u64::MAX, |disk| disk.total.saturating_sub(disk.used));
        Some(Capacity { used, total: limit.min(used.saturating_add(free)) })
    }

    /// Returns whether a client can get `key` from its origin if no node stores it.
    pub(crate) fn can_pass_through(&self, key: &Key) -> bool {
        self.context.provider.as_ref().is_some_and(|provider| provider.passes_through(key))
    }

    /// Returns whether `key` is a repository, whose requests can go to the origin if no node has space for it.
    pub(crate) fn can_relay(&self, key: &Key) -> bool {
        self.context.provider.as_ref().is_some_and(|provider| provider.scoped(key).is_some())
    }

    /// Records that a repository has more than `bytes`, which is too much for this node.
    pub(crate) fn note_oversized(&self, key: &Key, bytes: u64) {
        self.oversized().insert(key.clone(), bytes, self.context.uptime(), OVERSIZED_TTL);
    }

    /// Returns the least size of a repository that was too large.
    pub(crate) fn oversize(&self, key: &Key) -> Option<u64> {
        self.oversized().get(key, self.context.uptime()).copied()
    }

    /// Lets the next update try `key` again.
    pub(crate) fn forget_oversize(&self, key: &Key) {
        self.oversized().remove(key);
    }

    /// Returns the repositories that are too large.
    pub(crate) fn oversized_keys(&self) -> Vec<Key> {
        let oversized = self.oversized();
        oversized.keys().filter(|key| oversized.get(key, self.context.uptime()).is_some()).cloned().collect()
    }

    /// Estimates the space that removing `key` frees, given the `average` of all keys.
    pub(crate) async fn estimate(&self, key: &Key, average: u64) -> u64 {
        if let Some(bytes) = self.sizes().get(key) {
            return *bytes;
        }
        // A small average shows that the provider does not allocate blocks.
        let allocated = |bytes| if average < BLOCK_BYTES { bytes } else { on_disk(bytes) };
        self.content_bytes(key).await.map_or(average, allocated).max(1)
    }

    async fn content_bytes(&self, key: &Key) -> Option<u64> {
        AssertUnwindSafe(self.context.provider.as_ref()?.describe(key)).catch_unwind().await.ok()?.ok()?.bytes
    }

    /// Records that `key` was found or updated.
    pub(crate) async fn stored(&self, key: &Key) {
        self.forget_refusal(key);
        self.forget_oversize(key);
        if self.limit().is_some() {
            let bytes = on_disk(self.content_bytes(key).await.unwrap_or(0));
            self.used.fetch_add(bytes, Ordering::Relaxed);
            self.used.fetch_sub(self.sizes().insert(key.clone(), bytes).unwrap_or(0), Ordering::Relaxed);
        }
    }

    /// Records that a key has arrived or is about to that exceeds the gap between the watermarks.
    pub(crate) fn note_large_key(&self) {
        *self.large_key_at.lock().expect("no panic under this lock") = Some(self.context.uptime());
    }

    /// Returns whether a key that exceeds the gap between the watermarks has arrived within the request timeout.
    pub(crate) fn has_recent_large_key(&self) -> bool {
        let at = *self.large_key_at.lock().expect("no panic under this lock");
        at.is_some_and(|at| self.context.uptime() < at + self.context.config.request_timeout)
    }

    /// Records that `key` is gone.
    pub(crate) fn removed(&self, key: &Key) {
        self.used.fetch_sub(self.sizes().remove(key).unwrap_or(0), Ordering::Relaxed);
    }

    /// Creates an empty reservation for a running update.
    pub(crate) fn reserve(&self) -> Reservation<'_> {
        Reservation { space: self, bytes: 0 }
    }

    /// Records that `key` did not fit.
    pub(crate) fn refuse(&self, key: &Key, need: Need) {
        self.refused().insert(key.clone(), need, self.context.uptime(), REFUSED_TTL);
    }

    /// Records that an update of `key` has found space.
    pub(crate) fn forget_refusal(&self, key: &Key) {
        self.refused().remove(key);
    }

    /// Returns whether `key` recently did not fit.
    pub(crate) fn has_refused(&self, key: &Key) -> bool {
        self.refused().get(key, self.context.uptime()).is_some()
    }

    /// Returns the keys that recently did not fit.
    pub(crate) fn refusals(&self) -> Vec<(Key, Need)> {
        let refused = self.refused();
        let now = self.context.uptime();
        refused.keys().filter_map(|key| Some((key.clone(), *refused.get(key, now)?))).collect()
    }

    /// Returns whether an update has yet to use the space that is being freed for it.
    pub(crate) fn is_demanded(&self) -> bool {
        self.demand.try_lock().is_err()
    }

    fn sizes(&self) -> MutexGuard<'_, BTreeMap<Key, u64>> {
        self.sizes.lock().expect("no panic under this lock")
    }

    fn oversized(&self) -> MutexGuard<'_, TtlMap<Key, u64>> {
        self.oversized.lock().expect("no panic under this lock")
    }

    fn refused(&self) -> MutexGuard<'_, TtlMap<Key, Need>> {
        self.refused.lock().expect("no panic under this lock")
    }
}

/// Returns the space that content of this size takes on a file system.
fn on_disk(bytes: u64) -> u64 {
    bytes.saturating_add(METADATA_BYTES).div_ceil(BLOCK_BYTES).saturating_mul(BLOCK_BYTES)
}

/// Bytes that count as used until this is dropped.
pub(crate) struct Reservation<'a> {
    space: &'a Space,
    bytes: u64,
}

impl Reservation<'_> {
    /// Grows the reservation to `bytes`. Returns false if that would exceed `cache_size`.
    pub(crate) fn grow_to(&mut self, bytes: u64) -> bool {
        let Some(limit) = self.space.limit().filter(|_| bytes > self.bytes) else { return true };
        let grown = |used: u64| used.checked_add(bytes - self.bytes).filter(|used| *used <= limit);
        let fits = self.space.used.try_update(Ordering::Relaxed, Ordering::Relaxed, grown).is_ok();
        if fits {
            self.bytes = bytes;
        }
        fits
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        self.space.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
