//! The cluster as one node sees it at one moment: an immutable snapshot that requests read without
//! asking another node or actor.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};

use serde::Serialize;

use super::{
    capabilities::{Capabilities, Capability},
    mass_failure::MassFailure,
    serves::Serves,
};
use crate::{
    core::placement::Ring,
    key::{Key, NodeName, Zone},
};

/// How long a joining node waits at most after the last change of the live members, in multiples of the time to settle.
const ALIVE_SETTLES: u32 = 3;

/// What is known about one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Member {
    /// Its name.
    pub name: NodeName,
    /// Its incarnation, which increases with each start.
    pub incarnation: u64,
    /// The address of its QUIC endpoint.
    pub address: SocketAddr,
    /// The URL of its HTTP gateway, if it has one.
    pub http: Option<String>,
    /// Its state.
    pub state: MemberState,
    /// Its weight, to which its share of the keys is proportional; 100 is usual.
    pub weight: u32,
    /// Its zone, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<Zone>,
    /// Whether it accepts new keys. A member with a full disk does not, but keeps the keys that it has, also as an
    /// owner.
    pub accepting: bool,
    /// Why it cannot write to its disk, if so. It then accepts no new keys, but serves those that it has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub degraded: Option<String>,
    /// Whether it only consumes: it has no provider and never owns a key.
    pub observer: bool,
    /// The kinds of data that it announces.
    #[serde(skip)]
    pub(crate) serves: Serves,
    /// Whether it serves another kind of data than the reporting node: neither keeps keys of the
    /// other.
    pub serves_other: bool,
    /// What its release can do. An observer announces nothing.
    #[serde(skip)]
    pub(crate) capabilities: Capabilities,
    /// Its software version, if it announces one.
    pub version: Option<String>,
}

impl Member {
    /// Returns whether it has gossip, and neither a provider nor a data folder, like an application's pod. Such a member is not
    /// expected back. It leaves for good when it stops, and is unlisted ten minutes after a crash.
    #[must_use]
    pub fn is_disposable(&self) -> bool {
        self.capabilities.has(Capability::DISPOSABLE)
    }

    /// Returns whether it has no provider, and is on the ring only for its actors or caches.
    pub(crate) fn has_no_data(&self) -> bool {
        self.capabilities.has(Capability::NO_DATA)
    }

    /// Returns whether it may own keys, if it is alive.
    pub(crate) fn is_eligible(&self) -> bool {
        self.weight > 0 && !self.observer && !self.serves_other
    }
}

/// The state of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum MemberState {
    /// Alive, but still learning what the others hold.
    Joining,
    /// Alive and serving requests.
    Serving,
    /// Serving, but about to restart. It keeps its place and its keys, and accepts no new ones.
    Leaving,
    /// Stopped gracefully and expected back. It keeps its place for a while.
    #[serde(rename = "leaving")]
    Away,
    /// Serving, but handing over its keys in order to leave.
    Draining,
    /// Said goodbye for good.
    Left,
    /// Declared dead by the failure detector.
    Dead,
}

impl MemberState {
    /// Returns whether it answers.
    #[must_use]
    pub fn is_alive(self) -> bool {
        matches!(self, Self::Joining | Self::Serving | Self::Leaving | Self::Draining)
    }
}

/// Members and the ring made from them. Two nodes with equal members compute equal owners.
#[derive(Debug)]
pub struct View {
    me: NodeName,
    members: BTreeMap<NodeName, Member>,
    ring: Arc<Ring>,
    /// Whether a member on the ring accepts no new keys.
    some_full: bool,
    since: Duration,
    /// When the set of live members that keep keys last changed.
    alive_since: Duration,
    brake: Option<MassFailure>,
    overdue: BTreeSet<NodeName>,
    extra_replicas: Arc<BTreeMap<Key, u8>>,
    reported_dead: BTreeSet<NodeName>,
}

impl View {
    /// Creates a view. `since` is the uptime at which the live storage members, the ring or its full nodes last
    /// changed.
    pub(crate) fn new(me: NodeName, members: BTreeMap<NodeName, Member>, ring: Arc<Ring>, since: Duration) -> Self {
        let is_full =
            |name: &NodeName| members.get(name).is_some_and(|member| !member.accepting || member.has_no_data());
        let some_full = ring.nodes().iter().any(is_full);
        Self {
            me,
            members,
            ring,
            some_full,
            since,
            alive_since: since,
            brake: None,
            overdue: BTreeSet::new(),
            extra_replicas: Arc::default(),
            reported_dead: BTreeSet::new(),
        }
    }

