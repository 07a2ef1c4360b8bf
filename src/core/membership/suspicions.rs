//! Keeps members alive for a [grace period](super::local_health) after the failure detector has given up on them.

use std::{collections::BTreeMap, time::Duration};

use super::{local_health::GRACE_ROUNDS_MAX, observation::Observation};
use crate::{config::Profile, key::NodeName};

/// Returns the longest interval that the failure detector includes in its mean. A longer one is a pause of either side.
pub(crate) fn heartbeat_interval_max(profile: &Profile) -> Duration {
    profile.gossip_interval * 10
}

/// Returns the longest time for which a crashed node counts as alive.
///
/// The idle timeout covers an observer, which is known only by its connections, and the spread of a last heartbeat.
pub(crate) fn detection_time_max(profile: &Profile) -> Duration {
    let mean_interval = heartbeat_interval_max(profile).max(profile.first_interval);
    let silence = mean_interval.saturating_mul(profile.phi_threshold.ceil() as u32);
    silence.saturating_add(profile.gossip_interval * GRACE_ROUNDS_MAX + profile.idle_timeout)
}

/// The failure detector's verdict on one incarnation.
#[derive(Debug)]
pub(crate) struct Detection {
    pub(crate) seen: Observation,
    pub(crate) heartbeat: u64,
    pub(crate) grace: Duration,
}

/// The members that count as alive.
#[derive(Debug, Default)]
pub(crate) struct Suspicions(BTreeMap<NodeName, Live>);

#[derive(Debug)]
struct Live {
    incarnation: u64,
    heartbeat: u64,
    suspected_since: Option<Duration>,
}

impl Suspicions {
    /// Returns the observations, in which suspected members are still alive. It never revives a member.
    ///
    /// `detections` must be sorted by name and incarnation.
    pub(crate) fn review(&mut self, now: Duration, detections: Vec<Detection>) -> Vec<Observation> {
        let before = std::mem::take(&mut self.0);
        let mut observations = Vec::with_capacity(detections.len());
        let mut detections = detections.into_iter().peekable();
        while let Some(Detection { mut seen, heartbeat, grace }) = detections.next() {
            let has_restarted = detections.peek().is_some_and(|next| next.seen.name == seen.name);
            let suspected_since = before
                .get(&seen.name)
                .filter(|live| !seen.alive && !has_restarted && live.incarnation == seen.incarnation)
                // The detector needs two heartbeats in a row to change its verdict, but one is a sign of life.
                .map(|live| live.suspected_since.filter(|_| live.heartbeat == heartbeat).unwrap_or(now));
            seen.alive |= suspected_since.is_some_and(|since| now < since + grace);
            if seen.alive {
                self.0.insert(seen.name.clone(), Live { incarnation: seen.incarnation, heartbeat, suspected_since });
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
        Detection { seen, heartbeat, grace: Duration::from_secs(grace_seconds) }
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

    #[test]
    fn a_restart_ends_the_grace_period() {
        let mut suspicions = Suspicions::default();
        suspicions.review(Duration::ZERO, vec![detection(1, true, 0, 9)]);
        let seen = suspicions.review(Duration::ZERO, vec![detection(1, false, 0, 9), detection(2, false, 0, 9)]);
        assert!(seen.iter().all(|seen| !seen.alive));
    }
}
