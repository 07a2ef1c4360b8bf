//! The state of this node's disk: the free space, and the progress of the scan of the local data.

mod space;

use std::{
    collections::BTreeSet,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use tokio::sync::Notify;

use self::space::Space;
use super::{context::Context, events::Events, integrity::Integrity};
use crate::{
    core::{
        balancer::{DiskPressure, DiskWatermarks},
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
    /// Those of them that are only copies, and until when their origin's confirmation holds.
    confirmed: Mutex<ExpiryMap>,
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
            confirmed: Mutex::default(),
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

    /// Only copies that are about to be removed, and until when their origin's confirmation holds.
    pub(crate) fn confirmed(&self) -> MutexGuard<'_, ExpiryMap> {
        self.confirmed.lock().expect("no panic under this lock")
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

    /// Stores a measurement of the free space. Returns whether it changes that this node takes new keys.
    pub(crate) fn observe(&self, seen: Option<Capacity>, refused: bool) -> bool {
        let mut watermarks = self.watermarks.lock().expect("no panic under this lock");
        let was_full = watermarks.pressure() == DiskPressure::Full;
        watermarks.observe(seen, refused);
        let is_full = watermarks.pressure() == DiskPressure::Full;
        drop(watermarks);
        if is_full != was_full {
            self.events.note(&What::Full(is_full));
        }
        is_full != was_full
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
