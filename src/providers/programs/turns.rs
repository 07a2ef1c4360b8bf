//! Turns for running a program, which a limited number of requests have at once, shared among clients.
//!
//! ```text
//!   free turn --> the client with the fewest turns --> its key with the fewest --> the oldest request
//! ```
//!
//! What must hold: while requests wait, no client has all turns. A client that is refused gets an estimate of when to
//! try again, from the duration of past turns and the number of its requests that wait.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use http::HeaderValue;
use tokio::{sync::oneshot, time::Instant};

use crate::provider::ServeError;

/// How long a request waits for its turn before it is refused: shorter than callers wait for a
/// holder, so that they can ask another one.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The shortest and the longest time after which a client may try again.
const WAIT_MIN: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(120);
/// The weight of past turns against the one that has just ended, in the average duration of a turn.
const MEMORY: u32 = 7;
/// The part of all turns that one client leaves to others.
const OTHERS_SHARE: usize = 4;

/// Who wants a program to run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Asker {
    /// `None` for nodes that copy, and for the app itself.
    pub(crate) client: Option<HeaderValue>,
    /// Where the data is that the program is to read.
    pub(crate) slot: PathBuf,
}

/// A limited number of turns at a time. Clones share them.
#[derive(Debug, Clone)]
pub(crate) struct Turns(Arc<Mutex<Book>>);

#[derive(Debug, Default)]
struct Book {
    at_once: usize,
    /// The current turns, and when each began.
    taken: BTreeMap<u64, (Asker, Instant)>,
    /// Requests that wait, in the order of their arrival, and whom to tell that a turn is theirs.
    waiting: BTreeMap<u64, (Asker, oneshot::Sender<Priority>)>,
    next: u64,
    /// The average duration of recent turns.
    usual: Option<Duration>,
}

/// How a run of git shares the processors with others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Priority {
    /// Its client has others, so it gives way to those of other clients.
    Low,
    /// It is the only one of its client.
    Normal,
}

/// A turn, or the wait for one, until it is dropped.
#[derive(Debug)]
pub(crate) struct Turn {
    turns: Turns,
    number: u64,
}

impl Turns {
    pub(crate) fn new(at_once: usize) -> Self {
        Self(Arc::new(Mutex::new(Book { at_once: at_once.max(1), ..Book::default() })))
    }

    /// Waits for a turn, for a limited time. Cancel safe.
    ///
    /// # Errors
    /// No turn is free in time, or would be, in which case the error comes at once. It has an estimate of when one will be.
    pub(crate) async fn take(&self, asker: Asker) -> Result<(Turn, Priority), ServeError> {
        let (turn, given) = self.enter(&asker)?;
        if let Ok(Ok(priority)) = tokio::time::timeout(TIMEOUT, given).await {
            return Ok((turn, priority));
        }
        drop(turn);
        Err(overloaded(self.book().estimate(&asker)))
    }

    /// The priority of a run for this client, if it began now.
    pub(crate) fn priority_of(&self, client: Option<&HeaderValue>) -> Priority {
        let book = self.book();
        let waiting = book.waiting.values().map(|(asker, _)| asker);
        let mut all = book.taken.values().map(|(asker, _)| asker).chain(waiting);
        let has_others = client.is_some() && all.any(|asker| asker.client.as_ref() == client);
        if has_others { Priority::Low } else { Priority::Normal }
    }

    fn enter(&self, asker: &Asker) -> Result<(Turn, oneshot::Receiver<Priority>), ServeError> {
        let mut book = self.book();
        if book.is_hopeless(asker) {
            return Err(overloaded(book.estimate(asker)));
        }
        let (give, given) = oneshot::channel();
        book.next += 1;
        let number = book.next;
        book.waiting.insert(number, (asker.clone(), give));
        book.share_out();
        Ok((Turn { turns: self.clone(), number }, given))
    }

    fn book(&self) -> MutexGuard<'_, Book> {
        self.0.lock().expect("no panic under this lock")
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        let mut book = self.turns.book();
        book.waiting.remove(&self.number);
        if let Some((_, began)) = book.taken.remove(&self.number) {
            book.usual = Some(averaged(book.usual, began.elapsed()));
        }
        book.share_out();
    }
}

