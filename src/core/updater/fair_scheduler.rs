//! Shares the slots of one lane among origins and clients (pure), so that a hanging origin cannot occupy them all.
//!
//! Each origin has a queue, and copies and removals share another. The most urgent key goes first. Ties go to the origin with
//! the fewest slots, then to the one that has waited longest, then to its client with the fewest slots, then to the earliest
//! arrival. A queue's *fair share* is the number of slots divided by the number of queues, and at least one.
//!
//! Invariants:
//! - While another origin waits with less than its fair share, no origin gets more than its own.
//! - While a key waits that the lane's [`Shares`] allow, some key may start.
//! - An update is preempted only if it is stalled, its origin exceeds its fair share, and a queue below its share is
//!   waiting. With more queues than slots, a queue waits at most for the stall timeout.
//! - The freed slot goes to a waiting queue regardless of urgency. Otherwise the slow origin would take it back at once.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, time::Duration};

use super::{
    ceiling::{Ceiling, Signal},
    demand::Consumer,
    shares::{InUse, Limit, Shares},
};
use crate::{key::Key, provider::UpdateReason};

/// The stall after which an origin counts as slow: above most origins' time to first byte, and well below the request
/// timeout.
const SLOW_AFTER: Duration = Duration::from_secs(3);

/// `None` for work that uses no origin.
pub(crate) type Origin = Option<String>;

/// How urgent a job is, and whose share it uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Priority {
    pub(crate) reason: UpdateReason,
    pub(crate) consumer: Consumer,
}

impl From<UpdateReason> for Priority {
    fn from(reason: UpdateReason) -> Self {
        Self { reason, consumer: if reason == UpdateReason::Request { Consumer::Node } else { Consumer::Background } }
    }
}

/// Where a job that gives up its slot waits for the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Requeue {
    /// At its original position, because its work continues.
    InPlace,
    Last,
}

/// A position in a queue: by urgency, then by arrival.
type Position = (UpdateReason, u64);

#[derive(Debug, Clone)]
struct Job {
    origin: Origin,
    consumer: Consumer,
    position: Position,
}

#[derive(Debug, Default)]
struct OriginQueue {
    /// No inner map is empty.
    waiting: BTreeMap<Consumer, BTreeMap<Position, Key>>,
    running: BTreeMap<Key, Run>,
    /// The number of running jobs of each consumer that has some.
    slots: BTreeMap<Consumer, usize>,
    ceiling: Ceiling,
    /// When the queue was last served or created, in half steps, so that a new queue precedes the one served last.
    served: u64,
    /// Whether its last update stalled.
    was_slow: bool,
}

/// A running update.
#[derive(Debug, Clone, Copy)]
struct Run {
    began: Duration,
    /// When it last made progress.
    moved: Duration,
    /// The running jobs of its origin when it began, including itself.
    concurrency: usize,
}

/// The queues of one lane.
#[derive(Debug)]
pub(crate) struct FairScheduler {
    shares: Shares,
    /// The stall after which an update may be preempted even with more queues than slots.
    stall_timeout: Duration,
    /// The non-empty queues.
    queues: BTreeMap<Origin, OriginQueue>,
    keys: BTreeMap<Key, Job>,
    arrivals: u64,
    starts: u64,
    running: usize,
    background: usize,
}

impl FairScheduler {
    pub(crate) fn new(shares: Shares, stall_timeout: Duration) -> Self {
        let (queues, keys) = Default::default();
        Self { shares, stall_timeout, queues, keys, arrivals: 0, starts: 0, running: 0, background: 0 }
    }

    /// Returns the numbers of slots and of running jobs.
    pub(crate) fn load(&self) -> (usize, usize) {
        (self.shares.slots, self.running)
    }

    /// Queues `key`. A queued key keeps its turn, and a running key is unaffected.
    pub(crate) fn queue(&mut self, key: &Key, origin: Origin, Priority { reason, consumer }: Priority) {
        if self.run(key).is_some() {
            return;
        }
        self.arrivals += 1;
        let before = self.take_out(key);
        let turn = before.as_ref().map_or(self.arrivals, |job| job.position.1);
        // Background jobs run in the order of their arrival, or a long prefetch would starve repairs.
        let is_in_order = consumer == Consumer::Background && self.shares.has_reserves();
        let reason = if is_in_order { UpdateReason::Repair } else { reason };
        self.insert(key, Job { origin, consumer, position: (reason, turn) });
        self.prune(before);
    }

