//! Decides what this node does about a key, given its owners and claims (pure).
//!
//! Rules:
//!
//! 1. An owner that lacks a key fetches it: from a ready peer if there is one; from the origin only
//!    as the leader, and only if no live node has it or is fetching it. So further replicas never
//!    touch the origin.
//! 2. A holder that is not an owner drops its copy when R owners are ready. It then still asks them
//!    (see `actors/balancer`), because its view may differ from theirs.
//! 3. A node with a version that is older than that of a live node copies the newer one.
//! 4. A node that is neither does nothing.
//! 5. An owner with little disk space copies only keys with too few replicas, and not keys that
//!    merely belong here. Without disk space, it copies nothing; soon it is not an owner of the
//!    keys that it lacks.
//!
//! **Crashes.** If all holders of an unpinned key are down, a request fetches it again. Without a request, that happens
//! only after `--repair-delay`, only if there is space, and never for a mirror of a web origin.

use super::watermarks::DiskPressure;
use crate::{core::registry::HolderState, key::NodeName};

/// What is known about one key at one moment.
#[derive(Debug, Clone)]
pub(crate) struct PlanInput<'a> {
    pub(crate) me: &'a NodeName,
    /// Live owners, best first.
    pub(crate) owners: &'a [NodeName],
    /// The number of owners that there should be: min(R, eligible), the recently dead included.
    pub(crate) owners_wanted: usize,
    /// Claims of live nodes.
    pub(crate) holders: &'a [(NodeName, HolderState)],
    /// Whether any node, dead or alive, is known to have had the key, or it is pinned.
    pub(crate) known: bool,
    /// The node that asks the origin.
    pub(crate) leader: Option<&'a NodeName>,
    /// Which updates are in backoff.
    pub(crate) backoff: Backoff,
    /// Whether the disk scan has finished. Before that, a missing key may still turn up.
    pub(crate) scanned: bool,
    /// How much disk space this node has.
    pub(crate) room: DiskPressure,
}

/// Which updates of a key are in backoff.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Backoff {
    Nothing,
    /// Requests to the origin.
    Fetches,
    /// Copies from peers, too.
    All,
}

/// What to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    /// All is well, or this node has nothing to do with it.
    Nothing,
    /// Copy it from a peer.
    Copy,
    /// Fetch it from the origin.
    Fetch,
    /// Drop it, if the owners vouch.
    Trim,
    /// Copy the newer version that a peer has.
    Renew,
}

