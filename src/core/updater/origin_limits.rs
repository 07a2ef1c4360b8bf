//! The operator's concurrency and rate limits for origins, by key prefix (pure). An update over a limit waits here
//! rather than in an updater.
//!
//! Invariants: at most `concurrency` updates run; starts are spaced by `per_second`; no update overtakes a more urgent
//! one under the same limit; the capacity of the update queue also bounds the waiting updates.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::{
    config::{OriginLimit, of_prefix},
    key::Key,
    provider::UpdateReason,
    util::rate_limiter::Gcra,
};

/// A position among the waiting updates: the most urgent first, then the earliest.
type Position = (UpdateReason, u64);

/// All limits, by prefix; the longest matching prefix of a key counts.
#[derive(Debug)]
pub(crate) struct OriginLimits {
    lanes: BTreeMap<String, PrefixLimit>,
    arrivals: u64,
}

/// The updates under one limit.
#[derive(Debug, Default)]
struct PrefixLimit {
    concurrency: usize,
    spacing: Duration,
    rate: Gcra,
    /// A start time that is already paid for and belongs to the first waiting update.
    reserved: Option<Duration>,
    running: BTreeSet<Key>,
    waiting: BTreeMap<Position, Key>,
    positions: BTreeMap<Key, Position>,
}

impl OriginLimits {
    pub(crate) fn new(limits: &BTreeMap<String, OriginLimit>) -> Self {
        let lane = |limit: &OriginLimit| PrefixLimit {
            concurrency: limit.concurrency.unwrap_or(usize::MAX),
            spacing: limit.per_second.map_or(Duration::ZERO, |rate| Duration::from_secs_f64(rate.recip())),
            ..PrefixLimit::default()
        };
        Self { lanes: limits.iter().map(|(prefix, limit)| (prefix.clone(), lane(limit))).collect(), arrivals: 0 }
    }

    /// Replaces the limits, also for waiting updates. Running updates continue.
    ///
    /// Returns the waiting updates that no longer have a limit.
    pub(crate) fn replace(&mut self, now: Duration, limits: &BTreeMap<String, OriginLimit>) -> Vec<Key> {
        let before = std::mem::replace(&mut self.lanes, Self::new(limits).lanes);
        let mut free = Vec::new();
        for (prefix, old) in before {
            // Charge the last start at the new rate.
            let delay = old.rate.delay(now);
            if let Some(lane) = self.lanes.get_mut(&prefix).filter(|_| !delay.is_zero()) {
                lane.rate.acquire((delay + lane.spacing).saturating_sub(old.spacing), now);
            }
            for key in old.running {
                if let Some(lane) = self.lane(&key) {
                    lane.running.insert(key.clone());
                }
            }
            for ((reason, arrival), key) in old.waiting {
                match self.lane(&key) {
                    Some(lane) => lane.wait(&key, reason, arrival),
                    None => free.push(key),
                }
            }
        }
        free
    }

    /// Returns whether the update of `key` may start now. If not, it waits for [`Self::dispatch`].
    pub(crate) fn enter(&mut self, now: Duration, key: &Key, reason: UpdateReason) -> bool {
        let arrival = self.arrivals;
        self.arrivals += 1;
        let Some(lane) = self.lane(key) else { return true };
        if lane.running.contains(key) {
            return true;
        }
        if lane.waiting.is_empty() && lane.can_start(now) {
            lane.start(now, key.clone());
            return true;
        }
        lane.wait(key, reason, arrival);
        false
    }

    /// Reserves a request outside the updater pool, such as a validation. It counts against the rate but not the
    /// concurrency. Returns the delay before it may start, or `None`, without reserving, if that exceeds `max_wait`.
    pub(crate) fn reserve(&mut self, now: Duration, key: &Key, max_wait: Duration) -> Option<Duration> {
        let Some(lane) = self.lane(key) else { return Some(Duration::ZERO) };
        // A waiting update goes first, or a steady stream of reservations would starve it.
        if lane.waits_for_rate() && lane.reserved.is_none() {
            lane.reserved = Some(lane.next_start(now));
            lane.rate.acquire(lane.spacing, now);
        }
        let delay = Some(lane.rate.delay(now)).filter(|delay| *delay <= max_wait)?;
        lane.rate.acquire(lane.spacing, now);
        Some(delay)
    }

    /// Returns a unique name under the limit of `key`, or `None` if it has no limit. Downloads that bypass the cache enter and
    /// leave with such a ticket, because several may run for one key.
    pub(crate) fn ticket(&mut self, key: &Key) -> Option<Key> {
        self.arrivals += 1;
        Key::new(format!("{}%21ticket-{}", of_prefix(&self.lanes, key)?.0, self.arrivals)).ok()
    }

    /// Removes a finished or abandoned update.
    pub(crate) fn leave(&mut self, key: &Key) {
        if let Some(lane) = self.lane(key) {
            lane.running.remove(key);
            if let Some(position) = lane.positions.remove(key) {
                lane.waiting.remove(&position);
            }
        }
    }

