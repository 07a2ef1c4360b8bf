//! Decides when a starting node is ready for clients (pure). After that, no other node affects its readiness.
//!
//! A node has to know the pins and deny rules. It asks every member that it can reach, because some may have been down
//! with it. If it reaches none, a former member relies on its own copy. A new node waits, because its settings may be wrong.

use std::time::Duration;

use super::obstacle::{Explained, Obstacle};
use crate::config::Profile;

/// Returns how long a starting node waits for members that are down or slow.
pub(crate) fn lone_start_delay(profile: &Profile) -> Duration {
    profile.gossip_interval * 50
}

/// What a starting node knows.
#[derive(Debug, Clone, Default)]
pub(crate) struct Startup {
    pub(crate) is_serving: bool,
    /// What keeps it from joining. Empty once it has joined.
    pub(crate) lacking: Vec<Explained>,
    /// Whether it has been ready beside another member in an earlier run.
    pub(crate) was_member: bool,
    /// Whether the [`lone_start_delay`] is over.
    pub(crate) has_waited: bool,
    /// Whether it knows any other member, dead or alive.
    pub(crate) knows_others: bool,
    /// Whether it has the catalog of any other member.
    pub(crate) has_synced: bool,
    /// Whether it lacks the catalog of a member that it is connected to.
    pub(crate) can_sync: bool,
    /// Whether it knows all keys that the live members announce.
    pub(crate) is_caught_up: bool,
    /// Whether it has seeds that may be other nodes.
    pub(crate) has_seeds: bool,
}

impl Startup {
    /// Returns what the node still waits for. It is ready if that is nothing.
    pub(crate) fn waits_for(mut self) -> Vec<Explained> {
        let may_be_alone = self.has_waited && (self.was_member || !self.has_seeds);
        let is_binding = |(cause, _): &Explained| matches!(cause, Obstacle::ExpectedMembers | Obstacle::NameInUse);
        if self.has_waited && self.was_member && !self.lacking.iter().any(is_binding) {
            self.lacking.clear();
        }
        if !self.lacking.is_empty() {
            return self.lacking;
        }
        let knows_rules = match (self.has_synced, self.can_sync) {
            (true, false) => true,
            (true, true) => self.has_waited,
            (false, true) => false,
            (false, false) => may_be_alone || !self.knows_others,
        };
        let missing = if !self.is_serving || !(self.is_caught_up || self.has_waited) {
            "the lists of keys that the other members hold"
        } else if !knows_rules {
            "the pins and deny rules of the other members"
        } else {
            return Vec::new();
        };
        vec![(Obstacle::Other, missing.to_owned())]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joined() -> Startup {
        Startup { is_serving: true, knows_others: true, is_caught_up: true, has_seeds: true, ..Startup::default() }
    }

    fn is_ready(startup: Startup) -> bool {
        startup.waits_for().is_empty()
    }

    #[test]
    fn only_a_former_member_becomes_ready_alone() {
        let alone = |cause, was_member, has_waited| {
            is_ready(Startup { lacking: vec![(cause, String::new())], was_member, has_waited, ..joined() })
        };
        assert!(alone(Obstacle::Timeout, true, true) && alone(Obstacle::Dns, true, true));
        assert!(!alone(Obstacle::Timeout, false, true) && !alone(Obstacle::Timeout, true, false));
        assert!(!alone(Obstacle::ExpectedMembers, true, true) && !alone(Obstacle::NameInUse, true, true));
        assert!(is_ready(Startup { knows_others: false, has_seeds: false, ..joined() }));
    }

    #[test]
    fn no_wait_replaces_the_rules_of_a_reachable_member() {
        assert!(!is_ready(Startup { can_sync: true, was_member: true, has_waited: true, ..joined() }));
        assert!(!is_ready(Startup { has_waited: true, ..joined() }));
        assert!(is_ready(Startup { has_synced: true, ..joined() }));
    }

    #[test]
    fn a_slow_member_delays_readiness_only_for_a_while() {
        for has_waited in [false, true] {
            let synced = Startup { has_synced: true, has_waited, ..joined() };
            assert_eq!(is_ready(Startup { can_sync: true, ..synced.clone() }), has_waited);
            assert_eq!(is_ready(Startup { is_caught_up: false, ..synced }), has_waited);
        }
    }
}