impl Book {
    /// Gives the free turns to requests that wait.
    fn share_out(&mut self) {
        while self.taken.len() < self.at_once {
            let taken = self.taken.values().map(|(asker, _)| asker);
            let waiting = self.waiting.iter().map(|(number, (asker, _))| (*number, asker));
            let Some((number, priority)) = next(self.at_once, taken, waiting) else { return };
            let Some((asker, give)) = self.waiting.remove(&number) else { return };
            // A request that has gone meanwhile gives its turn back as it is dropped.
            let _ = give.send(priority);
            self.taken.insert(number, (asker, Instant::now()));
        }
    }

    /// Whether earlier requests of the same client alone take longer than this one would wait.
    fn is_hopeless(&self, asker: &Asker) -> bool {
        let (ahead, share) = self.prospects(asker);
        asker.client.is_some() && ahead > 0 && self.usual.is_some_and(|usual| estimate(usual, ahead, share) > TIMEOUT)
    }

    /// How long a request that arrives now would wait.
    fn estimate(&self, asker: &Asker) -> Duration {
        let oldest = self.taken.values().next().map(|(_, began)| began.elapsed());
        let (ahead, share) = self.prospects(asker);
        estimate(self.usual.max(oldest).unwrap_or_default(), ahead, share)
    }

    /// How many requests of the same client wait, and how many turns are its fair share.
    fn prospects(&self, asker: &Asker) -> (usize, usize) {
        let ahead = self.waiting.values().filter(|(other, _)| other.client == asker.client).count();
        let mut others: Vec<_> = self.taken.values().map(|(other, _)| &other.client).collect();
        others.retain(|other| **other != asker.client);
        others.sort_unstable();
        others.dedup();
        (ahead, (self.at_once / (others.len() + 1)).clamp(1, most_of_one(self.at_once)))
    }
}

/// The most turns of one client.
fn most_of_one(at_once: usize) -> usize {
    (at_once - at_once.div_ceil(OTHERS_SHARE)).max(1)
}

/// Which of the requests that wait gets a free turn, and its priority, if one may have it. The numbers are in the order of
/// arrival.
fn next<'a>(
    at_once: usize,
    taken: impl IntoIterator<Item = &'a Asker>,
    waiting: impl IntoIterator<Item = (u64, &'a Asker)>,
) -> Option<(u64, Priority)> {
    let (mut of_clients, mut of_mirrors) = (BTreeMap::<_, usize>::new(), BTreeMap::<_, usize>::new());
    for asker in taken {
        *of_clients.entry(&asker.client).or_default() += 1;
        *of_mirrors.entry((&asker.client, &asker.slot)).or_default() += 1;
    }
    let ranked = waiting.into_iter().filter_map(|(number, asker)| {
        let own = of_clients.get(&asker.client).copied().unwrap_or_default();
        let of_mirror = of_mirrors.get(&(&asker.client, &asker.slot)).copied().unwrap_or_default();
        let may = asker.client.is_none() || own < most_of_one(at_once);
        let priority = if own > 0 && asker.client.is_some() { Priority::Low } else { Priority::Normal };
        may.then_some(((own, of_mirror, number), priority))
    });
    ranked.min_by_key(|(rank, _)| *rank).map(|((.., number), priority)| (number, priority))
}

fn averaged(usual: Option<Duration>, took: Duration) -> Duration {
    usual.map_or(took, |usual| (usual * MEMORY + took) / (MEMORY + 1))
}

/// `ahead` requests come before the next one, `at_once` of them run at a time, and each takes as long as `turn`.
fn estimate(turn: Duration, ahead: usize, at_once: usize) -> Duration {
    let rounds = (ahead + 1) as f64 / at_once as f64;
    turn.mul_f64(rounds).clamp(WAIT_MIN, WAIT_MAX)
}

