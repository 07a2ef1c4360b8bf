//! Lets concurrent callers share one run of an operation, by key.
//!
//! ```text
//!   runs          |--- 1 ---|--- 2 ---|
//!   join_running       ^ gets 1           any recent result will do
//!   join_next          ^ gets 2           the result must reflect everything that happened before the call
//! ```
//!
//! Each caller brings its own future, and one of them is polled. No task is spawned, so the future may borrow. If that caller
//! is cancelled, another one starts its future instead. Results are not cached: a key takes memory only while it has callers.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard, Weak},
};

use tokio::sync::{OnceCell, Semaphore};

/// The runs in progress, and at most one queued run for each key.
pub(crate) struct SingleFlight<K, V> {
    slots: Mutex<BTreeMap<K, Slot<V>>>,
    concurrency: usize,
}

struct Slot<V> {
    callers: usize,
    permits: Arc<Semaphore>,
    running: Weak<OnceCell<V>>,
    queued: Weak<OnceCell<V>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Join {
    Running,
    Next,
}

impl<K, V> Default for SingleFlight<K, V> {
    fn default() -> Self {
        Self::with_concurrency(1)
    }
}

impl<K, V> fmt::Debug for SingleFlight<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SingleFlight").field("keys", &self.lock().len()).finish_non_exhaustive()
    }
}

impl<K, V> SingleFlight<K, V> {
    /// Allows this many overlapping runs for each key, which shortens the wait of [`join_next`](Self::join_next).
    pub(crate) fn with_concurrency(concurrency: usize) -> Self {
        Self { slots: Mutex::default(), concurrency }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<K, Slot<V>>> {
        self.slots.lock().expect("no panic under this lock")
    }
}

impl<K: Ord + Clone, V: Clone> SingleFlight<K, V> {
    /// Returns the result of the run in progress, or runs `work` if there is none. Cancel safe.
    pub(crate) async fn join_running(&self, key: &K, work: impl Future<Output = V>) -> V {
        self.join(key, Join::Running, |_| work).await
    }

    /// Returns the result of a run that starts after this call. Cancel safe.
    pub(crate) async fn join_next(&self, key: &K, work: impl Future<Output = V>) -> V {
        self.join(key, Join::Next, |_| work).await
    }

    /// As [`join_next`](Self::join_next), and tells `work` how many callers share the run.
    pub(crate) async fn join_next_counted<F: Future<Output = V>>(&self, key: &K, work: impl FnOnce(usize) -> F) -> V {
        self.join(key, Join::Next, work).await
    }

    /// Returns whether `key` has callers.
    pub(crate) fn is_running(&self, key: &K) -> bool {
        self.lock().contains_key(key)
    }

    /// Returns whether a key that `matches` has callers.
    pub(crate) fn is_any_running(&self, matches: impl Fn(&K) -> bool) -> bool {
        self.lock().keys().any(matches)
    }

    async fn join<F: Future<Output = V>>(&self, key: &K, join: Join, work: impl FnOnce(usize) -> F) -> V {
        let caller = self.enter(key, join);
        let run = || async {
            let _permit = caller.permits.acquire().await;
            caller.start();
            work(Arc::strong_count(&caller.run)).await
        };
        caller.run.get_or_init(run).await.clone()
    }

    fn enter<'a>(&'a self, key: &'a K, join: Join) -> Caller<'a, K, V> {
        let mut slots = self.lock();
        let slot = slots.entry(key.clone()).or_insert_with(|| Slot {
            callers: 0,
            permits: Arc::new(Semaphore::new(self.concurrency)),
            running: Weak::new(),
            queued: Weak::new(),
        });
        slot.callers += 1;
        let running = slot.running.upgrade().filter(|run| join == Join::Running && !run.initialized());
        let run = running.or_else(|| slot.queued.upgrade()).unwrap_or_else(|| {
            let run = Arc::new(OnceCell::new());
            slot.queued = Arc::downgrade(&run);
            run
        });
        Caller { flights: self, key, run, permits: slot.permits.clone() }
    }
}

/// Keeps the slot of a key alive.
struct Caller<'a, K: Ord, V> {
    flights: &'a SingleFlight<K, V>,
    key: &'a K,
    run: Arc<OnceCell<V>>,
    permits: Arc<Semaphore>,
}

impl<K: Ord, V> Caller<'_, K, V> {
    /// Closes the run to further callers of `join_next`.
    fn start(&self) {
        let mut slots = self.flights.lock();
        let slot = slots.get_mut(self.key).expect("a slot outlives its callers");
        slot.running = Arc::downgrade(&self.run);
        if slot.queued.ptr_eq(&slot.running) {
            slot.queued = Weak::new();
        }
    }
}

impl<K: Ord, V> Drop for Caller<'_, K, V> {
    fn drop(&mut self) {
        let mut slots = self.flights.lock();
        let slot = slots.get_mut(self.key).expect("a slot outlives its callers");
        slot.callers -= 1;
        if slot.callers == 0 {
            slots.remove(self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures::future::join_all;
    use tokio::time::{sleep, timeout};

    use super::*;

    const RUN: Duration = Duration::from_secs(1);

    async fn slowly(value: u8) -> u8 {
        sleep(RUN).await;
        value
    }

    #[tokio::test(start_paused = true)]
    async fn callers_share_the_running_flight_of_their_own_key_and_nothing_is_cached() {
        let flights = SingleFlight::default();
        let calls = ["a", "b", "a", "b"].iter().zip(0..).map(|(key, value)| flights.join_running(key, slowly(value)));
        assert_eq!(join_all(calls).await, [0, 1, 0, 1]);
        assert!(!flights.is_running(&"a"));
        assert_eq!(flights.join_running(&"a", slowly(9)).await, 9);
    }

    #[tokio::test(start_paused = true)]
    async fn callers_that_arrive_during_a_run_share_the_next_one() {
        let flights = SingleFlight::default();
        assert_eq!(join_all((0..4).map(|value| flights.join_next(&(), slowly(value)))).await, [0, 1, 1, 1]);
        let counted = (0..4).map(|_| flights.join_next_counted(&(), |callers| slowly(callers as u8)));
        assert_eq!(join_all(counted).await, [1, 3, 3, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn another_caller_takes_over_a_cancelled_run() {
        let flights = SingleFlight::default();
        let calls = [RUN / 2, RUN * 9, RUN * 9].into_iter().zip(0..);
        let results =
            join_all(calls.map(|(limit, value)| timeout(limit, flights.join_running(&(), slowly(value))))).await;
        assert_eq!(results.into_iter().map(Result::ok).collect::<Vec<_>>(), [None, Some(1), Some(1)]);
        assert!(!flights.is_running(&()));
    }
}
