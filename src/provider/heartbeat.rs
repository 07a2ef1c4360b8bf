//! The progress of one attempt of a request. Only an attempt without progress is hedged.

use std::{
    sync::{Arc, Mutex, MutexGuard, Weak},
    time::Duration,
};

use tokio::{sync::Notify, time::Instant};

/// A request extension, through which a provider reports that it is working on the response. Clones share their state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Heartbeat(Arc<Shared>);

/// A heartbeat that ends with its request.
#[derive(Debug, Clone)]
pub(crate) struct WeakHeartbeat(Weak<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    beaten: Notify,
}

#[derive(Debug, Default)]
struct State {
    last: Option<Instant>,
    followers: Vec<WeakHeartbeat>,
}

impl Heartbeat {
    /// How often progress is reported.
    pub(crate) const INTERVAL: Duration = Duration::from_millis(100);
    /// How long a report counts. CPU time is measured in ticks, which a process on a busy machine does not get in each interval.
    const LIFETIME: Duration = Duration::from_millis(600);

    /// Reports progress.
    pub(crate) fn beat(&self) {
        self.record();
        let followers = self.state().followers.clone();
        for follower in followers.iter().filter_map(WeakHeartbeat::upgrade) {
            follower.record();
        }
    }

    pub(crate) fn is_beating(&self) -> bool {
        self.state().last.is_some_and(|last| last.elapsed() < Self::LIFETIME)
    }

    /// Waits for a report that this has not returned for yet. Cancel safe.
    pub(crate) async fn next(&self) {
        self.0.beaten.notified().await;
    }

    /// Makes the progress of `leader` count for this request, which shares its response.
    #[cfg(feature = "git")]
    pub(crate) fn follow(&self, leader: &Self) {
        leader.state().followers.push(self.downgrade());
        if leader.is_beating() {
            self.record();
        }
    }

    #[cfg(feature = "git")]
    pub(crate) fn downgrade(&self) -> WeakHeartbeat {
        WeakHeartbeat(Arc::downgrade(&self.0))
    }

    fn record(&self) {
        self.state().last = Some(Instant::now());
        self.0.beaten.notify_one();
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().expect("no panic under this lock")
    }
}

impl WeakHeartbeat {
    pub(crate) fn upgrade(&self) -> Option<Heartbeat> {
        self.0.upgrade().map(Heartbeat)
    }
}