    /// Returns the same view, with lost members keeping their place on the ring.
    pub(crate) fn with_brake(self, brake: Option<MassFailure>) -> Self {
        Self { brake, ..self }
    }

    /// Returns the same view, with these members [overdue](Self::overdue).
    pub(crate) fn with_overdue(self, overdue: BTreeSet<NodeName>) -> Self {
        Self { overdue, ..self }
    }

    /// Returns the members that have been gone for the repair delay, and keep their place only because of a mass failure.
    pub(crate) fn overdue(&self) -> &BTreeSet<NodeName> {
        &self.overdue
    }

    /// Returns the same view, whose live members have been the same since an earlier time than the ring.
    pub(crate) fn with_alive_since(self, alive_since: Duration) -> Self {
        Self { alive_since, ..self }
    }

    /// Returns the same view, with these extra replicas of hot keys.
    pub(crate) fn with_extras(self, extra_replicas: Arc<BTreeMap<Key, u8>>) -> Self {
        Self { extra_replicas, ..self }
    }

    /// Returns the same view, with these nodes reported dead.
    pub(crate) fn with_reported_dead(self, reported_dead: BTreeSet<NodeName>) -> Self {
        Self { reported_dead, ..self }
    }

    /// Returns nodes that others remember as dead and that are no members here yet, because their heartbeats may just
    /// not have arrived. A ledger of such a node is worth knowing while others have it.
    pub(crate) fn reported_dead(&self) -> &BTreeSet<NodeName> {
        &self.reported_dead
    }

    /// Returns the number of extra replicas of `key` because it is hot.
    pub(crate) fn extra(&self, key: &Key) -> usize {
        if self.extra_replicas.is_empty() { 0 } else { self.extra_replicas.get(key).copied().unwrap_or(0).into() }
    }

    /// Returns hot keys, with the number of their extra replicas.
    pub(crate) fn extra_replicas(&self) -> &Arc<BTreeMap<Key, u8>> {
        &self.extra_replicas
    }

    /// Returns the mass failure that keeps lost members on the ring, if there is one.
    pub(crate) fn brake(&self) -> Option<MassFailure> {
        self.brake
    }

    /// Returns when the set of live members, the ring or the set of full nodes on it last changed. A node that is about
    /// to move data because of the ring waits until that is a few rounds of gossip ago: nodes discover members one by
    /// one, and plans made on half of them are undone a moment later.
    pub(crate) fn since(&self) -> Duration {
        self.since
    }

    /// Returns when a joining node assumes that it knows all members: once the view has been the same for `settle`, or
    /// the live members for longer. Each node that begins to serve changes the ring, so without that limit nodes that
    /// start together keep each other waiting.
    pub(crate) fn complete_at(&self, settle: Duration) -> Duration {
        (self.since + settle).min(self.alive_since + settle * ALIVE_SETTLES)
    }

    /// Returns the node whose view this is.
    #[must_use]
    pub fn me(&self) -> &NodeName {
        &self.me
    }

    /// Returns all members that are known, dead ones too, by name.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// Returns the member of that name.
    #[must_use]
    pub fn member(&self, name: &NodeName) -> Option<&Member> {
        self.members.get(name)
    }

    /// Returns the zone that a member announces, even if zones are not [in effect](Ring::has_zones).
    #[must_use]
    pub fn zone_of(&self, name: &NodeName) -> Option<&Zone> {
        self.member(name)?.zone.as_ref()
    }

    /// Returns the zones on the ring that have no live member there.
    pub(crate) fn lost_zones(&self) -> impl Iterator<Item = &Zone> {
        let live: BTreeSet<&Zone> = self.alive().filter_map(|member| self.ring.zone_of(&member.name)).collect();
        self.ring.zones().iter().filter(move |zone| !live.contains(zone))
    }

    /// Returns members that are alive, this node among them.
    pub fn alive(&self) -> impl Iterator<Item = &Member> {
        self.members().filter(|member| member.state.is_alive())
    }

    /// Returns whether `node` is a member with `capability`.
    pub(crate) fn supports(&self, node: &NodeName, capability: Capability<'_>) -> bool {
        self.member(node).is_some_and(|member| member.capabilities.has(capability))
    }

