//! Fair scheduling of updates across origins (pure), so that a hanging origin cannot occupy all updaters.
//!
//! Each origin has a queue, and copies and removals share another. The most urgent key goes first. Ties go to the
//! origin with the fewest updaters, then to the one that has waited longest, then to the earliest arrival. A queue's
//! *fair share* is the number of updaters divided by the number of queues, and at least one.
//!
//! Invariants:
//! - While another origin waits with less than its fair share, no origin gets more than its own.
//! - While a key waits, some key may start.
//! - An update is preempted only if it is stalled, its origin exceeds its fair share, and a queue below its share is
//!   waiting. With more queues than updaters, a queue waits at most for the stall timeout.
//! - The freed updater goes to a waiting queue regardless of urgency. Otherwise the slow origin would take it back at
//!   once.

use std::{collections::BTreeMap, time::Duration};

use crate::{key::Key, provider::UpdateReason};

/// The stall after which an origin counts as slow: above most origins' time to first byte, and well below the request
/// timeout.
const SLOW_AFTER: Duration = Duration::from_secs(3);

/// `None` for work that uses no origin.
type Origin = Option<String>;

/// A position in a queue: by urgency, then by arrival.
type Position = (UpdateReason, u64);

#[derive(Debug, Default)]
struct OriginQueue {
    waiting: BTreeMap<Position, Key>,
    running: BTreeMap<Key, Run>,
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
}

/// All lines.
#[derive(Debug)]
pub(crate) struct FairScheduler {
    updaters: usize,
    /// The stall after which an update may be preempted even with more queues than updaters.
    stall_timeout: Duration,
    /// The non-empty queues.
    queues: BTreeMap<Origin, OriginQueue>,
    /// The queue of each key, and its position while it waits.
    keys: BTreeMap<Key, (Origin, Option<Position>)>,
    arrivals: u64,
    starts: u64,
    waiting: usize,
    running: usize,
}

impl FairScheduler {
    pub(crate) fn new(updaters: usize, stall_timeout: Duration) -> Self {
        let (queues, keys) = (BTreeMap::new(), BTreeMap::new());
        Self { updaters, stall_timeout, queues, keys, arrivals: 0, starts: 0, waiting: 0, running: 0 }
    }

    /// Queues `key`. A queued key keeps its position and takes the more urgent reason; a running key is unaffected.
    pub(crate) fn queue(&mut self, key: &Key, origin: Origin, reason: UpdateReason) {
        let position = match self.keys.get(key) {
            Some((_, None)) => return,
            Some((_, Some((known, turn)))) => ((*known).min(reason), *turn),
            None => {
                self.arrivals += 1;
                (reason, self.arrivals)
            }
        };
        self.take_out(key);
        let fresh = OriginQueue { served: 2 * self.starts, ..OriginQueue::default() };
        self.queues.entry(origin.clone()).or_insert(fresh).waiting.insert(position, key.clone());
        self.keys.insert(key.clone(), (origin, Some(position)));
        self.waiting += 1;
    }

    /// Returns the key that a free updater should take.
    pub(crate) fn next(&self, now: Duration) -> Option<&Key> {
        let queues =
            self.queues.iter().filter(|(origin, queue)| !queue.waiting.is_empty() && self.may_start(now, origin));
        let first = queues.filter_map(|(_, queue)| {
            let ((reason, turn), key) = queue.waiting.first_key_value()?;
            Some(((reason, queue.running.len(), queue.served, turn), key))
        });
        first.min_by_key(|(order, _)| *order).map(|(_, key)| key)
    }

    /// Gives `key` an updater.
    pub(crate) fn start(&mut self, now: Duration, key: &Key) {
        let Some((origin, position)) = self.keys.get_mut(key) else { return };
        let Some(position) = position.take() else { return };
        let queue = self.queues.entry(origin.clone()).or_default();
        queue.waiting.remove(&position);
        self.starts += 1;
        queue.served = 2 * self.starts + 1;
        (self.waiting, self.running) = (self.waiting - 1, self.running + 1);
        queue.running.insert(key.clone(), Run { began: now, moved: now });
    }

    /// Records progress of the update of `key`.
    pub(crate) fn moved(&mut self, now: Duration, key: &Key) {
        if let Some(run) = self.run_mut(key) {
            run.moved = now;
        }
    }