fn overloaded(retry_after: Duration) -> ServeError {
    ServeError::Overloaded {
        reason: format!("too many programs run for other requests: no turn within {TIMEOUT:?}"),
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

    fn asker(client: &'static str, slot: &str) -> Asker {
        Asker { client: Some(HeaderValue::from_static(client)), slot: slot.into() }
    }

    #[test]
    fn the_estimate_follows_how_long_turns_take_and_how_many_wait() {
        assert_eq!(estimate(seconds(8), 3, 4), seconds(8));
        assert_eq!(estimate(seconds(8), 7, 4), seconds(16));
        assert_eq!(estimate(seconds(0), 0, 4), WAIT_MIN);
        assert_eq!(estimate(seconds(500), 900, 4), WAIT_MAX);
        assert_eq!(averaged(Some(seconds(8)), seconds(16)), seconds(9));
    }

    #[test]
    fn a_free_turn_goes_to_the_client_and_then_to_the_mirror_with_the_fewest() {
        let taken = [asker("a", "1"), asker("a", "1"), asker("b", "1")];
        let next = |waiting: &[Asker]| next(9, &taken, (0..).zip(waiting)).unwrap();
        assert_eq!(next(&[asker("a", "2"), asker("b", "1"), asker("c", "1")]), (2, Priority::Normal));
        assert_eq!(next(&[asker("a", "2"), asker("b", "1"), asker("b", "1")]), (1, Priority::Low));
        assert_eq!(next(&[asker("a", "1"), asker("a", "2")]), (1, Priority::Low));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_is_refused_gets_an_estimate_of_when_a_turn_is_free() {
        let turns = Turns::new(1);
        let held = turns.take(asker("a", "1")).await.unwrap();
        tokio::time::advance(seconds(20)).await;
        let refused = turns.take(asker("b", "1")).await;
        let Err(ServeError::Overloaded { retry_after, .. }) = refused else { panic!("there is no turn") };
        assert!((seconds(30)..seconds(31)).contains(&retry_after), "{retry_after:?}");
        drop(held);
        drop(turns.take(asker("b", "1")).await.unwrap());
        assert!(turns.book().taken.is_empty() && turns.book().waiting.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_with_many_requests_is_refused_at_once_and_another_one_gets_its_turn() {
        let turns = Turns::new(4);
        for _ in 0..3 {
            let held = turns.take(asker("a", "1")).await.unwrap();
            tokio::time::advance(seconds(8)).await;
            drop(held);
        }
        let held: Vec<_> = futures::future::join_all((0..3).map(|_| turns.take(asker("a", "1")))).await;
        assert!(held.iter().all(Result::is_ok));
        let waiting: Vec<_> = std::iter::from_fn(|| turns.enter(&asker("a", "1")).ok()).collect();
        assert_eq!(waiting.len(), 3, "more of them would wait for longer than ten seconds");
        let before = Instant::now();
        assert!(turns.take(asker("a", "1")).await.is_err());
        assert_eq!(turns.take(asker("b", "1")).await.unwrap().1, Priority::Normal);
        assert_eq!(before.elapsed(), Duration::ZERO);
    }

    proptest! {
        /// Whatever clients ask for, and in which order turns end: see the module.
        #[test]
        fn turns_are_shared_fairly(
            at_once in 2..12usize, script in proptest::collection::vec((0..4usize, any::<bool>()), 0..200),
        ) {
            const CLIENTS: [&str; 4] = ["a", "b", "c", "d"];
            let turns = Turns::new(at_once);
            let mut all = Vec::new();
            for (choice, comes) in script {
                if comes {
                    all.push(turns.enter(&asker(CLIENTS[choice], "1")).unwrap());
                } else if !all.is_empty() {
                    all.remove(choice * 7 % all.len());
                }
                let book = turns.book();
                let count = |client| book.taken.values().filter(|(taken, _)| *taken == asker(client, "1")).count();
                prop_assert!(book.taken.len() <= at_once);
                prop_assert!(CLIENTS.iter().all(|client| count(client) <= most_of_one(at_once)));
                let is_idle = book.taken.len() < at_once;
                let starved = book.waiting.values().any(|(waits, _)| {
                    is_idle && CLIENTS.iter().any(|client| *waits == asker(client, "1") && count(client) < most_of_one(at_once))
                });
                prop_assert!(!starved, "a turn is free for a request that waits");
            }
            drop(all);
            prop_assert!(turns.book().taken.is_empty() && turns.book().waiting.is_empty());
        }
    }
}
