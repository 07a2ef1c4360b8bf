//! One walk over all keys of this node, spread over the scrub interval. It survives restarts.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::key::Key;

/// How far the walk has come.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pass {
    /// When it began, in milliseconds since the Unix epoch.
    pub(crate) began_ms: u64,
    /// The number of keys that were checked.
    pub(crate) checked: u64,
    /// The last one.
    pub(crate) after: Option<Key>,
}

impl Pass {
    pub(crate) fn new(began_ms: u64) -> Self {
        Self { began_ms, checked: 0, after: None }
    }

    /// Takes the wall clock as it is now. If it was ahead when the pass began, the rest is spread over one more
    /// interval at most; otherwise nothing would be due until the clock reaches that time again.
    pub(crate) fn keep_time(&mut self, now_ms: u64) {
        self.began_ms = self.began_ms.min(now_ms);
    }

    /// Returns how long until the next key is due, if this node holds `held` keys and all have to be checked within
    /// `interval`. A pass that is late, for instance after an absence, does not pause.
    pub(crate) fn due_in(&self, now_ms: u64, held: usize, interval: Duration) -> Duration {
        let keys = (held as u64).max(self.checked + 1);
        let share = interval.mul_f64((self.checked + 1) as f64 / keys as f64);
        let passed = Duration::from_millis(now_ms.saturating_sub(self.began_ms));
        share.saturating_sub(passed)
    }

    /// Records that `key` was checked.
    pub(crate) fn checked(&mut self, key: Key) {
        self.checked += 1;
        self.after = Some(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_secs(100);

    #[test]
    fn the_keys_are_spread_over_the_interval_and_what_was_missed_is_done_at_once() {
        let mut pass = Pass::new(1_000);
        let mut now = 1_000;
        for number in 1..=10u64 {
            let due = pass.due_in(now, 10, INTERVAL);
            assert_eq!(due, INTERVAL / 10);
            now += 10_000;
            assert_eq!(pass.due_in(now, 10, INTERVAL), Duration::ZERO);
            pass.checked(Key::new(number.to_string()).unwrap());
        }
        let mut late = Pass::new(1_000);
        for number in 0..5 {
            assert_eq!(late.due_in(51_000, 10, INTERVAL), Duration::ZERO, "{number} of the five that are due");
            late.checked(Key::new("k").unwrap());
        }
        assert_eq!(late.due_in(51_000, 10, INTERVAL), INTERVAL / 10);
        assert_eq!(late.due_in(0, 0, INTERVAL), INTERVAL, "no key");
    }

    #[test]
    fn a_clock_that_was_far_ahead_for_a_moment_does_not_stop_the_walk() {
        let mut pass = Pass::new(9_000_000_000);
        let mut now = 1_000;
        let mut checked = 0;
        for _ in 0..200 {
            now += 1_000;
            pass.keep_time(now);
            if pass.due_in(now, 10, INTERVAL).is_zero() {
                pass.checked(Key::new("k").unwrap());
                checked += 1;
            }
        }
        assert!(checked >= 10, "{checked}");
    }
}
