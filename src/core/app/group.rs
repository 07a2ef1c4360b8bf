//! The live members that run a service, according to one view.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, hash::Hasher, sync::Arc};

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use super::{handoff::Place, stores::Stores};
use crate::{
    core::membership::{Absence, Capability, Member, MemberState, ServiceId, View},
    key::{Key, NodeName},
};

/// One version of a service, in one incarnation of a member.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Participant {
    pub(crate) node: NodeName,
    pub(crate) incarnation: u64,
    pub(crate) version: u16,
}

impl Participant {
    fn of(member: &Member, version: u16) -> Self {
        Self { node: member.name.clone(), incarnation: member.incarnation, version }
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        hasher_of(std::slice::from_ref(self)).finish()
    }
}

/// The participants in all versions of a service, as one version sees them.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) view: Arc<View>,
    /// Sorted. Includes this node, and members that are joining or leaving.
    pub(crate) participants: Vec<Participant>,
    /// Those that have stepped aside, and are left out because a substitute stays. This node may be one of them.
    pub(crate) absent: BTreeMap<Participant, Absence>,
    /// Equal on two nodes if they see the same participants.
    pub(crate) digest: u64,
    /// Equal on two nodes if they also see the same hosts.
    pub(crate) placement: u64,
    /// Equal on two nodes if they also see the same [owners](Group::owners) of cached values.
    pub(crate) ownership: u64,
    /// Empty unless the service is a durable actor type.
    pub(crate) stores: Stores,
    /// The participants that do not host; see [`Group::excuse`].
    excused: Vec<NodeName>,
    version: u16,
}

/// How well a participant can host, the best first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    Fit,
    /// It keeps stalling.
    Aside,
    /// Its application has taken it out of hosting.
    Out,
    Failing,
    FailingAndOut,
    OtherStore,
}

impl Group {
    pub(crate) fn new(view: Arc<View>, id: &ServiceId) -> Self {
        let mut participants = Vec::new();
        for member in view.alive().filter(|member| !member.observer) {
            participants
                .extend(member.versions_of(&id.name).into_iter().map(|version| Participant::of(member, version)));
        }
        let actor = id.name.strip_prefix("actor/");
        let reports = view.alive().filter_map(|member| Some((member.name.clone(), member.store_of(actor?)?)));
        let stores = Stores::new(reports);
        let mut group = Self {
            view,
            participants,
            absent: BTreeMap::new(),
            digest: 0,
            placement: 0,
            ownership: 0,
            stores,
            excused: Vec::new(),
            version: id.version,
        };
        group.excused = group.excuse();
        group.absent =
            group.participants.iter().filter_map(|it| Some((it.clone(), group.absence(it, &id.name)?))).collect();
        group.participants.retain(|participant| !group.absent.contains_key(participant));
        let mut digest = group.hasher();
        group.digest = digest.finish();
        let mut ownership = digest;
        for participant in &group.participants {
            ownership.write_u8(group.is(&participant.node, MemberState::Serving).into());
        }
        group.ownership = ownership.finish();
        for host in group.all_hosts() {
            digest.write(host.name.as_str().as_bytes());
            digest.write(&host.weight.to_be_bytes());
        }
        group.placement = digest.finish();
        group
    }

    fn hasher(&self) -> SipHasher13 {
        let mut hasher = hasher_of(&self.participants);
        for participant in &self.participants {
            let returns = self.view.member(&participant.node).map_or(0, Member::returns);
            if returns > 0 {
                hasher.write(participant.node.as_str().as_bytes());
                hasher.write(&returns.to_be_bytes());
            }
        }
        hasher
    }

    /// Returns the absence that `participant` announces, if another one can do its work. All versions get the same result.
    fn absence(&self, participant: &Participant, name: &str) -> Option<Absence> {
        let Participant { node, version, .. } = participant;
        if !self.is_aside(node) {
            return None;
        }
        let service = ServiceId { name: name.to_owned(), version: *version };
        let is_better = |other: &NodeName| match name.starts_with("actor/") {
            true => self.fitness(other) < self.fitness(node),
            false => !self.is_aside(other),
        };
        let mut others = self.participants.iter().filter(|it| it.version == *version && self.is_candidate(&it.node));
        let absence = self.view.member(node)?.absence(&service)?;
        let is_witnessed = match absence {
            Absence::Clean => true,
            Absence::Paused { witness } => self.participants.iter().any(|other| other.fingerprint() == witness),
        };
        (is_witnessed && others.any(|other| is_better(&other.node))).then_some(absence)
    }

    fn is_aside(&self, node: &NodeName) -> bool {
        self.view.supports(node, Capability::ASIDE)
    }

    /// Returns this node's participant, if it is left out.
    pub(crate) fn absent_self(&self) -> Option<&Participant> {
        self.absent.keys().find(|absent| absent.node == *self.view.me() && absent.version == self.version)
    }

    /// Returns whether `node` is aside and hosts nothing, but may still have actors from before.
    pub(crate) fn is_handing_over(&self, node: &NodeName) -> bool {
        if !self.excused.contains(node) {
            return false;
        }
        let is_clean = self.absent.iter().any(|(absent, absence)| absent.node == *node && *absence == Absence::Clean);
        self.is_aside(node) && !is_clean
    }

