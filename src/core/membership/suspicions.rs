//! Keeps members alive for a [grace period](super::local_health) after the failure detector has given up on them.
//!
//! Also keeps a member dead until its announcements have caught up. Its heartbeat travels ahead of them, and calls would wait for one that
//! has stepped aside meanwhile.

use std::{collections::BTreeMap, time::Duration};

use super::{local_health::grace_max, observation::Observation};
use crate::{config::Profile, key::NodeName};

/// Returns the longest interval that the failure detector includes in its mean. A longer one is a pause of either side.
pub(crate) fn heartbeat_interval_max(profile: &Profile) -> Duration {
    profile.gossip_interval * 10
}

/// Returns the longest time for which a crashed node counts as alive at a node that does not stall.
///
/// The idle timeout covers an observer, which is known only by its connections, and the spread of a last heartbeat.
pub(crate) fn detection_time_max(profile: &Profile) -> Duration {
    let mean_interval = heartbeat_interval_max(profile).max(profile.first_interval);
    let silence = mean_interval.saturating_mul(profile.phi_threshold.ceil() as u32);
    silence.saturating_add(grace_max(profile) + profile.idle_timeout)
}

/// What shows that a member still runs, although it counts as dead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SignOfLife {
    /// Something has come from its address. It may be unable to receive.
    Packet,
    /// It has proved its name in reply to this node.
    Answer,
}

/// The failure detector's verdict on one incarnation.
#[derive(Debug)]
pub(crate) struct Detection {
    pub(crate) seen: Observation,
    pub(crate) heartbeat: u64,
    pub(crate) grace: Duration,
    /// The version of its announcements that this node has.
    pub(crate) version: u64,
    /// The highest version that any node has reported.
    pub(crate) reported_version: u64,
}

/// The members that count as alive, and those that once did.
#[derive(Debug, Default)]
pub(crate) struct Suspicions {
    live: BTreeMap<NodeName, Live>,
    dead: BTreeMap<NodeName, Dead>,
}

#[derive(Debug)]
struct Dead {
    incarnation: u64,
    /// The version that was reported when its heartbeats came back. Later ones do not count, or a slow member could never catch up.
    awaited_version: Option<u64>,
}

#[derive(Debug)]
struct Live {
    incarnation: u64,
    heartbeat: u64,
    suspected_since: Option<Duration>,
}

impl Suspicions {
    /// Returns the observations, in which suspected members are still alive. It never revives a member.
    ///
    /// `now` is the [running time](super::RunningTime). `detections` must be sorted by name and incarnation.
    pub(crate) fn review(&mut self, now: Duration, detections: Vec<Detection>) -> Vec<Observation> {
        let before = std::mem::take(self);
        let mut observations = Vec::with_capacity(detections.len());
        let mut detections = detections.into_iter().peekable();
        while let Some(Detection { mut seen, heartbeat, grace, version, reported_version }) = detections.next() {
            let incarnation = seen.incarnation;
            let has_restarted = detections.peek().is_some_and(|next| next.seen.name == seen.name);
            let live = before.live.get(&seen.name).filter(|live| live.incarnation == incarnation);
            let dead = before.dead.get(&seen.name).filter(|dead| dead.incarnation == incarnation);
            let suspected_since = live
                .filter(|_| !seen.alive && !has_restarted)
                // The detector needs two heartbeats in a row to change its verdict, but one is a sign of life.
                .map(|live| live.suspected_since.filter(|_| live.heartbeat == heartbeat).unwrap_or(now));
            let awaited_version =
                dead.filter(|_| seen.alive).map(|dead| dead.awaited_version.unwrap_or(reported_version));
            seen.alive |= suspected_since.is_some_and(|since| now < since + grace);
            seen.alive &= awaited_version.is_none_or(|awaited| version >= awaited);
            if seen.alive {
                self.live.insert(seen.name.clone(), Live { incarnation, heartbeat, suspected_since });
            } else if live.is_some() || dead.is_some() {
                self.dead.insert(seen.name.clone(), Dead { incarnation, awaited_version });
            }
            observations.push(seen);
        }
        observations
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::membership::node_info::{AdvertisedState, tests::facts};

    fn detection(incarnation: u64, alive: bool, heartbeat: u64, grace_seconds: u64) -> Detection {
        let name = NodeName::new("a").unwrap();
        let address = ([127, 0, 0, 1], 1).into();
        let seen = Observation { name, incarnation, address, alive, facts: facts(AdvertisedState::Serving) };
        Detection { seen, heartbeat, grace: Duration::from_secs(grace_seconds), version: 1, reported_version: 1 }
    }

    /// Returns whether a member that was alive still is, in each second of suspicion with this heartbeat and grace.
    fn suspected<const N: usize>(seconds: [(u64, u64); N]) -> [bool; N] {
        let mut suspicions = Suspicions::default();
        let mut now = Duration::ZERO;
        suspicions.review(now, vec![detection(1, true, 0, 0)]);
        seconds.map(|(heartbeat, grace)| {
            now += Duration::from_secs(1);
            suspicions.review(now, vec![detection(1, false, heartbeat, grace)])[0].alive
        })
    }

    #[test]
    fn without_a_grace_period_a_suspect_is_dead_at_once_and_a_later_one_does_not_revive_it() {
        assert_eq!(suspected([(0, 0), (0, 9)]), [false, false]);
    }

    #[test]
    fn a_suspect_dies_after_a_grace_period_without_any_heartbeat() {
        assert_eq!(suspected([(0, 2); 3]), [true, true, false]);
        assert_eq!(suspected([(0, 2), (1, 2), (1, 2), (1, 2)]), [true, true, true, false]);
    }

    /// Returns whether a member counts as alive after each verdict, with its version here and the reported one.
    fn verdicts<const N: usize>(rounds: [(bool, u64, u64); N]) -> [bool; N] {
        let mut suspicions = Suspicions::default();
        rounds.map(|(alive, version, reported_version)| {
            let detection = Detection { version, reported_version, ..detection(1, alive, 0, 0) };
            suspicions.review(Duration::ZERO, vec![detection])[0].alive
        })
    }

    #[test]
    fn a_dead_member_returns_with_the_announcements_that_it_had_by_then() {
        let rounds = [(true, 1, 1), (false, 1, 1), (true, 1, 5), (true, 4, 6), (true, 5, 7)];
        assert_eq!(verdicts(rounds), [true, false, false, false, true]);
    }

    #[test]
    fn a_member_that_has_not_died_may_lag_behind() {
        assert_eq!(verdicts([(false, 1, 2), (true, 1, 3), (true, 1, 4)]), [false, true, true]);
    }

    #[test]
    fn a_restart_ends_the_grace_period() {
        let mut suspicions = Suspicions::default();
        suspicions.review(Duration::ZERO, vec![detection(1, true, 0, 9)]);
        let seen = suspicions.review(Duration::ZERO, vec![detection(1, false, 0, 9), detection(2, false, 0, 9)]);
        assert!(seen.iter().all(|seen| !seen.alive));
    }
}