    /// Returns the key that may start now.
    pub(crate) fn next(&self, now: Duration) -> Option<&Key> {
        if self.running >= self.shares.slots || self.running == self.keys.len() {
            return None;
        }
        // One slot keeps background work moving under constant load.
        let is_background_due = self.shares.has_reserves() && self.background == 0;
        let queues = self.queues.iter().filter(|(origin, queue)| self.has_turn(now, origin, queue));
        let heads = queues.flat_map(|(origin, queue)| {
            self.heads(now, origin, queue).map(move |(consumer, (reason, turn), key)| {
                let is_background = consumer == Consumer::Background;
                let urgency = (is_background != is_background_due, reason);
                ((urgency, queue.running.len(), queue.served, queue.slots.get(&consumer), turn), key)
            })
        });
        heads.min_by_key(|(order, _)| *order).map(|(_, key)| key)
    }

    /// Returns what keeps the queued `key` from starting.
    pub(crate) fn limit_of(&self, now: Duration, key: &Key) -> Option<Limit> {
        let Job { origin, consumer, .. } = self.keys.get(key)?;
        Some(self.limit(now, origin, &self.queues[origin], *consumer).unwrap_or(Limit::Lane(self.shares.slots)))
    }

    /// Gives `key` a slot.
    pub(crate) fn start(&mut self, now: Duration, key: &Key) {
        let Some(job) = self.take_out(key) else { return };
        let queue = self.queues.entry(job.origin.clone()).or_default();
        self.starts += 1;
        queue.served = 2 * self.starts + 1;
        queue.running.insert(key.clone(), Run { began: now, moved: now, concurrency: queue.running.len() + 1 });
        *queue.slots.entry(job.consumer).or_default() += 1;
        self.running += 1;
        self.background += usize::from(job.consumer == Consumer::Background);
        self.keys.insert(key.clone(), job);
    }

    /// Moves the running `key` from `other` to this lane, if its limits allow that. Returns whether it did.
    pub(crate) fn take_over(&mut self, now: Duration, key: &Key, other: &mut Self) -> bool {
        let Some(job) = other.run(key).and(other.keys.get(key)) else { return false };
        let is_limited = |queue| self.limit(now, &job.origin, queue, job.consumer).is_some();
        if self.running >= self.shares.slots || self.queues.get(&job.origin).is_some_and(is_limited) {
            return false;
        }
        self.queue(key, job.origin.clone(), Priority { reason: job.position.0, consumer: job.consumer });
        self.start(now, key);
        other.leave(now, key);
        true
    }

    /// Records progress of the update of `key`.
    pub(crate) fn moved(&mut self, now: Duration, key: &Key) {
        if let Some(run) = self.queue_of(key).and_then(|queue| queue.running.get_mut(key)) {
            run.moved = now;
        }
    }

    /// Returns how long the update of `key` has been stalled, or zero if it is not running.
    pub(crate) fn stalled_for(&self, now: Duration, key: &Key) -> Duration {
        self.run(key).map_or(Duration::ZERO, |run| now.saturating_sub(run.moved))
    }

    /// Returns when a running update of `origin` has last made progress.
    pub(super) fn last_progress(&self, origin: &Origin) -> Option<Duration> {
        self.queues.get(origin)?.running.values().map(|run| run.moved).max()
    }

    /// Records how the origin treated the running `key`. Returns whether it was probably refused because of this node's
    /// concurrency.
    pub(crate) fn record(&mut self, now: Duration, key: &Key, signal: Signal) -> bool {
        let Some(run) = self.run(key).copied().filter(|_| self.shares.has_reserves()) else { return false };
        self.queue_of(key).is_some_and(|queue| queue.ceiling.record(now, run.began, run.concurrency, signal))
    }

    /// Takes the slot of a running job, and queues the job again.
    pub(crate) fn put_back(&mut self, key: &Key, requeue: Requeue) {
        let Some(mut job) = self.take_out(key) else { return };
        if requeue == Requeue::Last {
            self.arrivals += 1;
            job.position.1 = self.arrivals;
        }
        // Its origin has had its turn.
        self.starts += 1;
        let served = 2 * self.starts + 1;
        let queue = self.insert(key, job);
        queue.was_slow = true;
        queue.served = served;
    }

    /// Removes a queued or finished key.
    pub(crate) fn leave(&mut self, now: Duration, key: &Key) {
        if let Some(queue) = self.queue_of(key)
            && let Some(run) = queue.running.get(key)
        {
            queue.was_slow = now.saturating_sub(run.moved) >= SLOW_AFTER;
        }
        let job = self.take_out(key);
        self.prune(job);
    }

