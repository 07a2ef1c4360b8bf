//! The pure core of fairness: which of the keys that wait for an updater is next, so that an origin
//! that hangs does not take all updaters.
//!
//! Keys wait in a line for each origin; work that uses no origin (copies from peers, removals) has
//! a line of its own. The most urgent key goes first, of those the one whose origin has the fewest
//! updaters, then the one whose origin had none for the longest time, then the one that arrived
//! first. The *fair share* of a line is the number of updaters divided by the number of lines, and
//! at least one.
//!
//! Invariants:
//! - While another origin waits with less than its fair share, no origin gets more than its own.
//! - While a key waits, some key may start.
//! - An update loses its updater only if it makes no progress, its origin has more than its fair
//!   share, and a line with less than its share waits. With more lines than updaters, a line
//!   without an updater waits at most as long as the others may stand still.
//! - That updater goes to a line that waited, however urgent the keys of the slow origin are:
//!   otherwise updates would be given up for nothing, again and again.

use std::{collections::BTreeMap, time::Duration};

use crate::{key::Key, provider::UpdateReason};

/// How long an update stands still before its origin counts as slow: longer than most origins take
/// before they send, and a small part of the time for which a request waits.
const SLOW_AFTER: Duration = Duration::from_secs(3);

/// `None` for work that uses no origin.
type Origin = Option<String>;

/// A place in a line: the most urgent first, then in the order of arrival.
type Place = (UpdateReason, u64);

#[derive(Debug, Default)]
struct Line {
    waiting: BTreeMap<Place, Key>,
    running: BTreeMap<Key, Run>,
    /// When one of its keys started last, or the line began, in half starts: a new line comes
    /// before the one that was served last.
    served: u64,
    /// Whether the update that ended last stood still for long.
    was_slow: bool,
}

/// An update that has an updater.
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
    /// An update that stood still for this long may have to give way even if there are more lines
    /// than updaters.
    patience: Duration,
    /// All lines; none is empty.
    lines: BTreeMap<Origin, Line>,
    /// The line of each key, and its place while it waits.
    keys: BTreeMap<Key, (Origin, Option<Place>)>,
    arrivals: u64,
    starts: u64,
    waiting: usize,
    running: usize,
}

impl FairScheduler {
    pub(crate) fn new(updaters: usize, patience: Duration) -> Self {
        let (lines, keys) = (BTreeMap::new(), BTreeMap::new());
        Self { updaters, patience, lines, keys, arrivals: 0, starts: 0, waiting: 0, running: 0 }
    }

    /// Makes `key` wait for an updater. A key that waits already keeps its turn and takes the more
    /// urgent reason; a key with an updater keeps it.
    pub(crate) fn queue(&mut self, key: &Key, origin: Origin, reason: UpdateReason) {
        let place = match self.keys.get(key) {
            Some((_, None)) => return,
            Some((_, Some((known, turn)))) => ((*known).min(reason), *turn),
            None => {
                self.arrivals += 1;
                (reason, self.arrivals)
            }
        };
        self.take_out(key);
        let fresh = Line { served: 2 * self.starts, ..Line::default() };
        self.lines.entry(origin.clone()).or_insert(fresh).waiting.insert(place, key.clone());
        self.keys.insert(key.clone(), (origin, Some(place)));
        self.waiting += 1;
    }

    /// The key that a free updater should take.
    pub(crate) fn next(&self, now: Duration) -> Option<&Key> {
        let lines = self.lines.iter().filter(|(origin, line)| !line.waiting.is_empty() && self.may_start(now, origin));
        let first = lines.filter_map(|(_, line)| {
            let ((reason, turn), key) = line.waiting.first_key_value()?;
            Some(((reason, line.running.len(), line.served, turn), key))
        });
        first.min_by_key(|(order, _)| *order).map(|(_, key)| key)
    }

    /// Gives `key` an updater.
    pub(crate) fn start(&mut self, now: Duration, key: &Key) {
        let Some((origin, place)) = self.keys.get_mut(key) else { return };
        let Some(place) = place.take() else { return };
        let line = self.lines.entry(origin.clone()).or_default();
        line.waiting.remove(&place);
        self.starts += 1;
        line.served = 2 * self.starts + 1;
        (self.waiting, self.running) = (self.waiting - 1, self.running + 1);
        line.running.insert(key.clone(), Run { began: now, moved: now });
    }

    /// Records progress of the update of `key`.
    pub(crate) fn moved(&mut self, now: Duration, key: &Key) {
        if let Some(run) = self.run_mut(key) {
            run.moved = now;
        }
    }

