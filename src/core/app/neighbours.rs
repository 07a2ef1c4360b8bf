//! Recognizes the other users of a store that concern its hosts (pure): a second cluster, a snapshot that keeps dead rows, and
//! a type that has work but no host.
//!
//! One host of each cluster keeps swapping its [`Heartbeat`] into one row. What it gets back is a stranger's only if that has written
//! since the last swap. A restored copy or a former deployment leaves one such record, while a second cluster keeps leaving new ones.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use super::{
    group::Group,
    report::{OldSnapshot, SecondCluster},
};
use crate::{
    core::membership::{ServiceId, View},
    key::NodeName,
};

/// A second cluster is reported after two of these.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
/// How long a stranger's heartbeat counts. It may write right before another host of its own cluster, and go unseen.
const SIGHTING_TTL: Duration = Duration::from_secs(15);
/// A snapshot is reported at this age, if the tables have this many dead rows.
const SNAPSHOT_AGE_MIN: Duration = Duration::from_secs(10);
const DEAD_ROWS_MIN: u64 = 1_000;

/// A stored type in CBOR.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Heartbeat {
    pub(crate) cluster: Option<String>,
    pub(crate) node: NodeName,
    pub(crate) incarnation: u64,
    /// Tells the heartbeats of one incarnation apart.
    pub(crate) number: u64,
    /// See [`ClusterId::keys`](super::seniority::ClusterId::keys).
    #[serde(default)]
    pub(crate) keys: Option<BTreeSet<u64>>,
    /// Whether its node only looks for other heartbeats, and does not host.
    #[serde(default)]
    pub(crate) is_watching: bool,
}

/// The transaction that keeps a database from removing dead rows.
#[derive(Debug, Clone, PartialEq, Eq)]
#[doc(hidden)]
pub struct OldestSnapshot {
    /// Names its session for an operator.
    pub(crate) holder: String,
    /// Stays the same for as long as the snapshot does.
    pub(crate) horizon: String,
    /// Zero if the database does not tell.
    pub(crate) age: Duration,
    /// Those of the store's tables.
    pub(crate) dead_rows: u64,
}

/// What one host has seen. Times are uptimes.
#[derive(Debug, Default)]
pub(crate) struct Neighbours {
    /// The latest heartbeat of a stranger, and when it was found.
    stranger: Option<(Heartbeat, Duration)>,
    /// Whether another one has preceded it.
    is_confirmed: bool,
    /// The oldest snapshot as last seen, when that was, and when its horizon was first seen.
    snapshot: Option<(OldestSnapshot, Duration, Duration)>,
    /// The types with overdue work and its age in milliseconds, and when they were read.
    overdue_types: Option<(Vec<(String, u64)>, Duration)>,
}

impl Neighbours {
    /// Takes in the heartbeat that this host has replaced. A member that is cut off is no stranger.
    pub(crate) fn observe_heartbeat(&mut self, now: Duration, found: Heartbeat, view: &View) {
        if found.is_watching || view.member(&found.node).is_some_and(|member| member.incarnation == found.incarnation) {
            return;
        }
        let last = self.stranger.take().filter(|(_, seen)| now < *seen + SIGHTING_TTL);
        let is_same_start = |last: &Heartbeat| last.node == found.node && last.incarnation == found.incarnation;
        self.is_confirmed = match last {
            Some((last, _)) => self.is_confirmed || (is_same_start(&last) && last.number < found.number),
            None => false,
        };
        self.stranger = Some((found, now));
    }

    pub(crate) fn second_cluster(&self, now: Duration, is_intended: bool) -> Option<SecondCluster> {
        let (heartbeat, seen) = self.stranger.as_ref().filter(|_| self.is_confirmed)?;
        let name = heartbeat.cluster.clone();
        (now < *seen + SIGHTING_TTL).then(|| SecondCluster {
            name,
            node: heartbeat.node.to_string(),
            is_intended,
            is_senior: false,
        })
    }

    pub(crate) fn observe_overdue_types(&mut self, now: Duration, types: Vec<(String, u64)>) {
        self.overdue_types = Some((types, now));
    }

