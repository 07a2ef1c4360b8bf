//! Decides whether a copy may be served without a validation (RFC 9111, section 4.2). Every source uses this one rule.

use std::time::Duration;

use crate::provider::{
    expiry::{CacheMeta, Lifetime},
    tier::is_confirmed_within,
};

/// Up to this age, a copy that was fetched for a request satisfies any maximum age.
pub(crate) const JUST_FETCHED: Duration = Duration::from_secs(1);
/// The minimum time between overlapping checks of one key. So a silent origin gets at most twenty before the first has failed.
const OVERLAP_INTERVAL: Duration = Duration::from_secs(1);

/// What is known about the age of a copy. The default stands for one that has not been looked at.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct CopyAge {
    pub(crate) meta: CacheMeta,
    /// The time since its last fetch or validation.
    pub(crate) confirmed: Option<Duration>,
    /// Whether it was fetched for this request.
    pub(crate) is_fetched: bool,
    /// How long the request has waited for that fetch, which is part of the copy's age.
    pub(crate) waited: Duration,
}

impl CopyAge {
    pub(crate) fn own(&self) -> Duration {
        self.confirmed.unwrap_or_default()
    }

    /// Returns how long after its fetch or validation the copy is fresh, or `None` if it never expires.
    pub(crate) fn max_age(&self, lifetime: Lifetime) -> Option<Duration> {
        match lifetime {
            Lifetime::Forever => None,
            Lifetime::Fixed(max_age) => Some(max_age),
            Lifetime::AtMost(limit) => Some(self.meta.lifetime().min(limit)),
            Lifetime::Origin => Some(self.meta.lifetime().saturating_sub(self.meta.initial_age)),
        }
    }
}

/// Returns the maximum age to validate `copy` with, or `None` if it is fresh. `limit` is the maximum age that the client demands.
pub(crate) fn needs_validation(lifetime: Lifetime, limit: Option<Duration>, copy: &CopyAge) -> Option<Duration> {
    let max_age = copy.max_age(lifetime)?.min(limit.unwrap_or(Duration::MAX));
    // A copy from an upstream tier may be old although it has just been fetched.
    let was_fresh_on_arrival = is_confirmed_within(copy.own(), copy.waited.saturating_add(max_age));
    let is_new = copy.is_fetched && (limit.is_none() || copy.own() <= JUST_FETCHED || was_fresh_on_arrival);
    let is_fresh = is_new || copy.confirmed.is_some_and(|age| age < max_age);
    (!is_fresh).then_some(max_age)
}

/// Which check of the origin a request waits for, if one is already running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Joining {
    Running,
    /// The one that starts when that has ended.
    Next,
    /// One that starts now, beside it.
    Concurrent,
}

/// Chooses the check for a request that accepts `max_age`. The latest one began `running_for` ago.
pub(crate) fn choose_check(max_age: Duration, running_for: Duration, may_overlap: bool) -> Joining {
    if running_for < max_age {
        Joining::Running
    } else if may_overlap && !max_age.is_zero() && running_for >= OVERLAP_INTERVAL {
        Joining::Concurrent
    } else {
        Joining::Next
    }
}

#[cfg(test)]
mod tests {
    use super::{Lifetime::*, *};

    #[test]
    fn a_request_with_a_maximum_age_waits_for_one_check() {
        for (max_age, running_for, may_overlap, expected) in [
            (60_000, 3_000, false, Joining::Running),
            (2_000, 2_000, true, Joining::Concurrent),
            (2_000, 2_000, false, Joining::Next),
            (10, 999, true, Joining::Next),
            (0, 0, true, Joining::Next),
            (0, 3_000, true, Joining::Next),
        ] {
            let chosen = choose_check(Duration::from_millis(max_age), Duration::from_millis(running_for), may_overlap);
            assert_eq!(chosen, expected, "{max_age} {running_for} {may_overlap}");
        }
    }

    #[test]
    fn a_copy_expires_by_the_rule_its_origin_and_the_client() {
        let s = Duration::from_secs;
        let meta = CacheMeta { explicit: Some(s(100)), initial_age: s(30) };
        for (lifetime, limit, age, is_fetched, expected) in [
            (Forever, Some(0), None, false, None),
            (Origin, None, Some(69), false, None),
            (Origin, None, Some(70), false, Some(70)),
            (Origin, None, None, false, Some(70)),
            (AtMost(s(60)), None, Some(60), false, Some(60)),
            (Fixed(s(500)), None, Some(499), false, None),
            (Fixed(s(500)), Some(0), Some(0), false, Some(0)),
            (Fixed(s(0)), None, Some(9), true, None),
            (Origin, Some(5), Some(9), true, Some(5)),
        ] {
            let copy = CopyAge { meta, confirmed: age.map(s), is_fetched, waited: Duration::ZERO };
            assert_eq!(needs_validation(lifetime, limit.map(s), &copy), expected.map(s), "{lifetime:?} {copy:?}");
        }
    }
}
