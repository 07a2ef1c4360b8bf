//! The pure core of the updater pool: single flight and admission.
//!
//! Invariants: each key has at most one flight, and a running flight at most one successor; at most `bound` flights are
//! queued, apart from preempted ones; [`Flights::finish_flight`] returns every remaining waiter exactly once.
//!
//! A refresh that is requested while one runs is a flight of its own, which follows: the running
//! one may have read the origin before the change that the caller knows of. All callers that ask
//! meanwhile share the second flight.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

use super::{ensured::Ensured, origin_backoff::Source};
use crate::{key::Key, provider::UpdateReason};

/// The time limit for an update that keeps making progress. Without it, a trickling origin could hold an updater
/// forever.
pub(crate) const FETCH_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// Requests that may wait for one key. Further ones are refused as overload.
const WAITERS_PER_KEY_MAX: usize = 16_384;
/// How often a flight is queued again because its origin was overloaded.
const RETRIES_MAX: u8 = 3;

/// The work to do with a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Work {
    /// Hold it: fetch it unless it is here.
    Ensure { origin: OriginAccess },
    /// Bring it up to date from these nodes, or from the origin if there are none.
    Refresh { from: Vec<crate::key::NodeName> },
    /// Delete it; its claim is withdrawn already.
    Remove,
}

/// Whether the origin may be asked for a key that no peer has. Each variant includes the one
/// before.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OriginAccess {
    /// No: the key is only copied.
    PeersOnly,
    /// Yes, unless a backoff applies.
    Cached,
    /// Yes, regardless of any backoff: the caller may know that the key exists now.
    Bypass,
}

impl Work {
    /// Returns whether the work may ask the origin.
    pub(crate) fn may_ask_origin(&self) -> bool {
        match self {
            Self::Ensure { origin } => *origin != OriginAccess::PeersOnly,
            Self::Refresh { from } => from.is_empty(),
            Self::Remove => false,
        }
    }

    /// Returns the source that a failure of this work is attributed to.
    pub(crate) fn source(&self) -> Source {
        if self.may_ask_origin() { Source::Origin } else { Source::Peers }
    }

    /// Merges this work with `planned` work that has not started. The more demanding one wins.
    fn and(self, planned: Self) -> Self {
        match (planned, self) {
            (Self::Ensure { origin: a }, Self::Ensure { origin: b }) => Self::Ensure { origin: a.max(b) },
            // A copy that is here meanwhile, or comes from some peer, may be old.
            (afresh @ Self::Ensure { origin: OriginAccess::Bypass }, _)
            | (_, afresh @ Self::Ensure { origin: OriginAccess::Bypass }) => afresh,
            (Self::Ensure { .. }, wanted @ Self::Refresh { .. }) | (Self::Remove, wanted) => wanted,
            // The later caller names the more recently refreshed source.
            (Self::Refresh { from: planned }, Self::Refresh { from }) if !planned.is_empty() => Self::Refresh { from },
            (planned, _) => planned,
        }
    }
}

/// The result of a request for work.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// A job has to be queued.
    Start,
    /// A job exists, but has to be queued again at a higher priority.
    Reprioritize,
    /// A job exists.
    Joined,
    /// A backoff applies; this is the cached reply.
    Known(Ensured),
    /// The queue is full.
    Full,
}

#[derive(Debug)]
struct Flight<W> {
    work: Work,
    reason: UpdateReason,
    /// When it was requested.
    since: Duration,
    running: bool,
    retries: u8,
    waiters: Vec<W>,
    /// Whether it is wanted even if no request waits for it: by a pin, a repair, a refresh, an
    /// explicit update.
    kept: bool,
    /// A refresh that begins once this one has ended.
    next: Option<Box<Self>>,
}

/// A count of queued or running work.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Backlog {
    pub(crate) keys: usize,
    /// How long ago the oldest of it was requested.
    pub(crate) oldest: Duration,
}

/// Flights by key, with waiters of type `W`.
#[derive(Debug)]
pub(crate) struct Flights<W> {
    bound: usize,
    queued: usize,
    flights: BTreeMap<Key, Flight<W>>,
}

impl<W> Flights<W> {
    pub(crate) fn new(bound: usize) -> Self {
        Self { bound, queued: 0, flights: BTreeMap::new() }
    }

