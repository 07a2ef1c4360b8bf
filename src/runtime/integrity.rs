//! The damaged copies of this node, and the progress of its scrub.

use std::{
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::sync::Notify;
use tracing::debug;

use super::context::Context;
use crate::{
    core::scrub::{Pass, Suspects, Why},
    key::Key,
    util::{codec, expiry_map::ExpiryMap, published::Published},
};

/// The record with the damaged keys. After a restart, a damaged copy must not count as a good one.
const RECORD: &str = "damaged";
/// The most keys in it.
const RECORDED_MAX: usize = 2_048;

/// The state of the checks.
#[derive(Debug)]
pub(crate) struct Integrity {
    /// The damaged keys, and when each is fetched from its origin if no peer has it.
    damaged: Mutex<ExpiryMap>,
    /// How many damaged copies were found since the start.
    found: AtomicU64,
    /// How often that set has changed, and how many of the changes are written down.
    changes: AtomicU64,
    written: tokio::sync::Mutex<u64>,
    /// How many claimed keys were found missing since the start, and when the last one was.
    vanished: Mutex<Option<(u64, Duration)>>,
    /// The last damaged copy, and when it was found.
    pub(crate) last_damage: Published<Option<(Key, Duration)>>,
    suspects: Mutex<Suspects>,
    wakes: Notify,
    /// Bytes that were read to check them.
    pub(crate) bytes: AtomicU64,
    /// The present walk over all keys, once there is one.
    pub(crate) pass: Published<Option<Pass>>,
}

impl Default for Integrity {
    fn default() -> Self {
        Self {
            damaged: Mutex::default(),
            found: AtomicU64::new(0),
            changes: AtomicU64::new(0),
            written: tokio::sync::Mutex::new(0),
            vanished: Mutex::default(),
            last_damage: Published::new(None),
            suspects: Mutex::default(),
            wakes: Notify::new(),
            bytes: AtomicU64::new(0),
            pass: Published::new(None),
        }
    }
}

impl Integrity {
    /// Reads which keys were damaged when the node ran last.
    pub(crate) async fn recall(&self, context: &Context) {
        let Some(disk) = context.world.disk() else { return };
        let read = disk.read(RECORD).await.ok().flatten();
        let keys: Vec<Key> = read.and_then(|bytes| codec::decode(&bytes).ok()).unwrap_or_default();
        let now = context.uptime();
        let mut damaged = self.damaged();
        for key in keys.iter() {
            damaged.set(key, now);
        }
    }

    /// Records that the copy of `key` here is damaged, also for the next start. Returns whether that was unknown.
    pub(crate) async fn note_damage(&self, context: &Context, key: &Key) -> bool {
        if self.is_damaged(key) {
            return false;
        }
        self.damaged().set(key, context.uptime());
        self.found.fetch_add(1, Ordering::Relaxed);
        self.last_damage.publish(Some((key.clone(), context.uptime())).into());
        self.write(context).await;
        true
    }

    /// Records that the copy of `key` is new, or gone.
    pub(crate) async fn note_end(&self, context: &Context, key: &Key) {
        let was_damaged = self.damaged().remove(key).is_some();
        if was_damaged {
            self.write(context).await;
        }
    }

    /// Persists the damaged keys. One write covers all earlier changes.
    async fn write(&self, context: &Context) {
        let change = self.changes.fetch_add(1, Ordering::Relaxed) + 1;
        let mut written = self.written.lock().await;
        let Some(disk) = context.world.disk().filter(|_| *written < change) else { return };
        let changes = self.changes.load(Ordering::Relaxed);
        let keys: Vec<Key> = self.damaged().keys().take(RECORDED_MAX).cloned().collect();
        let Ok(bytes) = codec::encode(&keys) else { return };
        match disk.replace(RECORD, bytes.into()).await {
            Ok(()) => *written = changes,
            Err(error) => debug!(%error, "cannot save the list of damaged keys"),
        }
    }

    pub(crate) fn is_damaged(&self, key: &Key) -> bool {
        self.damaged().get(key).is_some()
    }

    /// Returns the damaged keys that are due for repair, and schedules them again after `pause`.
    pub(crate) fn to_heal(&self, now: Duration, pause: Duration) -> Vec<Key> {
        let mut damaged = self.damaged();
        let due = damaged.take_due(now, usize::MAX);
        for key in due.iter() {
            damaged.set(key, now + pause);
        }
        due
    }

    /// How many copies are damaged now, and how many were since the start.
    pub(crate) fn counts(&self) -> (usize, u64) {
        (self.damaged().len(), self.found.load(Ordering::Relaxed))
    }

    /// Records that a claimed key is missing from the disk.
    pub(crate) fn note_vanished(&self, now: Duration) {
        let mut vanished = self.vanished.lock().expect("no panic under this lock");
        *vanished = Some((vanished.map_or(1, |(keys, _)| keys + 1), now));
    }

    /// Returns how many keys have vanished since the start, and when the last one was noticed.
    pub(crate) fn vanished(&self) -> Option<(u64, Duration)> {
        *self.vanished.lock().expect("no panic under this lock")
    }

    /// Schedules an early check of `key`.
    pub(crate) fn suspect(&self, now: Duration, key: &Key, why: Why) {
        if self.suspects().add(now, key, why) {
            self.wakes.notify_one();
        }
    }

    /// Waits for a key that needs an early check. Cancel safe.
    pub(crate) async fn next_suspect(&self, context: &Context) -> (Key, Why) {
        loop {
            let woken = self.wakes.notified();
            let next = self.suspects().next(context.uptime());
            if let Some(next) = next {
                return next;
            }
            woken.await;
        }
    }

    /// Repeats a check of `key` that an update got in the way of.
    pub(crate) fn check_later(&self, now: Duration, key: &Key) {
        self.suspects().retry(now, key);
    }

    /// Records that `key` is checked now.
    pub(crate) fn note_check(&self, now: Duration, key: &Key, why: Why) {
        self.suspects().note(now, key, why);
    }

    fn damaged(&self) -> MutexGuard<'_, ExpiryMap> {
        self.damaged.lock().expect("no panic under this lock")
    }

    fn suspects(&self) -> MutexGuard<'_, Suspects> {
        self.suspects.lock().expect("no panic under this lock")
    }
}
