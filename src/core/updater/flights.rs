//! The pure core of the updater pool: single flight, admission, and the memory of failures.
//!
//! Invariants: at most one flight a key, and at most one more to follow it; at most `bound` flights
//! that have not started, apart from those that gave their updater to others; every accepted waiter
//! is handed back exactly once, by [`Flights::finish_flight`], unless it has left; only a running
//! flight has another one to follow it; memory of failures is bounded and expires.
//!
//! A refresh that is requested while one runs is a flight of its own, which follows: the running
//! one may have read the origin before the change that the caller knows of. All callers that ask
//! meanwhile share the second flight.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

use crate::{key::Key, net::wire::Ensured, provider::UpdateReason, util::expiry_map::ExpiryMap};

/// How long an update may take although it makes progress: an origin that sends a byte now and then
/// would never end.
pub(crate) const FETCH_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// Requests that may wait for one key. Further ones are refused as overload.
const WAITERS_PER_KEY_MAX: usize = 16_384;
/// Keys whose absence or failure is remembered; beyond this, the ones that expire first are
/// forgotten.
const MEMORIES_MAX: usize = 65_536;
/// Pause after the first failure of a key, and the longest. In between it doubles.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The longest pause for which requests for the key are put off: the node must notice that an
/// origin is back.
const REQUEST_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The longest wait that an origin can impose.
pub(crate) const LATER_MAX: Duration = Duration::from_secs(3600);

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
    /// Yes, unless its answer is remembered.
    Cached,
    /// Yes, whatever is remembered: the caller may know that the key exists now.
    Bypass,
}

impl Work {
    /// Whether the work may ask the origin.
    pub(crate) fn may_ask_origin(&self) -> bool {
        match self {
            Self::Ensure { origin } => *origin != OriginAccess::PeersOnly,
            Self::Refresh { from } => from.is_empty(),
            Self::Remove => false,
        }
    }