    /// Like [`Self::admit`], for work whose source is in backoff. The caller gets `reply` unless it can join a flight.
    /// Joining never makes a planned copy or removal contact the origin. A refresh joins only an equal one that has not
    /// started, because the success of another flight says nothing about the origin's current state.
    pub(crate) fn admit_in_backoff(
        &mut self,
        key: &Key,
        work: &Work,
        reply: Ensured,
        reason: UpdateReason,
        waiter: Option<W>,
    ) -> (Admission, Option<W>) {
        let is_refresh = matches!(work, Work::Refresh { .. });
        match self.flights.get_mut(key).filter(|flight| !is_refresh || flight.work == *work && !flight.running) {
            Some(flight) => flight.join(Work::Ensure { origin: OriginAccess::PeersOnly }, reason, waiter),
            None => (Admission::Known(reply), waiter),
        }
    }

    /// Requests `work`. A waiter that is not accepted is returned.
    pub(crate) fn admit(
        &mut self,
        now: Duration,
        key: &Key,
        work: Work,
        reason: UpdateReason,
        waiter: Option<W>,
    ) -> (Admission, Option<W>) {
        if let Some(flight) = self.flights.get_mut(key) {
            if !flight.has_missed(&work) {
                return flight.join(work, reason, waiter);
            }
            if let Some(next) = &mut flight.next {
                let (admission, waiter) = next.join(work, reason, waiter);
                let admission = if admission == Admission::Full { admission } else { Admission::Joined };
                return (admission, waiter);
            }
            if self.queued >= self.bound {
                return (Admission::Full, waiter);
            }
            self.queued += 1;
            flight.next = Some(Box::new(Flight::new(now, work, reason, waiter)));
            return (Admission::Joined, None);
        }
        if self.queued >= self.bound {
            return (Admission::Full, waiter);
        }
        self.queued += 1;
        self.flights.insert(key.clone(), Flight::new(now, work, reason, waiter));
        (Admission::Start, None)
    }

    /// Returns the work for `key`, if no worker has taken it yet.
    pub(crate) fn waiting(&self, key: &Key) -> Option<(&Work, UpdateReason)> {
        self.flights.get(key).filter(|flight| !flight.running).map(|flight| (&flight.work, flight.reason))
    }

    /// Returns the work for `key`, queued or running, and when it was requested.
    pub(crate) fn current(&self, key: &Key) -> Option<(&Work, UpdateReason, Duration)> {
        self.flights.get(key).map(|flight| (&flight.work, flight.reason, flight.since))
    }

    /// Returns the queued keys with a matching waiter, and when they were requested.
    pub(crate) fn awaited(&self, matches: impl Fn(&W) -> bool) -> impl Iterator<Item = (&Key, Duration)> {
        self.flights.iter().filter_map(move |(key, flight)| {
            let is_awaited =
                !flight.running && flight.reason == UpdateReason::Request && flight.waiters.iter().any(&matches);
            is_awaited.then_some((key, flight.since))
        })
    }

    /// Counts a retry of the running flight. Returns false if it has had enough.
    pub(crate) fn may_retry(&mut self, key: &Key) -> bool {
        self.flights.get_mut(key).is_some_and(|flight| {
            flight.retries += 1;
            flight.retries <= RETRIES_MAX
        })
    }

    /// Returns the callers that wait for `key`.
    pub(crate) fn waiters(&self, key: &Key) -> &[W] {
        self.flights.get(key).map_or(&[], |flight| &flight.waiters)
    }

    /// Removes the callers that wait for `key` and match. The flight continues.
    pub(crate) fn take_waiters(&mut self, key: &Key, matches: impl Fn(&W) -> bool) -> Vec<W> {
        let Some(flight) = self.flights.get_mut(key) else { return Vec::new() };
        flight.waiters.extract_if(.., |waiter| matches(waiter)).collect()
    }

    /// Records that a worker took the job. `None` if another copy of it ran already.
    pub(crate) fn start_next(&mut self, key: &Key) -> Option<(Work, UpdateReason)> {
        let flight = self.flights.get_mut(key).filter(|flight| !flight.running)?;
        flight.running = true;
        self.queued -= 1;
        Some((flight.work.clone(), flight.reason))
    }

