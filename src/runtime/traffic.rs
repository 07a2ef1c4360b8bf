//! The use of keys by clients of this node: when each was last used, and which keys are hot.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use super::{context::Context, usage::Usage};
use crate::{
    core::{
        balancer::{HotKeys, LastAccess, ReadHistory, ZoneCopies},
        registry::KeyHasher,
    },
    key::Key,
    util::sharded::Sharded,
};

/// Statistics of the requests that this node has answered.
pub(crate) struct Traffic {
    context: Arc<Context>,
    /// When keys were last used.
    pub(crate) last_access: LastAccess,
    /// Keys with reads that `reads` lacks. Only the first such read of a key takes a lock.
    read_keys: Sharded<Vec<Key>>,
    reads: Mutex<ReadHistory>,
    /// Which keys are used so often that more nodes should keep them.
    heat: Mutex<HotKeys>,
    zone_copies: Mutex<ZoneCopies>,
    unreported_reads: Mutex<BTreeMap<Key, u8>>,
    /// All requests, and when they were last measured with how many there were then.
    uses: AtomicU64,
    measured: Mutex<(Duration, u64)>,
    /// Bytes that other nodes have copied from here.
    pub(crate) copied: AtomicU64,
    pub(crate) usage: Usage,
}

impl Traffic {
    pub(crate) fn new(context: Arc<Context>) -> Self {
        let last_access = LastAccess::new(KeyHasher::seeded(context.world.seed()));
        let heat = HotKeys::new(&context.config, context.limits.hot_keys);
        Self {
            last_access,
            read_keys: Sharded::default(),
            reads: Mutex::default(),
            heat: Mutex::new(heat),
            zone_copies: Mutex::new(ZoneCopies::new(context.config.zone_copy_ttl)),
            unreported_reads: Mutex::default(),
            uses: AtomicU64::new(0),
            measured: Mutex::default(),
            copied: AtomicU64::new(0),
            usage: Usage::new(&context),
            context,
        }
    }

    /// Records that a client requested `key` here.
    pub(crate) fn note_use(&self, key: &Key) {
        self.uses.fetch_add(1, Ordering::Relaxed);
        let now = self.context.uptime();
        let rate = self.context.config.hot_rate;
        let hits = self.last_access.touch(key, now);
        if self.last_access.add_read(key) {
            self.read_keys.of(key).push(key.clone());
        }
        if HotKeys::is_notable(rate, hits) {
            self.heat().note(now, key, hits);
        }
    }

    /// Moves the latest reads into the history.
    pub(crate) fn count_reads(&self) {
        let keys: Vec<_> = self.read_keys.each().flat_map(|mut keys| std::mem::take(&mut *keys)).collect();
        let now = self.context.uptime();
        let mut history = self.reads();
        for key in keys {
            history.count_reads(now, &key, self.last_access.take_reads(&key));
        }
    }

    /// Locks the history that decides the eviction order.
    pub(crate) fn reads(&self) -> MutexGuard<'_, ReadHistory> {
        self.reads.lock().expect("no panic under this lock")
    }

    /// Returns when `key` was last used, rounded down to a second.
    pub(crate) fn last_use(&self, key: &Key) -> Option<Duration> {
        self.last_access.last(key).map(|second| Duration::from_secs(second.into()))
    }

    /// Locks the state of the copies that this node keeps for its zone.
    pub(crate) fn zone_copies(&self) -> MutexGuard<'_, ZoneCopies> {
        self.zone_copies.lock().expect("no panic under this lock")
    }

    /// Locks the counts of reads from other zones that await their report.
    pub(crate) fn unreported_reads(&self) -> MutexGuard<'_, BTreeMap<Key, u8>> {
        self.unreported_reads.lock().expect("no panic under this lock")
    }

    /// How many requests a minute there were since this was last called.
    pub(crate) fn measure(&self) -> u64 {
        let now = self.context.uptime();
        let uses = self.uses.load(Ordering::Relaxed);
        let mut measured = self.measured.lock().expect("no panic under this lock");
        let (since, before) = std::mem::replace(&mut *measured, (now, uses));
        let seconds = (now - since).as_secs().max(1);
        (uses - before) * 60 / seconds
    }

    /// Recomputes the hot keys, and returns whether they have changed.
    pub(crate) fn judge_heat(&self) -> bool {
        self.heat().step(self.context.uptime())
    }

    /// The extra replicas of hot keys, as far as this node can tell.
    pub(crate) fn extra_replicas(&self) -> BTreeMap<Key, u8> {
        self.heat().extra_replicas()
    }

    fn heat(&self) -> MutexGuard<'_, HotKeys> {
        self.heat.lock().expect("no panic under this lock")
    }
}
