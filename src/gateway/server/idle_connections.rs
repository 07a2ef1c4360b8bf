//! Evicts the longest-idle connection at the connection limit, so that idle clients cannot lock others out. A
//! connection with a running request is never evicted.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

/// The minimum idle time before eviction, which lets a request in transit arrive. With 12 slots, 180 idle clients delay
/// a new one by 7 s.
const IDLE_MIN: Duration = Duration::from_millis(500);
/// The time between eviction attempts.
const EVICTION_INTERVAL: Duration = Duration::from_millis(20);

/// Acquires a connection slot, evicting an idle connection if necessary.
pub(crate) async fn slot(slots: &Arc<Semaphore>, idle: &IdleConnections) -> OwnedSemaphorePermit {
    loop {
        if let Ok(slot) = slots.clone().try_acquire_owned() {
            return slot;
        }
        idle.evict_oldest();
        if let Ok(slot) = tokio::time::timeout(EVICTION_INTERVAL, slots.clone().acquire_owned()).await {
            return slot.expect("never closed");
        }
    }
}

/// The idle connections, longest-idle first.
#[derive(Debug, Clone, Default)]
pub(crate) struct IdleConnections(Arc<Mutex<IdleQueue>>);

#[derive(Debug, Default)]
struct IdleQueue {
    entries: u64,
    by_age: BTreeMap<u64, (Instant, CancellationToken)>,
}

impl IdleConnections {
    /// Evicts the longest-idle connection, if it has been idle long enough.
    fn evict_oldest(&self) {
        let mut connections = self.lock();
        if let Some(first) = connections.by_age.first_entry()
            && first.get().0.elapsed() >= IDLE_MIN
        {
            first.remove().1.cancel();
        }
    }

    fn enter(&self, connection: &CancellationToken) -> u64 {
        let mut connections = self.lock();
        connections.entries += 1;
        let position = connections.entries;
        connections.by_age.insert(position, (Instant::now(), connection.clone()));
        position
    }

    fn leave(&self, position: u64) {
        self.lock().by_age.remove(&position);
    }

    fn lock(&self) -> MutexGuard<'_, IdleQueue> {
        self.0.lock().expect("nothing panics while it holds this lock")
    }
}

/// Counts a connection's requests, and registers it as idle while it has none.
pub(crate) struct Activity {
    idle: IdleConnections,
    /// Cancelled when the connection is evicted.
    pub(crate) evicted: CancellationToken,
    /// Cancelled when the client reads none of its responses.
    pub(crate) stalled: CancellationToken,
    state: Mutex<RequestCounts>,
}

#[derive(Debug, Default)]
struct RequestCounts {
    requests: usize,
    /// Requests whose response the client does not read.
    stalled: usize,
    position: Option<u64>,
}

impl Activity {
    pub(crate) fn new(idle: IdleConnections) -> Arc<Self> {
        let (evicted, stalled, state) = (CancellationToken::new(), CancellationToken::new(), Mutex::default());
        let activity = Arc::new(Self { idle, evicted, stalled, state });
        activity.count(|requests| requests);
        activity
    }

    /// Records a request as in progress, until the returned value is dropped.
    pub(crate) fn begin_request(self: &Arc<Self>) -> ActiveRequest {
        self.count(|requests| requests + 1);
        ActiveRequest { activity: self.clone(), stalled: AtomicBool::new(false) }
    }

    fn count(&self, change: impl FnOnce(usize) -> usize) {
        let mut counts = self.lock();
        counts.requests = change(counts.requests);
        if let Some(position) = counts.position.take() {
            self.idle.leave(position);
        }
        counts.position = (counts.requests == 0).then(|| self.idle.enter(&self.evicted));
    }
}

impl Activity {
    fn lock(&self) -> MutexGuard<'_, RequestCounts> {
        self.state.lock().expect("nothing panics while it holds this lock")
    }
}

impl Drop for Activity {
    fn drop(&mut self) {
        if let Some(position) = self.state.get_mut().ok().and_then(|counts| counts.position.take()) {
            self.idle.leave(position);
        }
    }
}

/// Marks a request as active until its response body ends.
pub(crate) struct ActiveRequest {
    activity: Arc<Activity>,
    stalled: AtomicBool,
}

impl ActiveRequest {
    /// Marks the response as stalled. The connection closes once all its responses are.
    pub(crate) fn stalled(&self) {
        if !self.stalled.swap(true, Ordering::Relaxed) {
            let mut counts = self.activity.lock();
            counts.stalled += 1;
            if counts.stalled == counts.requests {
                self.activity.stalled.cancel();
            }
        }
    }
}

impl Drop for ActiveRequest {
    fn drop(&mut self) {
        self.activity.lock().stalled -= usize::from(self.stalled.load(Ordering::Relaxed));
        self.activity.count(|requests| requests - 1);
    }
}
