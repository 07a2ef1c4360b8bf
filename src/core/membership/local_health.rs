//! Local health: how late this node's own gossip rounds start, and what follows from that.
//!
//! A node that lacks CPU time reads heartbeats late, and would blame the silence on its peers. So lateness earns a
//! *grace period*, which a suspected member gets before it counts as dead (Dadgar et al., "Lifeguard: Local Health
//! Awareness for More Accurate Failure Detection", 2018). A node that stays late also limits the requests that it
//! starts in each round. A punctual node has no grace period and no limit.
//!
//! So a cluster stays together while an application's tasks wait seconds for their turn; `tests/embed/overload.rs` checks that.

use crate::config::Profile;
use std::time::Duration;

/// A round may start late by this fraction of the interval, which covers ordinary scheduling delays.
const TOLERANCE_DIVISOR: u32 = 4;
/// A heartbeat passes about this many tasks at both ends, and each may wait as long as the round did.
const GRACE_PER_LAG: u32 = 8;
/// Each round takes this fraction of the interval off the grace period.
const RECOVERY_DIVISOR: u32 = 4;
/// The longest grace period. It must end while gossip still carries the suspected member.
/// That is 6.4 s with the profile `lan`, and 32 s with `wan`.
const GRACE_ROUNDS_MAX: u32 = 32;
/// A gap between two rounds counts as a stall from this many intervals on. That is the length of a cache's lease.
const STALL_ROUNDS: u32 = 4;
/// Nodes that share a machine have shorter rounds, but are delayed no less.
const STALL_MIN: Duration = Duration::from_millis(800);
/// Requests for each round when throttling begins, and the least that a node always starts.
const QUOTA_FIRST: usize = 256;
const QUOTA_MIN: usize = 32;

/// The recent punctuality of this node. Times are on any monotonic clock.
#[derive(Debug)]
pub(crate) struct LocalHealth {
    interval: Duration,
    next_round: Duration,
    grace: Duration,
    missed_last_round: bool,
    quota: Option<usize>,
}

impl LocalHealth {
    /// Creates the state of a healthy node whose first round is due after `interval`.
    pub(crate) fn new(now: Duration, interval: Duration) -> Self {
        Self { interval, next_round: now + interval, grace: Duration::ZERO, missed_last_round: false, quota: None }
    }

    /// Records the start of a round, and how much of the previous round's quota was left.
    pub(crate) fn start_round(&mut self, now: Duration, unused_quota: usize) {
        let missed_round = now >= self.next_round + self.interval;
        self.quota = match self.quota {
            // A single delay, such as a suspension of the process, is no overload.
            None => (missed_round && self.missed_last_round).then_some(QUOTA_FIRST),
            Some(quota) if missed_round => Some((quota / 2).max(QUOTA_MIN)),
            // Releasing all waiting requests at once would bring the overload back.
            Some(quota) => (unused_quota == 0).then_some(quota.saturating_add(quota / 2)),
        };
        self.grace = self.grace(now).saturating_sub(self.interval / RECOVERY_DIVISOR);
        self.next_round = now + self.interval;
        self.missed_last_round = missed_round;
    }

    /// Returns the length of the stall, if a round that starts `now` ends one.
    pub(crate) fn stall(&self, now: Duration) -> Option<Duration> {
        let gap = (now + self.interval).saturating_sub(self.next_round);
        (gap >= stall_min(self.interval)).then_some(gap)
    }

    /// Returns this node's grace period. A round that is overdue counts before it starts.
    pub(crate) fn grace(&self, now: Duration) -> Duration {
        let lag = now.saturating_sub(self.next_round + self.interval / TOLERANCE_DIVISOR);
        (self.grace + lag * GRACE_PER_LAG).min(self.interval * GRACE_ROUNDS_MAX)
    }

    /// Returns the grace period for a member that has announced its own, because either end can delay a heartbeat.
    pub(crate) fn grace_for(&self, now: Duration, announced: Duration) -> Duration {
        announced.clamp(self.grace(now), self.interval * GRACE_ROUNDS_MAX)
    }

    /// Returns how many requests may start in this round, or `None` if there is no limit.
    pub(crate) fn quota(&self) -> Option<usize> {
        self.quota
    }
}

/// Returns the longest grace period.
pub(crate) fn grace_max(profile: &Profile) -> Duration {
    profile.gossip_interval * GRACE_ROUNDS_MAX
}

/// Returns the shortest gap between two rounds that counts as a stall.
pub(super) fn stall_min(interval: Duration) -> Duration {
    STALL_MIN.max(interval * STALL_ROUNDS)
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(200);

    /// Runs a round for each lag in milliseconds, with more requests than any quota. Returns the final grace period.
    fn run(health: &mut LocalHealth, lags: &[u64]) -> Duration {
        for lag in lags {
            health.start_round(health.next_round + Duration::from_millis(*lag), 0);
        }
        health.grace(health.next_round)
    }

    fn healthy() -> LocalHealth {
        LocalHealth::new(Duration::ZERO, INTERVAL)
    }

    #[test]
    fn ordinary_delays_change_nothing() {
        let mut health = healthy();
        assert_eq!((run(&mut health, &[50; 1000]), health.quota()), (Duration::ZERO, None));
    }

    #[test]
    fn the_grace_period_grows_with_lateness_up_to_a_bound_and_ends_after_recovery() {
        let mut health = healthy();
        assert!(run(&mut health, &[150]) < run(&mut health, &[150]));
        assert!(run(&mut health, &[3_600_000; 10]) <= INTERVAL * GRACE_ROUNDS_MAX);
        assert!(run(&mut health, &[0; 64]) > INTERVAL * 8);
        assert_eq!(run(&mut health, &[0; 64]), Duration::ZERO);
    }

    #[test]
    fn a_suspension_counts_before_the_next_round_and_throttles_nothing() {
        let mut health = healthy();
        assert_eq!(health.grace(Duration::from_secs(5)), INTERVAL * GRACE_ROUNDS_MAX);
        run(&mut health, &[5000]);
        assert_eq!(health.quota(), None);
    }

    #[test]
    fn a_late_round_is_no_stall() {
        assert_eq!([799, 800].map(|ms| healthy().stall(Duration::from_millis(ms)).is_some()), [false, true]);
    }

    #[test]
    fn a_late_member_gets_the_grace_period_that_it_announces_within_the_bound() {
        assert_eq!(healthy().grace_for(Duration::ZERO, INTERVAL), INTERVAL);
        assert_eq!(healthy().grace_for(Duration::ZERO, Duration::MAX), INTERVAL * GRACE_ROUNDS_MAX);
    }

    #[test]
    fn the_quota_shrinks_while_rounds_are_missed_and_grows_until_no_request_waits() {
        let mut health = healthy();
        let quotas = [200, 200, 200, 200, 200, 200, 0, 0].map(|lag| {
            run(&mut health, &[lag]);
            health.quota()
        });
        assert_eq!(quotas, [None, Some(256), Some(128), Some(64), Some(32), Some(32), Some(48), Some(72)]);
        health.start_round(health.next_round, 1);
        assert_eq!(health.quota(), None);
    }
}