    /// Requeues a preempted flight, merged with its successor.
    pub(crate) fn put_back(&mut self, key: &Key) {
        let Some(flight) = self.flights.get_mut(key).filter(|flight| flight.running) else { return };
        flight.running = false;
        let Some(next) = flight.next.take() else {
            self.queued += 1;
            return;
        };
        flight.work = next.work.and(flight.work.clone());
        flight.reason = flight.reason.min(next.reason);
        flight.kept |= next.kept;
        flight.waiters.extend(next.waiters);
    }

    /// Forgets the waiters that have left. Returns the flights that no caller wants now, and
    /// whether each runs.
    pub(crate) fn abandoned(&mut self, is_there: impl Fn(&W) -> bool) -> Vec<(Key, bool)> {
        let mut abandoned = Vec::new();
        for (key, flight) in &mut self.flights {
            flight.waiters.retain(&is_there);
            if let Some(next) = &mut flight.next {
                next.waiters.retain(&is_there);
            }
            if flight.waiters.is_empty() && !flight.kept {
                abandoned.push((key.clone(), flight.running));
            }
        }
        abandoned
    }

    /// Ends a flight. Returns its waiters, and how urgent the next flight is, for which the caller
    /// has to queue a job.
    pub(crate) fn finish_flight(&mut self, key: &Key) -> (Vec<W>, Option<UpdateReason>) {
        let Some(flight) = self.flights.remove(key) else { return (Vec::new(), None) };
        if !flight.running {
            self.queued -= 1;
        }
        let follows = flight.next.map(|next| {
            let reason = next.reason;
            self.flights.insert(key.clone(), *next);
            reason
        });
        (flight.waiters, follows)
    }

    /// Returns the queued and the running work.
    pub(crate) fn backlog(&self, now: Duration) -> [Backlog; 2] {
        [false, true].map(|running| {
            let ages = self
                .flights
                .values()
                .filter(|flight| flight.running == running)
                .map(|flight| now.saturating_sub(flight.since));
            ages.fold(Backlog::default(), |sum, age| Backlog { keys: sum.keys + 1, oldest: sum.oldest.max(age) })
        })
    }

    /// Returns the numbers of waiting and of running flights.
    #[cfg(test)]
    fn counts(&self) -> (usize, usize) {
        (self.queued, self.flights.values().filter(|flight| flight.running).count())
    }
}

impl<W> Flight<W> {
    fn new(now: Duration, work: Work, reason: UpdateReason, waiter: Option<W>) -> Self {
        let kept = Self::is_kept(&work, reason, waiter.is_some());
        Self {
            work,
            reason,
            since: now,
            running: false,
            retries: 0,
            waiters: waiter.into_iter().collect(),
            kept,
            next: None,
        }
    }

    /// Returns whether the work continues even if the caller that requested it leaves.
    fn is_kept(work: &Work, reason: UpdateReason, has_waiter: bool) -> bool {
        !(has_waiter && reason == UpdateReason::Request && matches!(work, Work::Ensure { .. }))
    }

    /// Returns whether this flight started too early to satisfy `work`. A failed fetch does not remove the old copy,
    /// and the waiters of a removal get any copy afterwards, which is not enough for an update.
    fn has_missed(&self, work: &Work) -> bool {
        let joins = match work {
            Work::Ensure { origin } => *origin != OriginAccess::Bypass,
            Work::Refresh { .. } => false,
            Work::Remove => self.work == Work::Remove,
        };
        self.running && !joins
    }

    fn join(&mut self, work: Work, reason: UpdateReason, waiter: Option<W>) -> (Admission, Option<W>) {
        if waiter.is_some() && self.waiters.len() >= WAITERS_PER_KEY_MAX {
            return (Admission::Full, waiter);
        }
        self.kept |= Self::is_kept(&work, reason, waiter.is_some());
        self.waiters.extend(waiter);
        if self.running {
            return (Admission::Joined, None);
        }
        self.work = work.and(self.work.clone());
        if reason < self.reason {
            self.reason = reason;
            return (Admission::Reprioritize, None);
        }
        (Admission::Joined, None)
    }
}
