//! Limits concurrent programs, and shares the permits fairly among clients.
//!
//! ```text
//!   free permit --> the client with the fewest permits --> its key with the fewest --> the oldest request
//! ```
//!
//! Invariant: while requests wait, no client holds all permits. A rejected client gets a retry time, estimated from
//! recent run times and its own queue length.
//!
//! An idle program may stay alive as long as no request needs its permit. It delays no request, and lowers no client's priority.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use http::HeaderValue;
use tokio::{sync::oneshot, time::Instant};

use super::priority::Priority;
use crate::provider::ServeError;

/// The maximum time in the queue. It is shorter than the timeout for a holder, so that callers can fail over.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The bounds of `Retry-After`.
const RETRY_AFTER_MIN: Duration = Duration::from_secs(1);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(120);
/// The weight of the previous average against a new sample.
const AVERAGE_WEIGHT: u32 = 7;
/// One client must leave 1/N of the permits to others.
const OTHERS_SHARE: usize = 4;

/// The client and key that a permit is for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Requester {
    /// `None` for peers and the embedding application.
    pub(crate) client: Option<HeaderValue>,
    /// The data that the program reads.
    pub(crate) key_dir: PathBuf,
}

/// A semaphore with a fair queue. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct FairQueue(Arc<Mutex<QueueState>>);

#[derive(Debug, Default)]
struct QueueState {
    concurrency: usize,
    /// The granted permits, with their start times.
    taken: BTreeMap<u64, (Requester, Instant)>,
    /// Waiting requests, in order of arrival.
    waiting: BTreeMap<u64, (Requester, oneshot::Sender<Priority>)>,
    /// The idle programs, oldest first. Dropping a sender tells its program to end.
    idle: BTreeMap<u64, oneshot::Sender<()>>,
    next: u64,
    /// The moving average of how long a permit is held.
    average: Option<Duration>,
}

/// A permit or a place in the queue, released on drop.
#[derive(Debug)]
pub(crate) struct Permit {
    queue: FairQueue,
    number: u64,
}

impl FairQueue {
    pub(crate) fn new(concurrency: usize) -> Self {
        Self(Arc::new(Mutex::new(QueueState { concurrency: concurrency.max(1), ..QueueState::default() })))
    }

    /// Waits for a permit. Cancel safe.
    ///
    /// # Errors
    /// The wait timed out, or is predicted to. The error has a retry time.
    pub(crate) async fn take(&self, requester: Requester) -> Result<(Permit, Priority), ServeError> {
        let (permit, given) = self.enter(&requester)?;
        if let Ok(Ok(priority)) = tokio::time::timeout(TIMEOUT, given).await {
            return Ok((permit, priority));
        }
        drop(permit);
        Err(overloaded(self.state().estimate(&requester)))
    }

    /// Returns the priority that a new program for this client would get.
    pub(crate) fn priority_of(&self, client: Option<&HeaderValue>) -> Priority {
        let state = self.state();
        let waiting = state.waiting.values().map(|(requester, _)| requester);
        let all = state.taken.values().map(|(requester, _)| requester).chain(waiting);
        Priority::beside(all.filter(|requester| client.is_some() && requester.client.as_ref() == client).count())
    }

    fn enter(&self, requester: &Requester) -> Result<(Permit, oneshot::Receiver<Priority>), ServeError> {
        let mut state = self.state();
        if state.would_time_out(requester) {
            return Err(overloaded(state.estimate(requester)));
        }
        let (give, given) = oneshot::channel();
        state.next += 1;
        let number = state.next;
        state.waiting.insert(number, (requester.clone(), give));
        state.dispatch();
        Ok((Permit { queue: self.clone(), number }, given))
    }

    fn state(&self) -> MutexGuard<'_, QueueState> {
        self.0.lock().expect("no panic under this lock")
    }
}

#[cfg(feature = "git")]
impl Permit {
    /// Releases the permit of a program that stays alive, and waits until another program needs that permit. Cancel safe.
    pub(crate) async fn idle(self) {
        let (keep, revoked) = oneshot::channel();
        let queue = self.queue.clone();
        let place = Self { queue, number: self.number };
        drop(self);
        {
            let mut state = place.queue.state();
            state.idle.insert(place.number, keep);
            state.dispatch();
        }
        let _ = revoked.await;
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.queue.state();
        state.waiting.remove(&self.number);
        state.idle.remove(&self.number);
        if let Some((_, began)) = state.taken.remove(&self.number) {
            state.average = Some(averaged(state.average, began.elapsed()));
        }
        state.dispatch();
    }
}