    /// Admits the waiting updates that may start now.
    pub(crate) fn dispatch(&mut self, now: Duration) -> Vec<(Key, UpdateReason)> {
        let mut called = Vec::new();
        for lane in self.lanes.values_mut() {
            while lane.can_start(now) {
                let Some(((reason, _), key)) = lane.waiting.pop_first() else { break };
                lane.positions.remove(&key);
                lane.start(now, key.clone());
                called.push((key, reason));
            }
        }
        called
    }

    /// Returns when the rate next allows a waiting update to start.
    pub(crate) fn next_dispatch(&self, now: Duration) -> Option<Duration> {
        self.lanes.values().filter(|lane| lane.waits_for_rate()).map(|lane| lane.next_start(now)).min()
    }

    fn lane(&mut self, key: &Key) -> Option<&mut PrefixLimit> {
        let prefix = of_prefix(&self.lanes, key)?.0.to_owned();
        self.lanes.get_mut(&prefix)
    }
}

impl PrefixLimit {
    fn can_start(&self, now: Duration) -> bool {
        self.running.len() < self.concurrency && now >= self.next_start(now)
    }

    fn waits_for_rate(&self) -> bool {
        !self.waiting.is_empty() && self.running.len() < self.concurrency
    }

    fn next_start(&self, now: Duration) -> Duration {
        self.reserved.unwrap_or(now + self.rate.delay(now))
    }

    fn start(&mut self, now: Duration, key: Key) {
        self.running.insert(key);
        if self.reserved.take().is_none() {
            self.rate.acquire(self.spacing, now);
        }
    }

    /// Queues `key`. A queued key keeps its position and takes the more urgent reason.
    fn wait(&mut self, key: &Key, reason: UpdateReason, arrival: u64) {
        let position = match self.positions.get(key) {
            Some(&(known, turn)) => (known.min(reason), turn),
            None => (reason, arrival),
        };
        if let Some(old) = self.positions.insert(key.clone(), position) {
            self.waiting.remove(&old);
        }
        self.waiting.insert(position, key.clone());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NOW: Duration = Duration::from_secs(100);

    fn key(text: &str) -> Key {
        Key::new(text).unwrap()
    }

    fn limit(concurrency: Option<usize>, per_second: Option<f64>) -> OriginLimit {
        OriginLimit { concurrency, per_second }
    }

    fn limiter<const N: usize>(limits: [(&str, OriginLimit); N]) -> OriginLimits {
        OriginLimits::new(&limits.map(|(prefix, limit)| (prefix.to_owned(), limit)).into())
    }

    #[test]
    fn the_most_urgent_waiting_update_goes_first_and_other_prefixes_are_not_delayed() {
        let mut limiter = limiter([("a/", limit(Some(1), None)), ("a/b/", limit(Some(1), None))]);
        assert!(limiter.enter(NOW, &key("a/1"), UpdateReason::Refresh));
        assert!(!limiter.enter(NOW, &key("a/2"), UpdateReason::Refresh));
        assert!(!limiter.enter(NOW, &key("a/3"), UpdateReason::Repair));
        assert!(!limiter.enter(NOW, &key("a/4"), UpdateReason::Refresh));
        assert!(limiter.enter(NOW, &key("a/b/1"), UpdateReason::Refresh), "the longest prefix counts");
        assert!(limiter.enter(NOW, &key("b"), UpdateReason::Rebalance), "it has no limit");
        assert!(!limiter.enter(NOW, &key("a/4"), UpdateReason::Request), "a caller waits for it now");
        assert_eq!((limiter.dispatch(NOW), limiter.next_dispatch(NOW)), (vec![], None));
        for (leaves, called) in [
            ("a/1", vec![(key("a/4"), UpdateReason::Request)]),
            ("a/4", vec![(key("a/3"), UpdateReason::Repair)]),
            ("a/3", vec![(key("a/2"), UpdateReason::Refresh)]),
            ("a/2", vec![]),
        ] {
            limiter.leave(&key(leaves));
            assert_eq!(limiter.dispatch(NOW), called);
        }
    }

    #[test]
    fn an_update_that_is_not_wanted_any_more_is_not_called() {
        let mut limiter = limiter([("", limit(Some(1), None))]);
        for (number, entered) in [("1", true), ("2", false), ("3", false)] {
            assert_eq!(limiter.enter(NOW, &key(number), UpdateReason::Request), entered);
        }
        limiter.leave(&key("2"));
        assert_eq!(limiter.dispatch(NOW), []);
        limiter.leave(&key("1"));
        assert_eq!(limiter.dispatch(NOW), [(key("3"), UpdateReason::Request)]);
    }

    #[test]
    fn new_limits_hold_for_what_waits_and_what_runs() {
        let mut limiter = limiter([("", limit(Some(1), None))]);
        for (number, entered) in [("a/1", true), ("a/2", false), ("a/3", false), ("b", false)] {
            assert_eq!(limiter.enter(NOW, &key(number), UpdateReason::Request), entered);
        }
        assert_eq!(limiter.replace(NOW, &BTreeMap::from([("a/".to_owned(), limit(Some(2), None))])), [key("b")]);
        assert_eq!(limiter.dispatch(NOW), [(key("a/2"), UpdateReason::Request)], "a/1 is running still");
        assert_eq!(limiter.replace(NOW, &BTreeMap::new()), [key("a/3")]);
    }

    #[test]
    fn new_limits_allow_no_start_too_soon_after_the_last_one() {
        let mut limiter = limiter([("", limit(None, Some(4.0)))]);
        assert!(limiter.enter(NOW, &key("1"), UpdateReason::Refresh));
        let slower = BTreeMap::from([(String::new(), limit(None, Some(2.0)))]);
        assert_eq!(limiter.replace(NOW, &slower), []);
        let early = NOW + Duration::from_millis(400);
        let due = NOW + Duration::from_millis(500);
        assert!(!limiter.enter(early, &key("2"), UpdateReason::Refresh));
        assert_eq!(
            (limiter.next_dispatch(NOW), limiter.dispatch(due)),
            (Some(due), vec![(key("2"), UpdateReason::Refresh)])
        );
    }

    #[test]
    fn starts_are_spread_over_the_second() {
        let mut limiter = limiter([("", limit(None, Some(4.0)))]);
        assert!(limiter.enter(NOW, &key("1"), UpdateReason::Refresh));
        assert!(!limiter.enter(NOW, &key("2"), UpdateReason::Refresh));
        limiter.leave(&key("1"));
        let next = NOW + Duration::from_millis(250);
        assert_eq!((limiter.dispatch(NOW), limiter.next_dispatch(NOW)), (vec![], Some(next)));
        assert_eq!(limiter.dispatch(next), [(key("2"), UpdateReason::Refresh)]);
        assert!(limiter.enter(next, &key("2"), UpdateReason::Refresh), "it is running already");
        assert_eq!(limiter.next_dispatch(NOW), None);
    }

    #[test]
    fn reservations_share_the_rate_but_not_the_concurrency_and_starve_no_update() {
        let mut limiter = limiter([("", limit(Some(1), Some(1.0)))]);
        let second = Duration::from_secs(1);
        assert!(limiter.enter(NOW, &key("1"), UpdateReason::Refresh));
        assert_eq!(limiter.reserve(NOW, &key("v"), second / 2), None);
        assert_eq!(limiter.reserve(NOW, &key("v"), second), Some(second));
        limiter.leave(&key("1"));
        assert!(!limiter.enter(NOW, &key("2"), UpdateReason::Refresh));
        assert_eq!(limiter.reserve(NOW, &key("v"), 9 * second), Some(3 * second));
        assert_eq!(limiter.dispatch(NOW + second), []);
        assert_eq!(limiter.dispatch(NOW + 2 * second), [(key("2"), UpdateReason::Refresh)]);
    }

    #[derive(Debug, Clone)]
    enum Step {
        Enter(u8, bool),
        Leave(u8),
        Pass(u64),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            (0..12u8, any::<bool>()).prop_map(|(key, urgent)| Step::Enter(key, urgent)),
            (0..12u8).prop_map(Step::Leave),
            (0..400u64).prop_map(Step::Pass),
        ];
        prop::collection::vec(step, 0..200)
    }