impl PlanInput<'_> {
    pub(super) fn state_of(&self, name: &NodeName) -> Option<HolderState> {
        self.holders.iter().find(|(holder, _)| holder == name).map(|(_, state)| *state)
    }

    fn has(&self, name: &NodeName) -> bool {
        self.state_of(name).is_some_and(HolderState::has_it)
    }

    /// Returns the number of live owners that claim to be ready.
    fn ready_owners(&self) -> usize {
        self.owners.iter().filter(|owner| self.state_of(owner) == Some(HolderState::Ready)).count()
    }

    /// Returns whether all owners are alive and have the current version.
    pub(crate) fn are_owners_ready(&self) -> bool {
        self.owners_wanted > 0 && self.ready_owners() >= self.owners_wanted
    }

    /// Returns whether fewer live nodes have it than there are owners, so that a copy would restore a replica. For
    /// replicas beyond the number of members that could keep it, see `KeyObservation::shortage` in `actors/balancer`.
    pub(crate) fn is_under_replicated(&self) -> bool {
        let have = self.holders.iter().filter(|(name, _)| self.has(name)).count();
        self.known && have < self.owners_wanted
    }

    /// Returns the decision.
    pub(crate) fn action(&self) -> Action {
        if !self.scanned {
            return Action::Nothing;
        }
        let mine = self.state_of(self.me);
        let planned = if self.owners.contains(self.me) { self.as_owner(mine) } else { self.as_non_owner(mine) };
        // A restarted node that has a newer version gives it once it has looked at its disk.
        let is_newer_ready = || self.holders.iter().any(|(_, state)| *state == HolderState::Ready);
        let is_old = mine == Some(HolderState::Stale) && self.backoff != Backoff::All && is_newer_ready();
        if planned == Action::Nothing && is_old { Action::Renew } else { planned }
    }

    fn as_owner(&self, mine: Option<HolderState>) -> Action {
        let lacking = matches!(mine, None | Some(HolderState::Failed));
        if !lacking || !self.known || self.backoff == Backoff::All || self.room == DiskPressure::Full {
            return Action::Nothing;
        }
        let others = || self.holders.iter().filter(|(name, _)| name != self.me).map(|(_, state)| *state);
        if others().any(|state| state == HolderState::Ready) {
            return if self.room == DiskPressure::Low || self.is_under_replicated() {
                Action::Copy
            } else {
                Action::Nothing
            };
        }
        let another_will = others().any(|state| matches!(state, HolderState::Fetching | HolderState::Presumed));
        let may_ask = self.leader == Some(self.me) && self.backoff == Backoff::Nothing;
        if !another_will && may_ask { Action::Fetch } else { Action::Nothing }
    }

    fn as_non_owner(&self, mine: Option<HolderState>) -> Action {
        let here = matches!(mine, Some(HolderState::Ready | HolderState::Stale | HolderState::Failed));
        if here && self.are_owners_ready() { Action::Trim } else { Action::Nothing }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn name(text: &str) -> NodeName {
        NodeName::new(text).unwrap()
    }

    fn names(text: &str) -> Vec<NodeName> {
        text.split_whitespace().map(name).collect()
    }

    fn holders(text: &str) -> Vec<(NodeName, HolderState)> {
        let state = |text: &str| match text {
            "ready" => HolderState::Ready,
            "fetching" => HolderState::Fetching,
            "failed" => HolderState::Failed,
            "stale" => HolderState::Stale,
            _ => HolderState::Presumed,
        };
        text.split_whitespace()
            .map(|pair| pair.split_once('=').unwrap())
            .map(|(who, what)| (name(who), state(what)))
            .collect()
    }

    /// Returns what `me` does when `owners` should hold a known key and `held` is claimed. The first owner leads.
    fn action(me: &str, owners: &str, held: &str) -> Action {
        let me = name(me);
        let owners = names(owners);
        let held = holders(held);
        PlanInput {
            me: &me,
            owners: &owners,
            owners_wanted: owners.len(),
            holders: &held,
            known: true,
            leader: owners.first(),
            backoff: Backoff::Nothing,
            scanned: true,
            room: DiskPressure::Low,
        }
        .action()
    }

    #[test]
    fn an_owner_copies_a_key_that_a_peer_has() {
        assert_eq!(action("b", "a b", "a=ready"), Action::Copy);
        assert_eq!(action("b", "a b", "c=ready"), Action::Copy);
        assert_eq!(action("b", "a b", "a=ready b=ready"), Action::Nothing);
        assert_eq!(action("b", "a b", "a=ready b=fetching"), Action::Nothing);
        assert_eq!(action("b", "a b", "a=ready b=failed"), Action::Copy);
    }

    #[test]
    fn an_old_version_is_renewed_and_does_not_count_as_a_replica_that_others_may_rely_on() {
        assert_eq!(action("b", "a b", "a=ready b=stale"), Action::Renew);
        assert_eq!(action("b", "a b", "a=presumed b=stale"), Action::Nothing);
        assert_eq!(action("c", "a b", "a=ready b=stale c=ready"), Action::Nothing);
        assert_eq!(action("c", "a b", "a=ready b=ready c=stale"), Action::Trim);
    }

    #[test]
    fn only_the_leader_asks_the_origin_and_only_if_no_live_node_has_the_key() {
        assert_eq!(action("a", "a b", ""), Action::Fetch);
        assert_eq!(action("b", "a b", ""), Action::Nothing);
        assert_eq!(action("a", "a b", "b=fetching"), Action::Nothing);
        assert_eq!(action("a", "a b", "c=presumed"), Action::Nothing);
        assert_eq!(action("a", "a b", "c=failed"), Action::Fetch);
    }

    #[test]
    fn a_surplus_replica_goes_only_when_every_owner_is_ready() {
        assert_eq!(action("c", "a b", "a=ready b=ready c=ready"), Action::Trim);
        assert_eq!(action("c", "a b", "a=ready b=presumed c=ready"), Action::Nothing);
        assert_eq!(action("c", "a b", "a=ready c=ready"), Action::Nothing);
        assert_eq!(action("c", "", "c=ready"), Action::Nothing);
    }

    #[test]
    fn with_little_space_only_missing_replicas_are_copied_and_without_space_nothing() {
        let me = name("b");
        let owners = names("a b");
        let act = |held: &[(NodeName, HolderState)], room| {
            PlanInput {
                me: &me,
                owners: &owners,
                owners_wanted: 2,
                holders: held,
                known: true,
                leader: owners.first(),
                backoff: Backoff::Nothing,
                scanned: true,
                room,
            }
            .action()
        };
        let few = holders("a=ready");
        let enough = holders("a=ready c=ready");
        use Action::{Copy, Nothing};
        assert_eq!(
            [DiskPressure::Low, DiskPressure::High, DiskPressure::Full].map(|room| act(&few, room)),
            [Copy, Copy, Nothing]
        );
        assert_eq!(
            [DiskPressure::Low, DiskPressure::High, DiskPressure::Full].map(|room| act(&enough, room)),
            [Copy, Nothing, Nothing]
        );
    }

    #[test]
    fn before_the_first_scan_ends_nothing_is_fetched_and_nothing_dropped() {
        let me = name("a");
        let owners = names("a b");
        let held = holders("b=ready");
        let situation = PlanInput {
            me: &me,
            owners: &owners,
            owners_wanted: 2,
            holders: &held,
            known: true,
            leader: Some(&me),
            backoff: Backoff::Nothing,
            scanned: false,
            room: DiskPressure::Low,
        };
        assert_eq!(situation.action(), Action::Nothing);
        assert!(situation.is_under_replicated());
        assert_eq!(PlanInput { scanned: true, backoff: Backoff::All, ..situation }.action(), Action::Nothing);
    }

    fn any_state() -> impl Strategy<Value = Option<HolderState>> {
        prop_oneof![
            Just(None),
            Just(Some(HolderState::Fetching)),
            Just(Some(HolderState::Ready)),
            Just(Some(HolderState::Failed)),
            Just(Some(HolderState::Presumed)),
        ]
    }

    proptest! {
        /// If all nodes act at once on one view, a key keeps its R ready owners, and at most one
        /// asks the origin.
        #[test]
        fn nodes_that_agree_never_harm_a_key(
            states in proptest::collection::vec(any_state(), 5),
            owners in 1usize..4,
        ) {
            let all = names("a b c d e");
            let owners = &all[..owners];
            let held: Vec<_> = all.iter().cloned().zip(&states).filter_map(|(n, s)| s.map(|s| (n, s))).collect();
            let act = |me: &NodeName| PlanInput {
                me, owners, owners_wanted: owners.len(), holders: &held, known: true,
                leader: owners.first(), backoff: Backoff::Nothing, scanned: true, room: DiskPressure::Low,
            }.action();
            let fetches = all.iter().filter(|me| act(me) == Action::Fetch).count();
            prop_assert!(fetches <= 1);
            let trims: Vec<_> = all.iter().filter(|me| act(me) == Action::Trim).collect();
            prop_assert!(trims.iter().all(|me| !owners.contains(me)));
            if !trims.is_empty() {
                prop_assert!(owners.iter().all(|o| held.contains(&(o.clone(), HolderState::Ready))));
            }
        }
    }
}