    /// Returns whether all storage members that are alive or expected back have `capability`.
    pub(crate) fn all_support(&self, capability: Capability<'_>) -> bool {
        let is_present = |member: &&Member| member.state.is_alive() || self.ring.nodes().contains(&member.name);
        let supports = |member: &Member| member.observer || member.capabilities.has(capability);
        !self.members.is_empty() && self.members().filter(is_present).all(supports)
    }

    /// Returns whether that node is alive.
    #[must_use]
    pub fn is_alive(&self, name: &NodeName) -> bool {
        self.member(name).is_some_and(|member| member.state.is_alive())
    }

    /// Returns whether that node is alive and not leaving.
    pub(crate) fn is_staying(&self, name: &NodeName) -> bool {
        let stays = |state| matches!(state, MemberState::Joining | MemberState::Serving);
        self.member(name).is_some_and(|member| stays(member.state))
    }

    /// Returns whether this node is off the ring because it drains, or has drained.
    pub(crate) fn is_draining(&self) -> bool {
        self.member(self.me()).is_some_and(|me| matches!(me.state, MemberState::Draining | MemberState::Left))
    }

    /// Returns the ring: members that keep keys, including those that are full, about to restart, or dead for less than
    /// the repair delay or together with too many others.
    #[must_use]
    pub fn ring(&self) -> &Arc<Ring> {
        &self.ring
    }