    proptest! {
        #[test]
        fn the_limits_hold_and_every_update_gets_in(steps in steps(), concurrency in 1..4usize, rate in 1..20u32) {
            let mut limiter = limiter([("", limit(Some(concurrency), Some(rate.into())))]);
            let spacing = Duration::from_secs_f64(f64::from(rate).recip());
            let mut now = NOW;
            let mut running = BTreeSet::new();
            let mut waiting = BTreeSet::new();
            let mut starts: Vec<Duration> = Vec::new();
            for step in steps {
                match step {
                    Step::Enter(number, urgent) => {
                        let entering = key(&number.to_string());
                        let reason = if urgent { UpdateReason::Request } else { UpdateReason::Refresh };
                        if limiter.enter(now, &entering, reason) {
                            if running.insert(entering) {
                                starts.push(now);
                            }
                        } else {
                            waiting.insert(entering);
                        }
                    }
                    Step::Leave(number) => {
                        let leaving = key(&number.to_string());
                        if running.remove(&leaving) {
                            limiter.leave(&leaving);
                        }
                    }
                    Step::Pass(ms) => now += Duration::from_millis(ms),
                }
                for (called, _) in limiter.dispatch(now) {
                    prop_assert!(waiting.remove(&called));
                    running.insert(called);
                    starts.push(now);
                }
                prop_assert!(running.len() <= concurrency);
            }
            prop_assert!(starts.windows(2).all(|pair| pair[1] - pair[0] >= spacing));
            for _ in 0..12 {
                for leaving in std::mem::take(&mut running) {
                    limiter.leave(&leaving);
                }
                now += spacing;
                running.extend(limiter.dispatch(now).into_iter().map(|(called, _)| called));
                waiting.retain(|key| !running.contains(key));
            }
            prop_assert!(waiting.is_empty());
        }
    }
}