    /// Returns whether actors may take long to reach their hosts. Each move needs the votes of all participants.
    pub(crate) fn is_slow_to_move(&self) -> bool {
        let is_slow = |node| self.is_handing_over(node) || self.view.member(node).is_some_and(Member::is_stalling);
        self.participants.iter().any(|participant| is_slow(&participant.node))
    }

    /// Returns whether this node is aside, and the others host in its place.
    pub(crate) fn is_relieved(&self) -> bool {
        self.is_aside(self.view.me()) && self.excused.contains(self.view.me())
    }

    /// Lists the participants that do not host. One with another store never does. One whose store fails, that its application has
    /// taken out, or that is aside, does only if no better one stays.
    fn excuse(&self) -> Vec<NodeName> {
        let nodes = || self.participants.iter().map(|participant| &participant.node);
        let is_staying = |it: &&Participant| it.version == self.version && self.is_candidate(&it.node);
        let best = self.participants.iter().filter(is_staying).map(|it| self.fitness(&it.node)).min();
        let worst_host = best.unwrap_or(Fitness::FailingAndOut).min(Fitness::FailingAndOut);
        nodes().filter(|node| self.fitness(node) > worst_host).cloned().collect()
    }

    /// Returns whether `node` serves, or will.
    fn is_candidate(&self, node: &NodeName) -> bool {
        self.view.is_staying(node) && self.view.member(node).is_some_and(Member::is_eligible)
    }

    fn fitness(&self, node: &NodeName) -> Fitness {
        let would_host = self.view.supports(node, Capability::WOULD_HOST);
        let is_out = self.view.supports(node, Capability::NO_ACTORS) && !would_host;
        if self.stores.differs(node) {
            return Fitness::OtherStore;
        }
        match (self.stores.is_failing(node), is_out) {
            (false, false) if would_host => Fitness::Aside,
            (false, false) => Fitness::Fit,
            (false, true) => Fitness::Out,
            (true, false) => Fitness::Failing,
            (true, true) => Fitness::FailingAndOut,
        }
    }

    /// Returns whether another node takes the actors if this one's store fails.
    pub(crate) fn has_other_working_store(&self) -> bool {
        let mut others = self
            .participants
            .iter()
            .chain(self.absent.keys())
            .map(|it| &it.node)
            .filter(|node| *node != self.view.me());
        others.any(|node| self.is_candidate(node) && self.fitness(node) < Fitness::Failing)
    }

    /// Returns the participant with this group's own version on `node`.
    pub(crate) fn on(&self, node: &NodeName) -> Option<&Participant> {
        self.participants.iter().find(|other| other.node == *node && other.version == self.version)
    }

    /// Lists the participants on other nodes.
    pub(crate) fn peers(&self) -> impl Iterator<Item = &Participant> {
        self.participants.iter().filter(|peer| peer.node != *self.view.me())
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

    /// Lists the nodes that may host the actor of `key`, best first.
    pub(crate) fn hosts(&self, key: &Key) -> impl Iterator<Item = &NodeName> {
        self.serving(key).filter(|node| self.may_host(node))
    }

    /// Lists the members that [`Group::hosts`] chooses from.
    pub(crate) fn all_hosts(&self) -> impl Iterator<Item = &Member> {
        self.view.members().filter(|it| it.state == MemberState::Serving && it.is_eligible() && self.may_host(&it.name))
    }

    fn may_host(&self, node: &NodeName) -> bool {
        let knows_members = !self.is(self.view.me(), MemberState::Joining);
        knows_members && !self.excused.contains(node) && self.on(node).is_some()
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
            // A member that is aside takes part again once the view shows that this one leaves.
            None if is_departing && self.view.is_staying(me) && !self.absent.is_empty() => Place::Undecided,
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

    /// Returns whether both groups have the same participants, and the same of them serve and host.
    pub(crate) fn has_same_owners(&self, other: &Self) -> bool {
        self.ownership == other.ownership && self.excused == other.excused
    }

    /// Returns whether this node may host a key that it did not host in `earlier`. A host that joins only takes keys away.
    pub(crate) fn may_have_gained_since(&self, earlier: &Self) -> bool {
        if self.placement == earlier.placement {
            return false;
        }
        let is_same =
            |a: &Member, b: &Member| a.name == b.name && a.incarnation == b.incarnation && a.weight == b.weight;
        let was_host = earlier.all_hosts().any(|host| host.name == *self.view.me());
        let all_stay = earlier.all_hosts().all(|former| self.all_hosts().any(|host| is_same(host, former)));
        !was_host || !all_stay
    }

    fn serving(&self, key: &Key) -> impl Iterator<Item = &NodeName> {
        self.view.ring().walk(key).filter(|node| self.is(node, MemberState::Serving))
    }
}

fn hasher_of(participants: &[Participant]) -> SipHasher13 {
    let mut hasher = SipHasher13::new();
    for Participant { node, incarnation, version } in participants {
        hasher.write(node.as_str().as_bytes());
        hasher.write(&incarnation.to_be_bytes());
        hasher.write(&version.to_be_bytes());
    }
    hasher
}