impl QueueState {
    /// Grants free permits to waiting requests, and ends the idle programs that no longer fit.
    fn dispatch(&mut self) {
        while self.taken.len() < self.concurrency {
            let taken = self.taken.values().map(|(requester, _)| requester);
            let waiting = self.waiting.iter().map(|(number, (requester, _))| (*number, requester));
            let Some((number, priority)) = next(self.concurrency, taken, waiting) else { break };
            let Some((requester, give)) = self.waiting.remove(&number) else { break };
            // A cancelled request releases its permit when it is dropped.
            let _ = give.send(priority);
            self.taken.insert(number, (requester, Instant::now()));
        }
        while self.taken.len() + self.idle.len() > self.concurrency {
            self.idle.pop_first();
        }
    }

    /// Returns whether the client's own queued requests would already exceed the timeout.
    fn would_time_out(&self, requester: &Requester) -> bool {
        let (ahead, share) = self.backlog_and_share(requester);
        requester.client.is_some()
            && ahead > 0
            && self.average.is_some_and(|average| estimate(average, ahead, share) > TIMEOUT)
    }

    /// Estimates the wait of a new request.
    fn estimate(&self, requester: &Requester) -> Duration {
        let oldest = self.taken.values().next().map(|(_, began)| began.elapsed());
        let (ahead, share) = self.backlog_and_share(requester);
        estimate(self.average.max(oldest).unwrap_or_default(), ahead, share)
    }

    /// Returns the client's queue length and its fair share of permits.
    fn backlog_and_share(&self, requester: &Requester) -> (usize, usize) {
        let ahead = self.waiting.values().filter(|(other, _)| other.client == requester.client).count();
        let mut others: Vec<_> = self.taken.values().map(|(other, _)| &other.client).collect();
        others.retain(|other| **other != requester.client);
        others.sort_unstable();
        others.dedup();
        (ahead, (self.concurrency / (others.len() + 1)).clamp(1, client_limit(self.concurrency)))
    }
}

/// Returns the maximum number of permits for one client.
fn client_limit(concurrency: usize) -> usize {
    (concurrency - concurrency.div_ceil(OTHERS_SHARE)).max(1)
}

/// Selects the request that gets a free permit, and its priority. Requests are numbered in order of arrival.
fn next<'a>(
    concurrency: usize,
    taken: impl IntoIterator<Item = &'a Requester>,
    waiting: impl IntoIterator<Item = (u64, &'a Requester)>,
) -> Option<(u64, Priority)> {
    let mut of_clients = BTreeMap::<_, usize>::new();
    let mut of_mirrors = BTreeMap::<_, usize>::new();
    for requester in taken {
        *of_clients.entry(&requester.client).or_default() += 1;
        *of_mirrors.entry((&requester.client, &requester.key_dir)).or_default() += 1;
    }
    let ranked = waiting.into_iter().filter_map(|(number, requester)| {
        let own = of_clients.get(&requester.client).copied().unwrap_or_default();
        let of_mirror = of_mirrors.get(&(&requester.client, &requester.key_dir)).copied().unwrap_or_default();
        let may = requester.client.is_none() || own < client_limit(concurrency);
        let priority = if requester.client.is_some() { Priority::beside(own) } else { Priority::Normal };
        may.then_some(((own, of_mirror, number), priority))
    });
    ranked.min_by_key(|(rank, _)| *rank).map(|((.., number), priority)| (number, priority))
}

fn averaged(average: Option<Duration>, took: Duration) -> Duration {
    average.map_or(took, |average| (average * AVERAGE_WEIGHT + took) / (AVERAGE_WEIGHT + 1))
}

/// Estimates the wait behind `ahead` requests from their concurrency and duration.
fn estimate(permit: Duration, ahead: usize, concurrency: usize) -> Duration {
    let rounds = (ahead + 1) as f64 / concurrency as f64;
    permit.mul_f64(rounds).clamp(RETRY_AFTER_MIN, RETRY_AFTER_MAX)
}