    /// Returns how long the update of `key` has been stalled, or zero if it is not running.
    pub(crate) fn stalled_for(&self, now: Duration, key: &Key) -> Duration {
        let queue = self.keys.get(key).and_then(|(origin, _)| self.queues.get(origin));
        queue.and_then(|queue| queue.running.get(key)).map_or(Duration::ZERO, |run| now.saturating_sub(run.moved))
    }

    /// Requeues a preempted update.
    pub(crate) fn put_back(&mut self, key: &Key, reason: UpdateReason) {
        let Some((origin, position @ None)) = self.keys.get_mut(key) else { return };
        let Some(queue) = self.queues.get_mut(origin) else { return };
        self.arrivals += 1;
        *position = Some((reason, self.arrivals));
        queue.running.remove(key);
        queue.waiting.insert((reason, self.arrivals), key.clone());
        // It has had its turn.
        self.starts += 1;
        (queue.was_slow, queue.served) = (true, 2 * self.starts + 1);
        (self.waiting, self.running) = (self.waiting + 1, self.running - 1);
    }

    /// Removes a queued or finished key.
    pub(crate) fn leave(&mut self, now: Duration, key: &Key) {
        let was_slow = self.stalled_for(now, key) >= SLOW_AFTER;
        if let Some((origin, None)) = self.keys.get(key)
            && let Some(queue) = self.queues.get_mut(origin)
        {
            queue.was_slow = was_slow;
        }
        self.take_out(key);
    }

    fn take_out(&mut self, key: &Key) {
        let Some((origin, position)) = self.keys.remove(key) else { return };
        let Some(queue) = self.queues.get_mut(&origin) else { return };
        if let Some(position) = position {
            queue.waiting.remove(&position);
            self.waiting -= 1;
        } else {
            queue.running.remove(key);
            self.running -= 1;
        }
        if queue.waiting.is_empty() && queue.running.is_empty() {
            self.queues.remove(&origin);
        }
    }

    /// Returns how many updaters could start work now.
    pub(crate) fn vacancies(&self) -> usize {
        self.updaters.saturating_sub(self.running).min(self.waiting)
    }

    /// Returns the update to preempt, if any.
    pub(crate) fn to_preempt(&self, now: Duration) -> Option<&Key> {
        if self.running < self.updaters {
            return None;
        }
        let (fair, crowded) = (self.fair(), self.queues.len() > self.updaters);
        let waits = |queue: &OriginQueue| !queue.waiting.is_empty() && queue.running.len() < fair;
        self.queues.values().any(waits).then_some(())?;
        let too_long = |queue: &OriginQueue, run: &Run| {
            let still = now.saturating_sub(run.moved);
            (queue.running.len() > fair && still >= SLOW_AFTER) || (crowded && still >= self.stall_timeout)
        };
        let candidates = self.queues.values().filter(|queue| !waits(queue)).flat_map(|queue| {
            let slow = queue.running.iter().filter(move |(_, run)| too_long(queue, run));
            slow.map(move |(key, run)| ((queue.running.len(), run.began), key))
        });
        // Pick the origin with the most updaters, and its update that loses the least.
        candidates.max_by_key(|(order, _)| *order).map(|(_, key)| key)
    }

    fn fair(&self) -> usize {
        (self.updaters / self.queues.len().max(1)).max(1)
    }

    fn may_start(&self, now: Duration, origin: &Origin) -> bool {
        let Some(queue) = self.queues.get(origin) else { return true };
        let is_slow = queue.was_slow || queue.running.values().any(|run| now.saturating_sub(run.moved) >= SLOW_AFTER);
        if origin.is_none() && !is_slow {
            return true;
        }
        let fair = self.fair();
        // Copies and removals yield to requests, unless the origin is slow.
        let counts = |other: &Origin| other != origin && (other.is_some() || is_slow);
        let waits = |queue: &OriginQueue| !queue.waiting.is_empty() && queue.running.len() < fair;
        let mut others = self.queues.iter().filter(|(other, queue)| counts(other) && waits(queue));
        if queue.running.len() < fair {
            // A slow origin takes turns with the others.
            !is_slow || others.all(|(_, other)| other.served > queue.served)
        } else {
            others.next().is_none()
        }
    }

