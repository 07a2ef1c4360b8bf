//! Schedules refreshes, and adapts each key's interval to how often it changes.
//!
//! Invariants: a key is due once at a time; after an update it is not due before its interval is
//! over; the interval stays between the policy's `min` and `max`. A key that is no longer held is
//! removed when it is due.
//!
//! After a restart, keys are idle until used, and due at a random time within their interval. A key with an unreachable
//! holder, or one of an older release, counts as used.

use std::{collections::BTreeMap, time::Duration};

use crate::{config::RefreshPolicy, key::Key, util::expiry_map::ExpiryMap};

/// The times at which keys are due, on a monotonic clock.
#[derive(Debug, Default)]
pub(crate) struct Schedule {
    due: ExpiryMap,
    intervals: BTreeMap<Key, Duration>,
    /// When each key was first found missing at its origin.
    deleted: BTreeMap<Key, Duration>,
    /// When keys have to be refreshed even if they are idle. Only policies with an idle interval have entries.
    idle_due: BTreeMap<Key, Duration>,
}

impl Schedule {
    /// Adds a key of unknown age, or applies a changed policy. `chance`, in `0.0..1.0`, picks the due time within the
    /// interval, which spreads out the refreshes after a restart.
    pub(crate) fn learn(&mut self, now: Duration, key: &Key, policy: &RefreshPolicy, chance: f64) {
        if let Some(idle) = policy.idle {
            let due = self.idle_due.entry(key.clone()).or_insert(now + idle.mul_f64(chance));
            *due = (*due).min(now + idle);
        }
        let allowed = policy.shortest()..=policy.longest();
        if self.intervals.get(key).is_none_or(|interval| !allowed.contains(interval)) {
            self.set(key, now + policy.interval.mul_f64(chance), policy.interval);
        }
    }

    /// Records that the key was brought up to date, and whether that changed it, if that is known.
    pub(crate) fn refreshed(
        &mut self,
        now: Duration,
        key: &Key,
        policy: &RefreshPolicy,
        changed: Option<bool>,
        chance: f64,
    ) {
        self.deleted.remove(key);
        self.idle_due.extend(policy.idle.map(|idle| (key.clone(), now + idle)));
        let interval = self.intervals.get(key).copied().unwrap_or(policy.interval);
        let interval = match changed {
            Some(true) => interval / 2,
            Some(false) => interval.saturating_mul(2),
            None => interval,
        };
        let interval = interval.min(policy.longest()).max(policy.shortest());
        self.set(key, now + interval + interval.mul_f64(policy.jitter * chance), interval);
    }

    /// Returns the most overdue key, and reschedules it one interval later.
    pub(crate) fn take_due(&mut self, now: Duration) -> Option<Key> {
        let key = self.due.due(now).next()?.clone();
        let interval = self.intervals[&key];
        self.set(&key, now + interval, interval);
        Some(key)
    }

    /// Postpones `key` to at least `until`.
    pub(crate) fn postpone(&mut self, key: &Key, until: Duration) {
        if self.due.get(key).is_some_and(|due| due < until) {
            self.due.set(key, until);
        }
    }

    /// Records that the origin lacks `key`, and returns when that was first seen.
    pub(crate) fn deleted(&mut self, now: Duration, key: &Key) -> Duration {
        *self.deleted.entry(key.clone()).or_insert(now)
    }

    /// Returns when the origin was first found to lack `key`, unless it has come back.
    pub(crate) fn deleted_since(&self, key: &Key) -> Option<Duration> {
        self.deleted.get(key).copied()
    }

    /// Returns whether a due refresh may be skipped if `key` is idle.
    pub(crate) fn may_skip(&self, now: Duration, key: &Key) -> bool {
        self.idle_due.get(key).is_some_and(|due| now < *due) && !self.deleted.contains_key(key)
    }

    /// Makes `key` due at this time, if it would be due later.
    pub(crate) fn advance_to(&mut self, key: &Key, at: Duration) {
        if self.due.get(key).is_some_and(|due| at < due) {
            self.due.set(key, at);
        }
    }

    /// Returns the time until `key` is due.
    pub(crate) fn due_in(&self, now: Duration, key: &Key) -> Option<Duration> {
        self.due.get(key).map(|due| due.saturating_sub(now))
    }

    pub(crate) fn forget(&mut self, key: &Key) {
        self.due.remove(key);
        self.intervals.remove(key);
        self.idle_due.remove(key);
        self.deleted.remove(key);
    }

