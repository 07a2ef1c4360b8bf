//! Slots for connections, and which connection gives up its slot when all are taken: the one that
//! has been idle for the longest time. A few hundred idle clients must not keep other clients or
//! the operator from the node. Connections with a request in progress keep their slots.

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

/// How long a connection has to be idle before it gives up its slot: a request in flight should
/// arrive. With a dozen slots, 180 idle clients delay a new one by seven seconds.
const IDLE_MIN: Duration = Duration::from_millis(500);
/// Pause between two searches for a connection that may give up its slot.
const EVICTION_INTERVAL: Duration = Duration::from_millis(20);

/// A slot for a new connection, if need be that of an idle one.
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

/// The idle connections, by the time at which they became idle.
#[derive(Debug, Clone, Default)]
pub(crate) struct IdleConnections(Arc<Mutex<IdleQueue>>);

#[derive(Debug, Default)]
struct IdleQueue {
    entries: u64,
    by_age: BTreeMap<u64, (Instant, CancellationToken)>,
}

impl IdleConnections {
    /// Ends the connection that has been idle for the longest time, if that is long enough.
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

/// The requests on one connection; it is among the quiet ones while there are none.
pub(crate) struct Activity {
    idle: IdleConnections,
    /// Cancelled when the connection has to end.
    pub(crate) evicted: CancellationToken,
    /// Cancelled when the client reads none of its responses.
    pub(crate) stalled: CancellationToken,
    state: Mutex<RequestCounts>,
}

#[derive(Debug, Default)]
struct RequestCounts {
    requests: usize,
    /// The number of these whose client does not read.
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

/// A request, from its head to the end of the body of its answer.
pub(crate) struct ActiveRequest {
    activity: Arc<Activity>,
    stalled: AtomicBool,
}

impl ActiveRequest {
    /// Records that the client does not read the answer. If that is true of all answers on the
    /// connection, it ends.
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