    /// How long the update of `key` has stood still; zero if it has no updater.
    pub(crate) fn stalled_for(&self, now: Duration, key: &Key) -> Duration {
        let line = self.keys.get(key).and_then(|(origin, _)| self.lines.get(origin));
        line.and_then(|line| line.running.get(key)).map_or(Duration::ZERO, |run| now.saturating_sub(run.moved))
    }

    /// The update of `key` gives its updater to another line, and waits again.
    pub(crate) fn put_back(&mut self, key: &Key, reason: UpdateReason) {
        let Some((origin, place @ None)) = self.keys.get_mut(key) else { return };
        let Some(line) = self.lines.get_mut(origin) else { return };
        self.arrivals += 1;
        *place = Some((reason, self.arrivals));
        line.running.remove(key);
        line.waiting.insert((reason, self.arrivals), key.clone());
        // It has had its turn.
        self.starts += 1;
        (line.was_slow, line.served) = (true, 2 * self.starts + 1);
        (self.waiting, self.running) = (self.waiting + 1, self.running - 1);
    }

    /// `key` does not wait any more, or its update has ended.
    pub(crate) fn leave(&mut self, now: Duration, key: &Key) {
        let was_slow = self.stalled_for(now, key) >= SLOW_AFTER;
        if let Some((origin, None)) = self.keys.get(key)
            && let Some(line) = self.lines.get_mut(origin)
        {
            line.was_slow = was_slow;
        }
        self.take_out(key);
    }

    fn take_out(&mut self, key: &Key) {
        let Some((origin, place)) = self.keys.remove(key) else { return };
        let Some(line) = self.lines.get_mut(&origin) else { return };
        if let Some(place) = place {
            line.waiting.remove(&place);
            self.waiting -= 1;
        } else {
            line.running.remove(key);
            self.running -= 1;
        }
        if line.waiting.is_empty() && line.running.is_empty() {
            self.lines.remove(&origin);
        }
    }

    /// How many updaters could start work now.
    pub(crate) fn vacancies(&self) -> usize {
        self.updaters.saturating_sub(self.running).min(self.waiting)
    }

    /// An update that should give its updater to another line.
    pub(crate) fn to_preempt(&self, now: Duration) -> Option<&Key> {
        if self.running < self.updaters {
            return None;
        }
        let (fair, crowded) = (self.fair(), self.lines.len() > self.updaters);
        let waits = |line: &Line| !line.waiting.is_empty() && line.running.len() < fair;
        self.lines.values().any(waits).then_some(())?;
        let too_long = |line: &Line, run: &Run| {
            let still = now.saturating_sub(run.moved);
            (line.running.len() > fair && still >= SLOW_AFTER) || (crowded && still >= self.patience)
        };
        let candidates = self.lines.values().filter(|line| !waits(line)).flat_map(|line| {
            let slow = line.running.iter().filter(move |(_, run)| too_long(line, run));
            slow.map(move |(key, run)| ((line.running.len(), run.began), key))
        });
        // Of the origin with the most updaters, the update that loses the least.
        candidates.max_by_key(|(order, _)| *order).map(|(_, key)| key)
    }

    fn fair(&self) -> usize {
        (self.updaters / self.lines.len().max(1)).max(1)
    }

    fn may_start(&self, now: Duration, origin: &Origin) -> bool {
        let Some(line) = self.lines.get(origin) else { return true };
        let is_slow = line.was_slow || line.running.values().any(|run| now.saturating_sub(run.moved) >= SLOW_AFTER);
        if origin.is_none() && !is_slow {
            return true;
        }
        let fair = self.fair();
        // Copies and removals are less urgent than requests, and give way to them unless the origin
        // is slow.
        let counts = |other: &Origin| other != origin && (other.is_some() || is_slow);
        let waits = |line: &Line| !line.waiting.is_empty() && line.running.len() < fair;
        let mut others = self.lines.iter().filter(|(other, line)| counts(other) && waits(line));
        if line.running.len() < fair {
            // A slow origin takes turns with the others.
            !is_slow || others.all(|(_, other)| other.served > line.served)
        } else {
            others.next().is_none()
        }
    }

    fn run_mut(&mut self, key: &Key) -> Option<&mut Run> {
        let (origin, _) = self.keys.get(key)?;
        self.lines.get_mut(origin)?.running.get_mut(key)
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
        scheduler.lines.get(&name(origin)).map_or(0, |line| line.running.len())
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
                    let waits: Vec<u8> = (0..4).filter(|origin| scheduler.lines.get(&name(*origin)).is_some_and(|line| {
                        !line.waiting.is_empty() && line.running.len() < fair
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
            let all: Vec<Origin> = scheduler.lines.keys().cloned().collect();
            for _ in 0..40 {
                seen.extend(scheduler.lines.iter().filter(|(_, line)| !line.running.is_empty()).map(|(name, _)| name.clone()));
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