    /// Returns the update to preempt, if any.
    pub(crate) fn to_preempt(&self, now: Duration) -> Option<&Key> {
        let waits = |(origin, queue): &(&Origin, &OriginQueue)| self.is_below_share(now, origin, queue);
        if self.running < self.shares.slots || !self.queues.iter().any(|queue| waits(&queue)) {
            return None;
        }
        let fair = self.fair();
        let crowded = self.queues.len() > self.shares.slots;
        let too_long = |queue: &OriginQueue, run: &Run| {
            let still = now.saturating_sub(run.moved);
            (queue.running.len() > fair && still >= SLOW_AFTER) || (crowded && still >= self.stall_timeout)
        };
        let candidates = self.queues.iter().filter(|queue| !waits(queue)).flat_map(|(_, queue)| {
            let slow = queue.running.iter().filter(move |(_, run)| too_long(queue, run));
            slow.map(move |(key, run)| ((queue.running.len(), run.began), key))
        });
        // Pick the origin with the most slots, and its update that loses the least.
        candidates.max_by_key(|(order, _)| *order).map(|(_, key)| key)
    }

    fn insert(&mut self, key: &Key, job: Job) -> &mut OriginQueue {
        let fresh = || OriginQueue { served: 2 * self.starts, ..OriginQueue::default() };
        let queue = self.queues.entry(job.origin.clone()).or_insert_with(fresh);
        queue.waiting.entry(job.consumer).or_default().insert(job.position, key.clone());
        self.keys.insert(key.clone(), job);
        queue
    }

    /// Removes a job, and keeps its queue even if that is empty.
    fn take_out(&mut self, key: &Key) -> Option<Job> {
        let job = self.keys.remove(key)?;
        let queue = self.queues.get_mut(&job.origin)?;
        if queue.running.remove(key).is_some() {
            self.running -= 1;
            self.background -= usize::from(job.consumer == Consumer::Background);
            if let Some(slots @ 2..) = queue.slots.remove(&job.consumer) {
                queue.slots.insert(job.consumer, slots - 1);
            }
        } else if let Some(waiting) = queue.waiting.get_mut(&job.consumer) {
            waiting.remove(&job.position);
            if waiting.is_empty() {
                queue.waiting.remove(&job.consumer);
            }
        }
        Some(job)
    }

    /// Removes the queue that `job` has left, if it is empty.
    fn prune(&mut self, job: Option<Job>) {
        if let Some(Job { origin, .. }) = job
            && self.queues.get(&origin).is_some_and(|queue| queue.waiting.is_empty() && queue.running.is_empty())
        {
            self.queues.remove(&origin);
        }
    }

    fn fair(&self) -> usize {
        (self.shares.slots / self.queues.len().max(1)).max(1)
    }

    fn limit(&self, now: Duration, origin: &Origin, queue: &OriginQueue, consumer: Consumer) -> Option<Limit> {
        let in_use = InUse {
            lane: self.running,
            background: self.background,
            origin: origin.as_ref().map(|_| queue.running.len()),
            consumer: queue.slots.get(&consumer).copied().unwrap_or(0),
        };
        self.shares.limit(in_use, consumer, queue.ceiling.at(now))
    }

    /// Returns the first key of each consumer that is within its limits.
    fn heads<'q>(
        &self,
        now: Duration,
        origin: &Origin,
        queue: &'q OriginQueue,
    ) -> impl Iterator<Item = (Consumer, Position, &'q Key)> {
        queue.waiting.iter().filter_map(move |(consumer, keys)| {
            let (position, key) = keys.first_key_value()?;
            self.limit(now, origin, queue, *consumer).is_none().then_some((*consumer, *position, key))
        })
    }

    /// Returns whether `queue` has less than its fair share, and could use more.
    fn is_below_share(&self, now: Duration, origin: &Origin, queue: &OriginQueue) -> bool {
        queue.running.len() < self.fair() && self.heads(now, origin, queue).next().is_some()
    }

    fn has_turn(&self, now: Duration, origin: &Origin, queue: &OriginQueue) -> bool {
        if queue.waiting.is_empty() {
            return false;
        }
        let is_slow = queue.was_slow || queue.running.values().any(|run| now.saturating_sub(run.moved) >= SLOW_AFTER);
        if origin.is_none() && !is_slow {
            return true;
        }
        // Copies and removals yield to requests, unless the origin is slow.
        let counts = |other: &Origin| other != origin && (other.is_some() || is_slow);
        let mut others =
            self.queues.iter().filter(|(other, queue)| counts(other) && self.is_below_share(now, other, queue));
        if queue.running.len() < self.fair() {
            // A slow origin takes turns with the others.
            !is_slow || others.all(|(_, other)| other.served > queue.served)
        } else {
            others.next().is_none()
        }
    }

    fn run(&self, key: &Key) -> Option<&Run> {
        self.queues.get(&self.keys.get(key)?.origin)?.running.get(key)
    }

    fn queue_of(&mut self, key: &Key) -> Option<&mut OriginQueue> {
        self.queues.get_mut(&self.keys.get(key)?.origin)
    }
}
