//! Measures the clock skew of other members (pure).
//!
//! Each member periodically announces its wall clock. The comparison includes the gossip delay, so only skew above
//! [`SKEW_MAX`] is reported. Clocks affect only the order of intents and the expiry of certificates.

use std::{collections::BTreeMap, time::Duration};

use serde::Serialize;

use crate::key::NodeName;

/// How often a node announces its clock by gossip.
pub(crate) const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(15);
/// How often a node announces its clock in etcd, where each announcement is a write that all members
/// receive.
#[cfg(feature = "etcd-coordination")]
pub(crate) const ETCD_ANNOUNCE_INTERVAL: Duration = Duration::from_secs(60);
/// A difference beyond this is reported.
pub(crate) const SKEW_MAX: Duration = Duration::from_secs(60);

/// A member whose wall clock is far from that of the node that reports it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct ClockDifference {
    /// The member.
    pub node: NodeName,
    /// How far its clock is ahead, in seconds, to about a quarter of a minute; negative if it is behind.
    pub ahead_seconds: i64,
}

/// The last reading of each member, and how far it was from this node's clock when it arrived.
#[derive(Debug, Default)]
pub(crate) struct Clocks {
    told: BTreeMap<NodeName, (u64, i64)>,
}

impl Clocks {
    /// Takes the readings of all live members, at `now_ms` of this node's clock. A reading that was
    /// there before is not compared again, because it has only become older.
    pub(crate) fn observe(&mut self, now_ms: u64, live: &[(&NodeName, u64)]) {
        self.compare(live, |clock| clock - i128::from(now_ms));
    }

    /// Like [`Self::observe`], for readings of unknown age. A clock that seems to be behind may be correct.
    #[cfg(feature = "etcd-coordination")]
    pub(crate) fn observe_old(&mut self, now_ms: u64, live: &[(&NodeName, u64)]) {
        self.compare(live, |clock| (clock - i128::from(now_ms)).max(0));
    }

    fn compare(&mut self, live: &[(&NodeName, u64)], ahead_ms: impl Fn(i128) -> i128) {
        self.told.retain(|name, _| live.iter().any(|(other, _)| *other == name));
        for (name, clock) in live {
            if self.told.get(*name).is_none_or(|(before, _)| before != clock) {
                let ahead = ahead_ms((*clock).into()).clamp(i64::MIN.into(), i64::MAX.into()) as i64;
                self.told.insert((*name).clone(), (*clock, ahead));
            }
        }
    }

    /// Returns the members whose clocks are far off, by name.
    pub(crate) fn far(&self) -> Vec<ClockDifference> {
        let far = |ahead_ms: i64| u128::from(ahead_ms.unsigned_abs()) > SKEW_MAX.as_millis();
        let members = self.told.iter().filter(|(_, (_, ahead))| far(*ahead));
        members.map(|(node, (_, ahead))| ClockDifference { node: node.clone(), ahead_seconds: ahead / 1000 }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: u64 = 1_800_000_000_000;

    fn far(clocks: &Clocks) -> Vec<(String, i64)> {
        clocks.far().into_iter().map(|found| (found.node.to_string(), found.ahead_seconds)).collect()
    }

    #[test]
    fn a_clock_is_far_when_it_is_more_than_a_minute_away_either_way() {
        let [a, b, c, d] = ["a", "b", "c", "d"].map(|text| NodeName::new(text).unwrap());
        let mut clocks = Clocks::default();
        clocks.observe(NOW, &[(&a, NOW + 61_000), (&b, NOW - 3_600_000), (&c, NOW + 59_000), (&d, 0)]);
        assert_eq!(far(&clocks), [("a".into(), 61), ("b".into(), -3_600), ("d".into(), -1_800_000_000)]);
        clocks.observe(NOW, &[(&a, u64::MAX)]);
        assert_eq!(far(&clocks), [("a".into(), i64::MAX / 1000)], "gone members are not reported");
    }

    #[cfg(feature = "etcd-coordination")]
    #[test]
    fn a_reading_of_unknown_age_shows_only_that_a_clock_is_ahead() {
        let [a, b] = ["a", "b"].map(|text| NodeName::new(text).unwrap());
        let mut clocks = Clocks::default();
        clocks.observe_old(NOW, &[(&a, NOW - 3_600_000), (&b, NOW + 3_600_000)]);
        assert_eq!(far(&clocks), [("b".into(), 3_600)]);
        clocks.observe(NOW, &[(&a, NOW - 3_600_000), (&b, NOW + 3_600_000)]);
        assert_eq!(far(&clocks), [("b".into(), 3_600)], "the readings are the same");
        clocks.observe(NOW, &[(&a, NOW - 3_599_000), (&b, NOW)]);
        assert_eq!(far(&clocks), [("a".into(), -3_599)]);
    }

    #[test]
    fn an_old_reading_does_not_make_a_clock_late() {
        let a = NodeName::new("a").unwrap();
        let mut clocks = Clocks::default();
        for later in [0, 30_000, 600_000] {
            clocks.observe(NOW + later, &[(&a, NOW)]);
            assert_eq!(far(&clocks), [], "after {later} ms");
        }
        clocks.observe(NOW + 600_000, &[(&a, NOW + 1)]);
        assert_eq!(far(&clocks), [("a".into(), -599)], "a new reading that is late does");
        clocks.observe(NOW + 615_000, &[(&a, NOW + 614_000)]);
        assert_eq!(far(&clocks), [], "and the clock is right again after it was set");
    }
}
