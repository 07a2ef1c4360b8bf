//! Measures the calls to one actor type, and what each of its actors is doing.
//!
//! A call costs a few reads of the clock, a few atomic operations and one short lock. Nothing is sorted or searched for it: a report
//! walks over the actors instead.

use std::{
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use crate::{
    core::app::{
        report::ActorReport,
        statistics::{ActorLoad, ActorStatistics},
    },
    key::{Key, NodeName},
    runtime::Shared,
};

/// The error of a call that is dropped before its reply.
const ABANDONED: &str = "it got no reply: its caller has stopped waiting, or too many calls wait";

/// The counters of one actor type on one node.
pub(crate) struct Meter {
    shared: Arc<Shared>,
    statistics: Mutex<ActorStatistics>,
}

/// The queue and the handler of one actor.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    queued: AtomicU64,
    wait_ms: AtomicU64,
    /// One more than the uptime at which the running handler began, or 0.
    busy_since_ms: AtomicU64,
}

/// A running handler.
pub(crate) struct Busy<'a>(&'a Activity);

/// Some calls or messages in an actor's queue.
pub(crate) struct Queued {
    activity: Arc<Activity>,
    count: u64,
}

/// A call from its arrival at the host until its reply. If it is dropped before that, it counts as an error.
pub(crate) struct MeteredCall {
    meter: Arc<Meter>,
    key: Key,
    began: Duration,
    queued: Option<Queued>,
    has_ended: bool,
}

impl Meter {
    pub(crate) fn new(shared: Arc<Shared>) -> Arc<Self> {
        Arc::new(Self { shared, statistics: Mutex::default() })
    }

    pub(crate) fn begin_call(self: &Arc<Self>, key: Key) -> MeteredCall {
        MeteredCall { meter: self.clone(), key, began: self.now(), queued: None, has_ended: false }
    }

    /// Counts a message or a timer whose handler has run for `took`.
    pub(crate) fn record_message(&self, took: Duration) {
        self.statistics().record_call(self.now(), took);
    }

    /// Counts the failure of such a message, which may be known only after its save.
    pub(crate) fn record_message_error(&self, key: &Key, error: &str) {
        self.statistics().errors.record(self.now(), 1, &key.unescape(), error);
    }

    /// Records the start of a key actor, with its error if it has failed.
    pub(crate) fn record_start(&self, key: &Key, error: Option<&str>) {
        match error {
            Some(error) => self.statistics().starts.record(self.now(), 1, &key.unescape(), error),
            None => self.statistics().starts.succeeded(),
        }
    }

    pub(crate) fn record_loss(&self, key: &Key, reason: &str) {
        self.shared.context.services.actor_state_losses.fetch_add(1, Relaxed);
        self.statistics().losses.record(self.now(), 1, &key.unescape(), reason);
    }

    pub(crate) fn record_dead_host(&self, node: &NodeName) {
        self.shared.context.services.actor_state_losses.fetch_add(1, Relaxed);
        self.statistics().record_dead_host(self.now(), node.clone());
    }

    /// Returns a report that has the counters, and no actors yet.
    pub(crate) fn report(&self, name: &str, version: u16) -> ActorReport {
        self.statistics().report(self.now(), name, version)
    }

    fn record(&self, now: Duration, key: &Key, latency: Duration, error: Option<&str>) {
        let mut statistics = self.statistics();
        statistics.record_call(now, latency);
        if let Some(error) = error {
            statistics.errors.record(now, 1, &key.unescape(), error);
        }
    }

    fn now(&self) -> Duration {
        self.shared.context.uptime()
    }

    fn statistics(&self) -> MutexGuard<'_, ActorStatistics> {
        self.statistics.lock().expect("no panic under this lock")
    }
}

impl Activity {
    /// Marks a handler as running from the uptime `now`, until the result is dropped.
    pub(crate) fn begin_handler(&self, now: Duration) -> Busy<'_> {
        self.busy_since_ms.store(now.as_millis() as u64 + 1, Relaxed);
        Busy(self)
    }

    /// Returns whether a handler is running.
    pub(crate) fn is_busy(&self) -> bool {
        self.busy_since_ms.load(Relaxed) != 0
    }

    pub(crate) fn enqueue(self: &Arc<Self>, count: u64) -> Queued {
        self.queued.fetch_add(count, Relaxed);
        Queued { activity: self.clone(), count }
    }

    pub(crate) fn load(&self, now: Duration) -> ActorLoad {
        let since = self.busy_since_ms.load(Relaxed).checked_sub(1).map(Duration::from_millis);
        ActorLoad {
            queued: self.queued.load(Relaxed),
            wait: Duration::from_millis(self.wait_ms.load(Relaxed)),
            busy_for: since.map(|since| now.saturating_sub(since)),
        }
    }
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        self.0.busy_since_ms.store(0, Relaxed);
    }
}

impl Queued {
    /// Takes one of them out of the queue.
    pub(crate) fn pop(&mut self) {
        if self.count > 0 {
            self.count -= 1;
            self.activity.queued.fetch_sub(1, Relaxed);
        }
    }
}

impl Drop for Queued {
    fn drop(&mut self) {
        self.activity.queued.fetch_sub(self.count, Relaxed);
    }
}

impl MeteredCall {
    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.meter.shared
    }

    /// Counts the call in the queue of `activity`, until it is [dequeued](Self::dequeue) or ends.
    pub(crate) fn enqueue(&mut self, activity: &Arc<Activity>) {
        self.queued = Some(activity.enqueue(1));
    }

    pub(crate) fn dequeue(&mut self) {
        self.dequeue_at(self.meter.now());
    }

    /// Counts the call, with its error if it has failed.
    pub(crate) fn end(mut self, error: Option<&str>) {
        self.record(error);
    }

    /// Ends an attempt that does not count, because its caller repeats it.
    pub(crate) fn skip(mut self) {
        self.has_ended = true;
    }

    fn record(&mut self, error: Option<&str>) {
        let now = self.meter.now();
        self.has_ended = true;
        self.dequeue_at(now);
        self.meter.record(now, &self.key, now.saturating_sub(self.began), error);
    }

    fn dequeue_at(&mut self, now: Duration) {
        if let Some(queued) = self.queued.take() {
            queued.activity.wait_ms.store(now.saturating_sub(self.began).as_millis() as u64, Relaxed);
        }
    }
}

impl Drop for MeteredCall {
    fn drop(&mut self) {
        if !self.has_ended {
            self.record(Some(ABANDONED));
        }
    }
}
