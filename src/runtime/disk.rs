//! The state of this node's disk: the free space, and the progress of the scan of the local data.

mod space;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::sync::Notify;

use self::space::Space;
use super::{context::Context, events::Events, integrity::Integrity};
use crate::{
    core::{
        balancer::{Candidate, DiskPressure, DiskWatermarks, Evicted, EvictionReason},
        events::What,
    },
    key::Key,
    provider::Capacity,
    util::expiry_map::ExpiryMap,
};

/// The state of the local data.
pub(crate) struct DiskState {
    context: Arc<Context>,
    events: Arc<Events>,
    /// The free space, as last measured.
    watermarks: Mutex<DiskWatermarks>,
    /// Why writes keep failing, if they do.
    degraded: Mutex<Option<String>>,
    /// Signals a failed update, after which the disk is probed.
    pub(crate) suspected: Notify,
    /// Keys whose claim is withdrawn and whose data is about to be removed, and when the updater is asked
    /// for that again. They are here because actors that fail must not forget them: until the next start
    /// of the node, nothing else tells of the data.
    leftovers: Mutex<ExpiryMap>,
    /// Those of them that are evicted, with the reason and the time until which its confirmation holds.
    evictions: Mutex<BTreeMap<Key, (EvictionReason, Duration)>>,
    evicted: Mutex<Evicted>,
    /// The size of the keys, and the updates that lack space.
    pub(crate) space: Space,
    /// Which data is damaged, and what is checked for that.
    pub(crate) integrity: Integrity,
    /// Whether the first scan of the local data ended.
    pub(crate) scanned: AtomicBool,
    /// Keys that the scan of the local data has found so far.
    pub(crate) scan_found: AtomicUsize,
    /// Keys whose data was removed since the scan began. The provider may still list them.
    removed_in_scan: Mutex<BTreeSet<Key>>,
}

impl DiskState {
    pub(crate) fn new(context: Arc<Context>, events: Arc<Events>) -> Self {
        Self {
            watermarks: Mutex::new(DiskWatermarks::new(&context.config)),
            degraded: Mutex::default(),
            suspected: Notify::new(),
            leftovers: Mutex::default(),
            evictions: Mutex::default(),
            evicted: Mutex::default(),
            integrity: Integrity::default(),
            space: Space::new(context.clone()),
            scanned: AtomicBool::new(false),
            scan_found: AtomicUsize::new(0),
            removed_in_scan: Mutex::default(),
            context,
            events,
        }
    }

    /// Keys whose data is about to be removed.
    pub(crate) fn leftovers(&self) -> MutexGuard<'_, ExpiryMap> {
        self.leftovers.lock().expect("no panic under this lock")
    }

    /// Records an approved eviction, whose confirmation holds `until` then.
    pub(crate) fn note_eviction(&self, victim: &Candidate, until: Duration) {
        let now = self.context.uptime();
        self.evictions.lock().expect("no panic under this lock").insert(victim.key.clone(), (victim.reason, until));
        self.evicted().record(now, victim);
        self.watermarks.lock().expect("no panic under this lock").note_eviction(now);
    }

    /// Returns why `key` is being evicted and until when that is confirmed, if it is.
    pub(crate) fn eviction(&self, key: &Key) -> Option<(EvictionReason, Duration)> {
        self.evictions.lock().expect("no panic under this lock").get(key).copied()
    }

    /// Records that the data of `key` is gone, or claimed again.
    pub(crate) fn end_removal(&self, key: &Key) {
        self.leftovers().remove(key);
        self.evictions.lock().expect("no panic under this lock").remove(key);
    }

    /// Returns how long unused keys stay, if this node is short of space and has evicted some.
    pub(crate) fn retention(&self) -> Option<Duration> {
        self.watermarks().is_crowded().then(|| self.evicted().retention()).flatten()
    }

    /// Locks the summary of past evictions.
    pub(crate) fn evicted(&self) -> MutexGuard<'_, Evicted> {
        self.evicted.lock().expect("no panic under this lock")
    }

    /// Keys whose data was removed since the scan began.
    pub(crate) fn removed_in_scan(&self) -> MutexGuard<'_, BTreeSet<Key>> {
        self.removed_in_scan.lock().expect("no panic under this lock")
    }

    /// Records that the provider has removed the data of `key`.
    pub(crate) async fn note_removal(&self, key: &Key) {
        if !self.scanned.load(Ordering::Acquire) {
            self.removed_in_scan().insert(key.clone());
        }
        self.space.removed(key);
        self.integrity.note_end(&self.context, key).await;
    }

    /// Stores a measurement of the free space. Returns whether the other members have to learn of it.
    pub(crate) fn observe(&self, seen: Option<Capacity>, refused: bool) -> bool {
        let mut watermarks = self.watermarks.lock().expect("no panic under this lock");
        let was_full = watermarks.pressure() == DiskPressure::Full;
        let was_crowded = watermarks.is_crowded();
        watermarks.observe(self.context.uptime(), seen, refused);
        let is_full = watermarks.pressure() == DiskPressure::Full;
        let is_crowded = watermarks.is_crowded();
        drop(watermarks);
        if is_full != was_full {
            self.events.note(&What::Full(is_full));
        }
        is_full != was_full || is_crowded != was_crowded
    }

    /// Records whether another member can take keys without evicting any.
    pub(crate) fn set_space_elsewhere(&self, has_space: bool) {
        self.watermarks.lock().expect("no panic under this lock").set_space_elsewhere(has_space);
    }

    /// Returns whether this node is short of space, or may be: its usage of `cache_size` is known only after the scan.
    pub(crate) fn is_crowded(&self) -> bool {
        self.watermarks().is_crowded() || self.space.limit().is_some() && !self.scanned.load(Ordering::Acquire)
    }

    /// The free space, as last measured.
    pub(crate) fn watermarks(&self) -> DiskWatermarks {
        *self.watermarks.lock().expect("no panic under this lock")
    }

    /// Returns why this node cannot write to its disk, if so.
    pub(crate) fn degraded(&self) -> Option<String> {
        self.degraded.lock().expect("no panic under this lock").clone()
    }

    /// Marks this node as degraded or, with `None`, as recovered.
    pub(crate) fn set_degraded(&self, reason: Option<String>) {
        *self.degraded.lock().expect("no panic under this lock") = reason;
    }

    /// Whether this node takes new keys. The members learn of a change a moment later.
    pub(crate) fn accepts(&self) -> bool {
        self.context.provider.is_some()
            && self.watermarks().pressure() != DiskPressure::Full
            && self.degraded().is_none()
    }
}