    fn run_mut(&mut self, key: &Key) -> Option<&mut Run> {
        let (origin, _) = self.keys.get(key)?;
        self.queues.get_mut(origin)?.running.get_mut(key)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NOW: Duration = Duration::from_secs(100);
    const TIMEOUT: Duration = Duration::from_secs(30);

    fn key(origin: u8, number: u32) -> Key {
        Key::new(format!("{origin}/{number}")).unwrap()
    }

    fn name(origin: u8) -> Origin {
        (origin > 0).then(|| origin.to_string())
    }

    fn queue(scheduler: &mut FairScheduler, origin: u8, numbers: std::ops::Range<u32>) {
        for number in numbers {
            scheduler.queue(&key(origin, number), name(origin), UpdateReason::Request);
        }
    }

    /// Lets free updaters take the next keys.
    fn fill(scheduler: &mut FairScheduler, now: Duration) -> Vec<Key> {
        let mut started = Vec::new();
        while scheduler.running < scheduler.updaters {
            let Some(next) = scheduler.next(now).cloned() else { break };
            scheduler.start(now, &next);
            started.push(next);
        }
        started
    }

    fn running(scheduler: &FairScheduler, origin: u8) -> usize {
        scheduler.queues.get(&name(origin)).map_or(0, |queue| queue.running.len())
    }

    #[test]
    fn one_origin_alone_has_all_updaters_and_a_second_one_half_of_them() {
        let mut scheduler = FairScheduler::new(4, TIMEOUT);
        queue(&mut scheduler, 1, 0..40);
        assert_eq!(fill(&mut scheduler, NOW).len(), 4);
        queue(&mut scheduler, 2, 0..1);
        assert_eq!(scheduler.next(NOW), Some(&key(2, 0)), "the next one that is free");
        scheduler.leave(NOW, &key(1, 0));
        queue(&mut scheduler, 2, 1..9);
        assert_eq!(fill(&mut scheduler, NOW), [key(2, 0)]);
        scheduler.leave(NOW, &key(1, 1));
        assert_eq!(fill(&mut scheduler, NOW), [key(2, 1)]);
        assert_eq!((running(&scheduler, 1), running(&scheduler, 2)), (2, 2));
        scheduler.leave(NOW, &key(2, 0));
        assert_eq!(fill(&mut scheduler, NOW), [key(2, 2)], "in the order of arrival, within the share");
    }

    #[test]
    fn a_stalled_update_beyond_the_fair_share_gives_way_and_a_moving_one_does_not() {
        let mut scheduler = FairScheduler::new(4, TIMEOUT);
        queue(&mut scheduler, 1, 0..40);
        fill(&mut scheduler, NOW);
        let later = NOW + SLOW_AFTER;
        assert_eq!(scheduler.to_preempt(later), None, "no other line waits");
        queue(&mut scheduler, 2, 0..9);
        assert_eq!(scheduler.to_preempt(later - Duration::from_millis(1)), None);
        for number in [1, 2, 3] {
            scheduler.moved(later, &key(1, number));
        }
        assert_eq!(scheduler.to_preempt(later), Some(&key(1, 0)));
        scheduler.leave(later, &key(1, 0));
        queue(&mut scheduler, 1, 0..1);
        assert_eq!(fill(&mut scheduler, later), [key(2, 0)]);
        assert_eq!(scheduler.to_preempt(later), None, "the others move");
        let later = later + TIMEOUT;
        scheduler.moved(later, &key(2, 0));
        scheduler.leave(later, &scheduler.to_preempt(later).unwrap().clone());
        assert_eq!(fill(&mut scheduler, later), [key(2, 1)]);
        assert_eq!(scheduler.to_preempt(later + TIMEOUT), None, "each has its share");
    }

    #[test]
    fn copies_wait_for_requests_but_not_for_an_origin_that_hangs() {
        let mut scheduler = FairScheduler::new(2, TIMEOUT);
        scheduler.queue(&key(0, 0), None, UpdateReason::Repair);
        queue(&mut scheduler, 1, 0..9);
        assert_eq!(fill(&mut scheduler, NOW), [key(1, 0), key(1, 1)]);
        scheduler.leave(NOW, &key(1, 0));
        assert_eq!(fill(&mut scheduler, NOW), [key(1, 2)]);
        let later = NOW + SLOW_AFTER;
        let gives_way = scheduler.to_preempt(later).unwrap().clone();
        scheduler.leave(later, &gives_way);
        assert_eq!(fill(&mut scheduler, later), [key(0, 0)]);
    }

    #[test]
    fn with_more_origins_than_updaters_each_has_its_turn() {
        let mut scheduler = FairScheduler::new(1, TIMEOUT);
        queue(&mut scheduler, 1, 0..9);
        fill(&mut scheduler, NOW);
        queue(&mut scheduler, 2, 0..1);
        assert_eq!(scheduler.to_preempt(NOW + SLOW_AFTER), None);
        let later = NOW + TIMEOUT;
        assert_eq!(scheduler.to_preempt(later), Some(&key(1, 0)));
        scheduler.leave(later, &key(1, 0));
        assert_eq!(fill(&mut scheduler, later), [key(2, 0)]);
    }

    #[derive(Debug, Clone)]
    enum Step {
        Queue(u8, u32, bool),
        End(u8, u32),
        Move(u8, u32),
        Pass(u64),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            4 => (0..4u8, 0..8u32, any::<bool>()).prop_map(|(origin, number, urgent)| Step::Queue(origin, number, urgent)),
            2 => (0..4u8, 0..8u32).prop_map(|(origin, number)| Step::End(origin, number)),
            1 => (0..4u8, 0..8u32).prop_map(|(origin, number)| Step::Move(origin, number)),
            1 => (0..5_000u64).prop_map(Step::Pass),
        ];
        prop::collection::vec(step, 0..200)
    }

