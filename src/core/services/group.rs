//! The live members that run a service, according to one view.

use std::{hash::Hasher, sync::Arc};

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use super::handoff::Place;
use crate::{
    core::membership::{Capability, Member, MemberState, ServiceId, View},
    key::{Key, NodeName},
};

/// One version of a service, in one incarnation of a member.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Participant {
    pub(crate) node: NodeName,
    pub(crate) incarnation: u64,
    pub(crate) version: u16,
}

impl Participant {
    fn of(member: &Member, version: u16) -> Self {
        Self { node: member.name.clone(), incarnation: member.incarnation, version }
    }
}

/// The participants in all versions of a service, as one version sees them.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) view: Arc<View>,
    /// Sorted. Includes this node, and members that are joining or leaving.
    pub(crate) participants: Vec<Participant>,
    /// The live members of release 0.3.0 or earlier, which do not announce their services.
    pub(crate) legacy: Vec<NodeName>,
    /// Equal on two nodes if they see the same participants.
    pub(crate) digest: u64,
    /// The members that are out of hosting. It is empty if that would leave no host, or if a member would not respect it.
    excused: Vec<NodeName>,
    version: u16,
}

impl Group {
    pub(crate) fn new(view: Arc<View>, id: &ServiceId) -> Self {
        let mut participants = Vec::new();
        let mut legacy = Vec::new();
        for member in view.alive().filter(|member| !member.observer) {
            let versions = member.services().filter(|(name, _)| *name == id.name);
            participants.extend(versions.map(|(_, version)| Participant::of(member, version)));
            legacy.extend(member.is_legacy_host().then(|| member.name.clone()));
        }
        let mut digest = SipHasher13::new();
        for Participant { node, incarnation, version } in &participants {
            digest.write(node.as_str().as_bytes());
            digest.write(&incarnation.to_be_bytes());
            digest.write(&version.to_be_bytes());
        }
        let has = |participant: &Participant, capability| view.supports(&participant.node, capability);
        let may_excuse = legacy.is_empty()
            && participants.iter().all(|it| has(it, Capability::HOSTING))
            && participants
                .iter()
                .any(|it| it.version == id.version && view.is_staying(&it.node) && !has(it, Capability::NO_ACTORS));
        let excused = participants
            .iter()
            .filter(|it| may_excuse && has(it, Capability::NO_ACTORS))
            .map(|it| it.node.clone())
            .collect();
        Self { view, excused, participants, legacy, digest: digest.finish(), version: id.version }
    }

    /// Returns the participant with this group's own version on `node`.
    pub(crate) fn on(&self, node: &NodeName) -> Option<&Participant> {
        self.participants.iter().find(|other| other.node == *node && other.version == self.version)
    }

    /// Returns whether `node` is a member in this state.
    pub(crate) fn is(&self, node: &NodeName, state: MemberState) -> bool {
        self.view.member(node).is_some_and(|member| member.state == state)
    }

    /// Lists the participants on other nodes that compete with this one for an actor's single instance. Versions that
    /// some member registers side by side are separate actor types.
    pub(crate) fn rivals(&self) -> impl Iterator<Item = &Participant> {
        let is_separate = |version| {
            version != self.version
                && self.participants.iter().any(|other| other.version == version && self.on(&other.node).is_some())
        };
        self.participants.iter().filter(move |other| other.node != *self.view.me() && !is_separate(other.version))
    }

    /// Lists the nodes that may host the actor of `key`, best first. A legacy member assumes that every node has every
    /// actor type, so all nodes assume that while one is alive.
    pub(crate) fn hosts(&self, key: &Key) -> impl Iterator<Item = &NodeName> {
        self.serving(key).filter(|node| self.may_host(node))
    }

    /// Lists the members that [`Group::hosts`] chooses from.
    pub(crate) fn all_hosts(&self) -> impl Iterator<Item = &Member> {
        self.view.members().filter(|it| it.state == MemberState::Serving && it.is_eligible() && self.may_host(&it.name))
    }

    fn may_host(&self, node: &NodeName) -> bool {
        let knows_members = !self.is(self.view.me(), MemberState::Joining);
        knows_members && !self.excused.contains(node) && (!self.legacy.is_empty() || self.on(node).is_some())
    }

    /// Decides where the actor of `key` belongs. Its state goes to another version only if its own has no host left.
    pub(crate) fn place(&self, key: &Key, is_departing: bool) -> Place {
        let me = self.view.me();
        if let Some(node) = self.hosts(key).find(|node| !is_departing || *node != me) {
            return if node == me { Place::Here } else { Place::At(node.clone(), self.version) };
        }
        if self.participants.iter().any(|other| self.is(&other.node, MemberState::Joining)) {
            return Place::Undecided;
        }
        match self.serving(key).find_map(|node| self.rivals().find(|rival| rival.node == *node)) {
            Some(rival) => Place::At(rival.node.clone(), rival.version),
            None if is_departing => Place::Nowhere,
            None => Place::Undecided,
        }
    }

    /// Lists the serving participants of this version, in order of preference for a cached `key`.
    pub(crate) fn owners(&self, key: &Key) -> impl Iterator<Item = &Participant> {
        let is_owner = |node: &NodeName| self.is(node, MemberState::Serving) && self.on(node).is_some();
        self.view.ring().preference_among(key, is_owner).filter_map(|node| self.on(node))
    }

    /// Like [`Group::owners`], with those that are leaving and without this node.
    pub(crate) fn neighbours(&self, key: &Key) -> impl Iterator<Item = &Participant> {
        let may_hold = |node: &NodeName| !self.is(node, MemberState::Joining) && self.on(node).is_some();
        let others = self.view.ring().preference_among(key, may_hold).filter(|node| *node != self.view.me());
        others.filter_map(|node| self.on(node))
    }

    /// Returns whether both groups have the same participants, and the same of them serve.
    pub(crate) fn has_same_owners(&self, other: &Self) -> bool {
        let agree = |node| self.is(node, MemberState::Serving) == other.is(node, MemberState::Serving);
        self.digest == other.digest
            && self.excused == other.excused
            && self.participants.iter().all(|participant| agree(&participant.node))
    }

    fn serving(&self, key: &Key) -> impl Iterator<Item = &NodeName> {
        self.view.ring().walk(key).filter(|node| self.is(node, MemberState::Serving))
    }
}