    fn set(&mut self, key: &Key, due: Duration, interval: Duration) {
        self.due.set(key, due);
        self.intervals.insert(key.clone(), interval);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const NOW: Duration = Duration::from_secs(1_000);
    const MINUTE: Duration = Duration::from_secs(60);

    fn key(text: &str) -> Key {
        Key::new(text).unwrap()
    }

    fn policy(min: u32, max: u32) -> RefreshPolicy {
        let mut policy = RefreshPolicy::every(MINUTE);
        policy.min = Some(MINUTE / min);
        policy.max = Some(MINUTE * max);
        policy
    }

    #[test]
    fn keys_that_are_found_at_a_start_are_spread_over_the_interval() {
        let mut schedule = Schedule::default();
        let policy = RefreshPolicy::every(MINUTE);
        for number in 0..100 {
            schedule.learn(NOW, &key(&number.to_string()), &policy, f64::from(number) / 100.0);
        }
        schedule.learn(NOW + MINUTE, &key("0"), &policy, 0.5);
        let due_by = |schedule: &mut Schedule, at| std::iter::from_fn(|| schedule.take_due(at)).count();
        assert_eq!(due_by(&mut schedule, NOW), 1);
        assert_eq!(due_by(&mut schedule, NOW + MINUTE / 2), 50);
        assert_eq!(due_by(&mut schedule, NOW + MINUTE - Duration::from_millis(1)), 49);
    }

    #[test]
    fn the_interval_follows_how_often_the_key_changes() {
        let mut schedule = Schedule::default();
        let mut now = NOW;
        for (changed, factor) in [
            (None, 1.0),
            (Some(true), 0.5),
            (Some(true), 0.25),
            (Some(true), 0.25),
            (None, 0.25),
            (Some(false), 0.5),
            (Some(false), 1.0),
            (Some(false), 2.0),
            (Some(false), 2.0),
        ] {
            schedule.refreshed(now, &key("k"), &policy(4, 2), changed, 0.0);
            let due = now + MINUTE.mul_f64(factor);
            assert_eq!(schedule.take_due(due - Duration::from_nanos(1)), None);
            assert_eq!(schedule.take_due(due), Some(key("k")));
            now = due;
        }
        schedule.forget(&key("k"));
        assert_eq!(schedule.take_due(now + MINUTE * 100), None);
    }

    #[test]
    fn another_policy_applies_to_keys_that_are_known() {
        let mut schedule = Schedule::default();
        let k = key("k");
        schedule.learn(NOW, &k, &RefreshPolicy::every(60 * MINUTE), 0.5);
        schedule.learn(NOW, &k, &RefreshPolicy::every(MINUTE), 0.5);
        assert_eq!(schedule.due_in(NOW, &k), Some(MINUTE / 2));
    }

    #[test]
    fn a_key_whose_origin_asks_for_patience_is_due_later_and_a_forgotten_one_never() {
        let mut schedule = Schedule::default();
        schedule.learn(NOW, &key("k"), &policy(1, 1), 0.5);
        schedule.postpone(&key("k"), NOW + 9 * MINUTE);
        schedule.postpone(&key("k"), NOW);
        schedule.postpone(&key("forgotten"), NOW);
        assert_eq!(schedule.take_due(NOW + 8 * MINUTE), None);
        assert_eq!(schedule.take_due(NOW + 9 * MINUTE), Some(key("k")));
    }

    #[test]
    fn a_key_that_its_origin_has_deleted_is_due_when_it_may_go() {
        let mut schedule = Schedule::default();
        let policy = policy(1, 1);
        let k = key("k");
        schedule.learn(NOW, &k, &policy, 1.0);
        assert_eq!(schedule.deleted(NOW, &k), NOW);
        assert_eq!(schedule.deleted(NOW + MINUTE, &k), NOW, "the first time counts");
        schedule.advance_to(&k, NOW + MINUTE / 2);
        schedule.advance_to(&k, NOW + MINUTE);
        assert_eq!(schedule.due_in(NOW, &k), Some(MINUTE / 2));
        schedule.refreshed(NOW + MINUTE, &k, &policy, None, 0.0);
        assert_eq!(schedule.deleted(NOW + 2 * MINUTE, &k), NOW + 2 * MINUTE, "it had come back");
    }

    #[test]
    fn an_idle_key_may_be_skipped_until_its_idle_interval_is_over() {
        let mut schedule = Schedule::default();
        let mut policy = policy(1, 1);
        let k = key("k");
        schedule.learn(NOW, &k, &policy, 0.5);
        assert!(!schedule.may_skip(NOW, &k), "the policy has no idle interval");
        policy.idle = Some(10 * MINUTE);
        let skips = |schedule: &Schedule| [4, 5, 10].map(|minutes| schedule.may_skip(NOW + minutes * MINUTE, &k));
        schedule.learn(NOW, &k, &policy, 0.5);
        schedule.learn(NOW + MINUTE, &k, &policy, 0.9);
        assert_eq!(skips(&schedule), [true, false, false]);
        schedule.refreshed(NOW, &k, &policy, None, 0.0);
        assert_eq!(skips(&schedule), [true, true, false]);
        schedule.deleted(NOW, &k);
        assert_eq!(skips(&schedule), [false; 3]);
    }

    proptest! {
        #[test]
        fn no_key_is_due_twice_within_its_shortest_interval(
            steps in prop::collection::vec((0..3u8, 0..120u64, prop::option::of(any::<bool>()), 0.0..1.0f64), 1..200),
        ) {
            let mut schedule = Schedule::default();
            let mut now = NOW;
            let policy = policy(4, 4);
            let mut last: BTreeMap<Key, Duration> = BTreeMap::new();
            for (number, seconds, changed, chance) in steps {
                now += Duration::from_secs(seconds);
                let touched = key(&number.to_string());
                schedule.learn(now, &touched, &policy, chance);
                while let Some(due) = schedule.take_due(now) {
                    if let Some(before) = last.insert(due.clone(), now) {
                        prop_assert!(now - before >= policy.shortest());
                    }
                    schedule.refreshed(now, &due, &policy, changed, chance);
                }
                prop_assert!(schedule.intervals.keys().all(|key| schedule.due.get(key).is_some()));
            }
        }
    }
}