    /// The work that also does what was `planned` and has not begun: the most demanding caller decides.
    fn and(self, planned: Self) -> Self {
        match (planned, self) {
            (Self::Ensure { origin: a }, Self::Ensure { origin: b }) => Self::Ensure { origin: a.max(b) },
            // A copy that is here meanwhile, or comes from some peer, may be old.
            (afresh @ Self::Ensure { origin: OriginAccess::Bypass }, _)
            | (_, afresh @ Self::Ensure { origin: OriginAccess::Bypass }) => afresh,
            (Self::Ensure { .. }, wanted @ Self::Refresh { .. }) | (Self::Remove, wanted) => wanted,
            // Each caller names a node that was brought up to date a moment before, the later one after the earlier one.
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
    /// The answer is remembered.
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
    waiters: Vec<W>,
    /// Whether it is wanted even if no request waits for it: by a pin, a repair, a refresh, an
    /// explicit update.
    kept: bool,
    /// A refresh that begins once this one has ended.
    next: Option<Box<Self>>,
}

#[derive(Debug, Clone)]
struct Memory {
    until: Duration,
    /// Until when requests are put off, at the latest `until`.
    requests_until: Duration,
    failures: u32,
    /// The time of the first failure in the row.
    since: Duration,
    answer: Ensured,
    /// Whether the origin was asked, or only peers.
    asked_origin: bool,
    /// Whether the origin wants to be left alone until then.
    imposed: bool,
}

/// Keys for which there is work.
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
    memories: BTreeMap<Key, Memory>,
    expiries: ExpiryMap,
}

impl<W> Flights<W> {
    pub(crate) fn new(bound: usize) -> Self {
        Self { bound, queued: 0, flights: BTreeMap::new(), memories: BTreeMap::new(), expiries: ExpiryMap::default() }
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
        let known = self.known(now, key, &work, reason);
        if let Some(flight) = self.flights.get_mut(key) {
            // A copy or a removal that is planned does not make the origin be asked before its time.
            let work = if known.is_some() { Work::Ensure { origin: OriginAccess::PeersOnly } } else { work };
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
        if let Some(answer) = known {
            return (Admission::Known(answer), waiter);
        }
        if self.queued >= self.bound {
            return (Admission::Full, waiter);
        }
        self.queued += 1;
        self.flights.insert(key.clone(), Flight::new(now, work, reason, waiter));
        (Admission::Start, None)
    }

    /// The answer to this work if it is still remembered. What an origin said does not keep a node from
    /// copying the key, nor do failed copies keep it from asking the origin.
    fn known(&self, now: Duration, key: &Key, work: &Work, reason: UpdateReason) -> Option<Ensured> {
        let origin = match work {
            Work::Ensure { origin } => *origin,
            // A client needs what may have come to the origin since.
            Work::Refresh { .. } if reason == UpdateReason::Request => OriginAccess::Cached,
            Work::Refresh { .. } | Work::Remove => return None,
        };
        let memory = self.memories.get(key)?;
        let until = if reason == UpdateReason::Request { memory.requests_until } else { memory.until };
        let applies = origin != OriginAccess::Bypass && memory.asked_origin == work.may_ask_origin() && now < until;
        applies.then(|| memory.answer.clone())
    }

    /// The work for `key`, if no worker has taken it yet.
    pub(crate) fn waiting(&self, key: &Key) -> Option<(&Work, UpdateReason)> {
        self.flights.get(key).filter(|flight| !flight.running).map(|flight| (&flight.work, flight.reason))
    }

    /// The callers that wait for `key`.
    pub(crate) fn waiters(&self, key: &Key) -> &[W] {
        self.flights.get(key).map_or(&[], |flight| &flight.waiters)
    }

    /// Records that a worker took the job. `None` if another copy of it ran already.
    pub(crate) fn start_next(&mut self, key: &Key) -> Option<(Work, UpdateReason)> {
        let flight = self.flights.get_mut(key).filter(|flight| !flight.running)?;
        flight.running = true;
        self.queued -= 1;
        Some((flight.work.clone(), flight.reason))
    }

    /// Records that the flight gives its updater to others, and waits again. It also does the work
    /// of the flight that was to follow it.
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

    /// Remembers a failure until a time that grows with the number of failures in a row. `jitter`
    /// is in `0.0..1.0`. Returns how long.
    pub(crate) fn remember_failure(
        &mut self,
        now: Duration,
        key: &Key,
        work: &Work,
        answer: Ensured,
        jitter: f64,
    ) -> Duration {
        let failures = self.memories.get(key).map_or(0, |memory| memory.failures).saturating_add(1);
        let pause = PAUSE_MIN.saturating_mul(1 << failures.min(10).saturating_sub(1)).min(PAUSE_MAX);
        let pause = pause.mul_f64(0.5 + jitter / 2.0);
        let asked_origin = work.may_ask_origin();
        if !asked_origin && self.memories.get(key).is_some_and(|memory| memory.asked_origin && now < memory.until) {
            // The origin still wants to be left alone.
            return pause;
        }
        let (until, requests_until) = (now + pause, now + pause.min(REQUEST_PAUSE_MAX));
        let since = self.failing_since(now, key);
        self.remember(key, Memory { until, requests_until, failures, since, answer, asked_origin, imposed: false });
        pause
    }

    /// Remembers that the origin imposed a wait of `pause`, or of [`LATER_MAX`] if that is shorter.
    pub(crate) fn remember_later(&mut self, now: Duration, key: &Key, answer: Ensured, pause: Duration) {
        let failures = self.memories.get(key).map_or(0, |memory| memory.failures);
        let (until, since) = (now + pause.min(LATER_MAX), self.failing_since(now, key));
        self.remember(
            key,
            Memory { until, requests_until: until, failures, since, answer, asked_origin: true, imposed: true },
        );
    }

    /// Remembers that the origin has no such key.
    pub(crate) fn remember_absence(&mut self, now: Duration, key: &Key, ttl: Duration) {
        if !ttl.is_zero() {
            let (until, answer, since) = (now + ttl, Ensured::NotFound, self.failing_since(now, key));
            self.remember(
                key,
                Memory { until, requests_until: until, failures: 0, since, answer, asked_origin: true, imposed: false },
            );
        }
    }

    /// Remembers that the key may not be fetched: until `ttl` is over it is not requested again,
    /// and after that the reason is still known.
    pub(crate) fn remember_refusal(&mut self, now: Duration, key: &Key, answer: Ensured, ttl: Duration) {
        let (until, since) = (now + ttl, self.failing_since(now, key));
        self.remember(
            key,
            Memory { until, requests_until: until, failures: 0, since, answer, asked_origin: true, imposed: false },
        );
    }

    fn failing_since(&self, now: Duration, key: &Key) -> Duration {
        self.memories.get(key).map_or(now, |memory| memory.since)
    }

    /// The last failure of `key`, and the time of the first one in the row.
    pub(crate) fn last_failure(&self, key: &Key) -> Option<(&Ensured, Duration)> {
        self.memories.get(key).map(|memory| (&memory.answer, memory.since))
    }

    /// Forgets the failures of `key`, because `work` has brought it here. Only the origin itself ends a wait that it has
    /// imposed: returns what is left of that.
    pub(crate) fn succeeded(&mut self, now: Duration, key: &Key, work: &Work) -> Option<Duration> {
        let wait = self.memories.get(key).filter(|memory| memory.imposed);
        let left = wait.filter(|_| !work.may_ask_origin()).and_then(|memory| memory.until.checked_sub(now));
        if left.is_none() {
            self.forget(key);
        }
        left
    }

    /// Forgets the failures of `key`.
    pub(crate) fn forget(&mut self, key: &Key) {
        self.memories.remove(key);
        self.expiries.remove(key);
    }

    fn remember(&mut self, key: &Key, memory: Memory) {
        self.forget(key);
        self.expiries.set(key, memory.until);
        self.memories.insert(key.clone(), memory);
        while self.memories.len() > MEMORIES_MAX {
            let Some(oldest) = self.expiries.take_first() else { break };
            self.memories.remove(&oldest);
        }
    }

    /// The work that waits for an updater, and the work that has one.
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

    /// The numbers of waiting and of running flights.
    #[cfg(test)]
    fn counts(&self) -> (usize, usize) {
        (self.queued, self.flights.values().filter(|flight| flight.running).count())
    }
}

impl<W> Flight<W> {
    fn new(now: Duration, work: Work, reason: UpdateReason, waiter: Option<W>) -> Self {
        let kept = Self::is_kept(&work, reason, waiter.is_some());
        Self { work, reason, since: now, running: false, waiters: waiter.into_iter().collect(), kept, next: None }
    }

    /// Whether the work goes on even if the caller that requested it leaves.
    fn is_kept(work: &Work, reason: UpdateReason, has_waiter: bool) -> bool {
        !(has_waiter && reason == UpdateReason::Request && matches!(work, Work::Ensure { .. }))
    }

    /// Whether this flight began too early for `work`. One that fetches does not remove what it finds if
    /// it fails. Those who wait for a removal get any copy afterwards, which is not enough for an update.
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