fn overloaded(retry_after: Duration) -> ServeError {
    ServeError::Overloaded {
        reason: format!("too many programs are running: no permit within {TIMEOUT:?}"),
        retry_after,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn seconds(number: u64) -> Duration {
        Duration::from_secs(number)
    }

    fn requester(client: &'static str, key_dir: &str) -> Requester {
        Requester { client: Some(HeaderValue::from_static(client)), key_dir: key_dir.into() }
    }

    #[test]
    fn the_estimate_follows_how_long_turns_take_and_how_many_wait() {
        assert_eq!(estimate(seconds(8), 3, 4), seconds(8));
        assert_eq!(estimate(seconds(8), 7, 4), seconds(16));
        assert_eq!(estimate(seconds(0), 0, 4), RETRY_AFTER_MIN);
        assert_eq!(estimate(seconds(500), 900, 4), RETRY_AFTER_MAX);
        assert_eq!(averaged(Some(seconds(8)), seconds(16)), seconds(9));
    }

    #[test]
    fn a_free_turn_goes_to_the_client_and_then_to_the_mirror_with_the_fewest() {
        let taken = [requester("a", "1"), requester("a", "1"), requester("b", "1")];
        let next = |waiting: &[Requester]| next(9, &taken, (0..).zip(waiting)).unwrap();
        assert_eq!(next(&[requester("a", "2"), requester("b", "1"), requester("c", "1")]), (2, Priority::Normal));
        assert_eq!(next(&[requester("a", "2"), requester("b", "1"), requester("b", "1")]), (1, Priority::Low));
        assert_eq!(next(&[requester("a", "1"), requester("a", "2")]), (1, Priority::Low));
    }

    #[cfg(feature = "git")]
    #[tokio::test(start_paused = true)]
    async fn an_idle_program_delays_nobody_and_ends_when_its_place_is_needed() {
        let queue = FairQueue::new(2);
        let (permit, _) = queue.take(requester("a", "1")).await.unwrap();
        let mut idle = Box::pin(permit.idle());
        assert!(futures::poll!(&mut idle).is_pending());
        let (_first, priority) = queue.take(requester("a", "1")).await.unwrap();
        assert_eq!(priority, Priority::Normal);
        assert!(futures::poll!(&mut idle).is_pending());
        let _second = queue.take(requester("b", "1")).await.unwrap();
        assert!(futures::poll!(&mut idle).is_ready());
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_is_refused_gets_an_estimate_of_when_a_turn_is_free() {
        let queue = FairQueue::new(1);
        let held = queue.take(requester("a", "1")).await.unwrap();
        tokio::time::advance(seconds(20)).await;
        let refused = queue.take(requester("b", "1")).await;
        let Err(ServeError::Overloaded { retry_after, .. }) = refused else { panic!("no permit is free") };
        assert!((seconds(30)..seconds(31)).contains(&retry_after), "{retry_after:?}");
        drop(held);
        drop(queue.take(requester("b", "1")).await.unwrap());
        assert!(queue.state().taken.is_empty() && queue.state().waiting.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_with_many_requests_is_refused_at_once_and_another_one_gets_its_turn() {
        let queue = FairQueue::new(4);
        for _ in 0..3 {
            let held = queue.take(requester("a", "1")).await.unwrap();
            tokio::time::advance(seconds(8)).await;
            drop(held);
        }
        let held: Vec<_> = futures::future::join_all((0..3).map(|_| queue.take(requester("a", "1")))).await;
        assert!(held.iter().all(Result::is_ok));
        let waiting: Vec<_> = std::iter::from_fn(|| queue.enter(&requester("a", "1")).ok()).collect();
        assert_eq!(waiting.len(), 3, "more of them would wait for longer than ten seconds");
        let before = Instant::now();
        assert!(queue.take(requester("a", "1")).await.is_err());
        assert_eq!(queue.take(requester("b", "1")).await.unwrap().1, Priority::Normal);
        assert_eq!(before.elapsed(), Duration::ZERO);
    }

    proptest! {
        /// The invariants hold for any order of requests and releases.
        #[test]
        fn turns_are_shared_fairly(
            concurrency in 2..12usize, script in proptest::collection::vec((0..4usize, any::<bool>()), 0..200),
        ) {
            const CLIENTS: [&str; 4] = ["a", "b", "c", "d"];
            let queue = FairQueue::new(concurrency);
            let mut all = Vec::new();
            for (choice, comes) in script {
                if comes {
                    all.push(queue.enter(&requester(CLIENTS[choice], "1")).unwrap());
                } else if !all.is_empty() {
                    all.remove(choice * 7 % all.len());
                }
                let state = queue.state();
                let count = |client| state.taken.values().filter(|(taken, _)| *taken == requester(client, "1")).count();
                prop_assert!(state.taken.len() <= concurrency);
                prop_assert!(CLIENTS.iter().all(|client| count(client) <= client_limit(concurrency)));
                let is_idle = state.taken.len() < concurrency;
                let starved = state.waiting.values().any(|(waits, _)| {
                    is_idle && CLIENTS.iter().any(|client| *waits == requester(client, "1") && count(client) < client_limit(concurrency))
                });
                prop_assert!(!starved, "a permit is free for a request that waits");
            }
            drop(all);
            prop_assert!(queue.state().taken.is_empty() && queue.state().waiting.is_empty());
        }
    }
}