    /// Lists the types that have overdue work but no host, each with the age of that.
    pub(crate) fn unhosted_types(&self, now: Duration, view: &Arc<View>) -> Vec<(String, Duration)> {
        let Some((types, _)) = self.overdue_types.as_ref().filter(|(_, seen)| now < *seen + SIGHTING_TTL) else {
            return Vec::new();
        };
        let unhosted = types.iter().filter(|(name, _)| !has_host(view, name));
        unhosted.map(|(name, age_ms)| (name.clone(), Duration::from_millis(*age_ms))).collect()
    }

    pub(crate) fn observe_snapshot(&mut self, now: Duration, found: Option<OldestSnapshot>) {
        let last = self.snapshot.take();
        let Some(found) = found else { return };
        let first_seen = match last {
            Some((last, _, first_seen)) if last.horizon == found.horizon => first_seen,
            _ => now,
        };
        self.snapshot = Some((found, now, first_seen));
    }

    pub(crate) fn old_snapshot(&self, now: Duration) -> Option<OldSnapshot> {
        let (snapshot, seen, first_seen) = self.snapshot.as_ref()?;
        let age = snapshot.age.max(*seen - *first_seen);
        let is_old = now < *seen + SIGHTING_TTL && age >= SNAPSHOT_AGE_MIN && snapshot.dead_rows >= DEAD_ROWS_MIN;
        is_old.then(|| OldSnapshot { holder: Some(snapshot.holder.clone()), age, dead_rows: snapshot.dead_rows })
    }
}

fn has_host(view: &Arc<View>, actor: &str) -> bool {
    let group = Group::new(view.clone(), &ServiceId { name: format!("actor/{actor}"), version: 1 });
    group.all_hosts().next().is_some()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::membership::MemberState::{Dead, Serving};

    /// Returns whether a second cluster is reported after each heartbeat, which is a second, a node, an incarnation and a number.
    fn reports<const N: usize>(found: [(u64, &str, u64, u64); N]) -> [bool; N] {
        let view = View::example(&[(Serving, ""), (Dead, "")]);
        let mut neighbours = Neighbours::default();
        found.map(|(second, node, incarnation, number)| {
            let now = Duration::from_secs(second);
            let node = NodeName::new(node).unwrap();
            neighbours.observe_heartbeat(
                now,
                Heartbeat { cluster: None, node, incarnation, number, keys: None, is_watching: false },
                &view,
            );
            neighbours.second_cluster(now, false).is_some()
        })
    }

    #[test]
    fn a_stranger_is_reported_while_it_keeps_writing_even_under_the_name_of_a_member() {
        assert_eq!(
            reports([(0, "n0", 7, 1), (2, "n0", 7, 2), (10, "n0", 1, 5), (20, "n0", 1, 9)]),
            [false, true, true, false]
        );
    }

    #[test]
    fn restored_rows_and_members_that_are_cut_off_raise_no_alarm() {
        assert_eq!(reports([(0, "old", 1, 9), (2, "old", 1, 9), (4, "old", 1, 3), (6, "older", 1, 4)]), [false; 4]);
        assert_eq!(reports([(0, "n1", 1, 1), (2, "n1", 1, 2)]), [false; 2]);
    }

    #[test]
    fn a_snapshot_of_unknown_age_is_old_once_it_has_stayed() {
        let mut neighbours = Neighbours::default();
        let is_reported = [(0, "1", 5_000), (6, "2", 5_000), (12, "2", 5_000), (18, "2", 5_000), (24, "2", 10)].map(
            |(second, horizon, dead_rows)| {
                let now = Duration::from_secs(second);
                let snapshot =
                    OldestSnapshot { holder: "a".into(), horizon: horizon.into(), age: Duration::ZERO, dead_rows };
                neighbours.observe_snapshot(now, Some(snapshot));
                neighbours.old_snapshot(now).is_some()
            },
        );
        assert_eq!(is_reported, [false, false, false, true, false]);
    }
}
