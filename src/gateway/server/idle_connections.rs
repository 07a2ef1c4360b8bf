//! Evicts the longest-idle connection at the connection limit, so that idle clients cannot lock others out. A
//! connection with a running request is never evicted.

use std::{
    sync::{
        Arc, Mutex, MutexGuard, Weak,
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

/// The connections of a listener. Requests do not touch it: only an eviction looks for idle ones.
#[derive(Clone, Default)]
pub(crate) struct IdleConnections(Arc<Mutex<Vec<Weak<Activity>>>>);

impl IdleConnections {
    /// Evicts the longest-idle connection, if it has been idle long enough.
    fn evict_oldest(&self) {
        let all = self.0.lock().expect("nothing panics while it holds this lock");
        let open = all.iter().filter_map(Weak::upgrade).filter(|connection| !connection.evicted.is_cancelled());
        let idle = open.filter_map(|connection| {
            let since = connection.lock().idle_since;
            since.zip(Some(connection))
        });
        if let Some((since, connection)) = idle.min_by_key(|(since, _)| *since)
            && since.elapsed() >= IDLE_MIN
        {
            connection.evicted.cancel();
        }
    }

    fn add(&self, connection: &Arc<Activity>) {
        let all = &mut *self.0.lock().expect("nothing panics while it holds this lock");
        if all.len() == all.capacity() {
            all.retain(|connection| connection.strong_count() > 0);
            all.reserve(all.len());
        }
        all.push(Arc::downgrade(connection));
    }
}

/// Counts a connection's requests. It is idle while it has none.
pub(crate) struct Activity {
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
    idle_since: Option<Instant>,
}

impl Activity {
    pub(crate) fn new(idle: IdleConnections) -> Arc<Self> {
        let evicted = CancellationToken::new();
        let stalled = CancellationToken::new();
        let state = Mutex::default();
        let activity = Arc::new(Self { evicted, stalled, state });
        idle.add(&activity);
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
        counts.idle_since = (counts.requests == 0).then(Instant::now);
    }

    fn lock(&self) -> MutexGuard<'_, RequestCounts> {
        self.state.lock().expect("nothing panics while it holds this lock")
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