    /// Returns the nodes that should keep `key`, best first: the first `replicas` distinct ones clockwise, skipping
    /// full ones unless they have the key, which `has` tells. While no member is full, this is the ring's order, `has`
    /// is not called, and nothing is allocated. With zones, a node is also skipped while another zone has fewer owners.
    pub fn owners<'a>(
        &'a self,
        key: &Key,
        replicas: usize,
        has: impl Fn(&NodeName) -> bool + 'a,
    ) -> impl Iterator<Item = &'a NodeName> + 'a {
        self.eligible(key, has).take(replicas)
    }

    /// Returns whether a key may have other owners than in `other`, for the same claims and intents.
    pub(crate) fn may_own_otherwise(&self, other: &Self) -> bool {
        let full = |view: &Self| -> Vec<NodeName> {
            view.ring.nodes().iter().filter(|name| !view.has_space(name)).cloned().collect()
        };
        !Arc::ptr_eq(&self.ring, &other.ring)
            || self.extra_replicas != other.extra_replicas
            || full(self) != full(other)
    }

    /// Returns whether a member is joining that will have a place on the ring.
    pub(crate) fn is_a_member_arriving(&self) -> bool {
        let on_ring = |name: &NodeName| self.ring.nodes().binary_search(name).is_ok();
        let mut joining = self.members().filter(|member| member.state == MemberState::Joining);
        joining.any(|member| member.is_eligible() && !on_ring(&member.name))
    }

    /// Like [`View::owners`], of the members that are alive and not leaving.
    pub(crate) fn live_owners<'a>(
        &'a self,
        key: &Key,
        replicas: usize,
        has: impl Fn(&NodeName) -> bool + 'a,
    ) -> impl Iterator<Item = &'a NodeName> + 'a {
        self.eligible(key, has).filter(|name| self.is_staying(name)).take(replicas)
    }

    /// Returns whether this member accepts no new keys.
    pub(crate) fn is_full(&self, name: &NodeName) -> bool {
        self.member(name).is_some_and(|member| !member.accepting)
    }

    /// Returns live members on the ring that accept new keys.
    pub(crate) fn accepting(&self) -> impl Iterator<Item = &NodeName> {
        self.ring.nodes().iter().filter(|name| self.is_staying(name) && self.has_space(name))
    }

    fn eligible<'a>(
        &'a self,
        key: &Key,
        has: impl Fn(&NodeName) -> bool + 'a,
    ) -> impl Iterator<Item = &'a NodeName> + 'a {
        self.ring.preference_among(key, move |name| self.has_space(name) || has(name))
    }

    /// Returns whether a member on the ring accepts new keys.
    pub(crate) fn has_space(&self, name: &NodeName) -> bool {
        !self.some_full || self.member(name).is_none_or(|member| member.accepting && !member.has_no_data())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::core::placement::RingOptions;

    impl Member {
        pub(crate) fn example(name: NodeName, state: MemberState) -> Self {
            Self {
                name,
                incarnation: 1,
                address: SocketAddr::from(([127, 0, 0, 1], 1)),
                http: None,
                state,
                weight: 100,
                zone: None,
                accepting: true,
                observer: false,
                serves: Default::default(),
                serves_other: false,
                capabilities: Capabilities::new(Capability::REMOVALS.0),
                degraded: None,
                version: None,
            }
        }
    }

    impl View {
        /// Returns the view of `n0`. Its members `n0`, `n1` and so on have these states, and these further capabilities.
        pub(crate) fn example(members: &[(MemberState, &str)]) -> Self {
            Self::example_of(0, members)
        }

        /// Like [`View::example`], for the member with this number.
        pub(crate) fn example_of(me: usize, members: &[(MemberState, &str)]) -> Self {
            let mut all = BTreeMap::new();
            for (number, (state, more)) in members.iter().enumerate() {
                let mut member = Member::example(name(number), *state);
                member.address.set_port(number as u16);
                member.capabilities = Capabilities::new(&format!("{},{more}", member.capabilities.text()));
                all.insert(name(number), member);
            }
            let ring = Ring::build(all.keys().map(|name| (name.clone(), 100)), RingOptions::default());
            Self::new(name(me), all, Arc::new(ring), Duration::ZERO)
        }
    }

    fn name(number: usize) -> NodeName {
        NodeName::new(format!("n{number}")).unwrap()
    }

    fn key(number: usize) -> Key {
        Key::new(format!("key/{number}")).unwrap()
    }

    /// A view with this number of live members on the ring, of which these are full.
    fn view(members: usize, full: &BTreeSet<usize>) -> View {
        let member = |number| Member {
            accepting: !full.contains(&number),
            ..Member::example(name(number), MemberState::Serving)
        };
        let members: BTreeMap<NodeName, Member> = (0..members).map(|number| (name(number), member(number))).collect();
        let options = RingOptions { virtual_nodes: 8, depth: 4 };
        let ring = Ring::build(members.keys().map(|name| (name.clone(), 100)), options);
        View::new(name(0), members, Arc::new(ring), Duration::ZERO)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn full_nodes_stay_owners_only_of_the_keys_that_they_have(
            members in 1..12usize,
            full in proptest::collection::btree_set(0..12usize, 0..12),
            holders in proptest::collection::btree_set(0..12usize, 0..4),
            replicas in 1..4usize,
        ) {
            let view = view(members, &full);
            let holders: BTreeSet<NodeName> = holders.into_iter().map(name).collect();
            let may: Vec<NodeName> =
                (0..members).filter(|number| !full.contains(number) || holders.contains(&name(*number))).map(name).collect();
            for number in 0..20 {
                let owners: Vec<&NodeName> = view.owners(&key(number), replicas, |name| holders.contains(name)).collect();
                prop_assert_eq!(owners.iter().collect::<BTreeSet<_>>().len(), replicas.min(may.len()));
                prop_assert!(owners.iter().all(|owner| may.contains(owner)));
                // The owners skip no node that could keep the key.
                let order: Vec<&NodeName> = view.ring().walk(&key(number)).filter(|name| may.contains(name)).collect();
                prop_assert_eq!(&order[..owners.len()], &owners[..]);
            }
        }

        /// A member that is away for a moment may have space when it is back.
        #[test]
        fn all_are_full_only_if_recently_dead_members_are_full_too(
            members in 1..6usize,
            full in proptest::collection::btree_set(0..6usize, 0..6),
            dead in 0..6usize,
        ) {
            let mut view = view(members, &full);
            if let Some(member) = view.members.get_mut(&name(dead)) {
                member.state = MemberState::Dead;
            }
        }

        #[test]
        fn a_node_that_fills_up_keeps_its_keys(members in 2..12usize, fills in 0..12usize, replicas in 1..4usize) {
            let before = view(members, &BTreeSet::new());
            let after = view(members, &[fills].into());
            for number in 0..20 {
                let old: Vec<&NodeName> = before.owners(&key(number), replicas, |_| false).collect();
                let new: Vec<&NodeName> = after.owners(&key(number), replicas, |name| old.contains(&name)).collect();
                prop_assert_eq!(&old, &new);
                let without: Vec<&NodeName> = after.owners(&key(number), replicas, |_| false).collect();
                prop_assert!(!without.contains(&&name(fills)));
            }
        }
    }
}