    proptest! {
        #[test]
        fn shares_are_kept_and_no_key_waits_for_ever(steps in steps(), updaters in 1..6usize) {
            let (mut scheduler, mut now) = (FairScheduler::new(updaters, TIMEOUT), NOW);
            for step in steps {
                match step {
                    Step::Queue(origin, number, urgent) => {
                        let reason = if urgent { UpdateReason::Request } else { UpdateReason::Repair };
                        scheduler.queue(&key(origin, number), name(origin), reason);
                    }
                    Step::End(origin, number) => scheduler.leave(now, &key(origin, number)),
                    Step::Move(origin, number) => scheduler.moved(now, &key(origin, number)),
                    Step::Pass(ms) => now += Duration::from_millis(ms),
                }
                while scheduler.running < updaters {
                    let fair = scheduler.fair();
                    let waits: Vec<u8> = (0..4).filter(|origin| scheduler.queues.get(&name(*origin)).is_some_and(|queue| {
                        !queue.waiting.is_empty() && queue.running.len() < fair
                    })).collect();
                    let Some(next) = scheduler.next(now).cloned() else { break };
                    let origin: u8 = next.components().next().unwrap().parse().unwrap();
                    let more_than_fair = origin > 0 && running(&scheduler, origin) >= fair;
                    prop_assert!(!more_than_fair || !waits.iter().any(|other| *other > 0 && *other != origin));
                    scheduler.start(now, &next);
                }
                prop_assert!(scheduler.running == updaters || scheduler.vacancies() == 0, "no updater is idle");
                if let Some(key) = scheduler.to_preempt(now).cloned() {
                    prop_assert!(scheduler.stalled_for(now, &key) >= SLOW_AFTER);
                    let (origin, _) = scheduler.keys[&key].clone();
                    scheduler.put_back(&key, UpdateReason::Request);
                    let next = scheduler.next(now).cloned().unwrap();
                    prop_assert!(scheduler.keys[&next].0 != origin, "another line gets its updater");
                    scheduler.start(now, &next);
                }
            }
            // Everything hangs from now on, and each line still gets an updater.
            let mut seen = std::collections::BTreeSet::new();
            let all: Vec<Origin> = scheduler.queues.keys().cloned().collect();
            for _ in 0..40 {
                seen.extend(scheduler.queues.iter().filter(|(_, queue)| !queue.running.is_empty()).map(|(name, _)| name.clone()));
                now += TIMEOUT;
                if let Some(key) = scheduler.to_preempt(now).cloned() {
                    scheduler.put_back(&key, UpdateReason::Request);
                }
                fill(&mut scheduler, now);
            }
            let waits_for_nothing = |origin: &Origin| seen.contains(origin);
            prop_assert!(all.iter().all(waits_for_nothing), "{all:?} {seen:?} {updaters}");
        }
    }
}
