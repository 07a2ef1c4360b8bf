//! Tracks the hosts of an actor type that have fallen silent (pure). Such a host may only be paused, and return with its state.
//!
//! A host may still hold its former keys for as long as any host stalls or hands over. A host that has stepped aside may have handed its
//! keys to any host that this node finds silent.
//!
//! A new node has never seen the placement from before it joined. It derives that by leaving out the recent joiners, because a busy host
//! may fall silent before it has moved any actor to them.
//!
//! Only the nodes that saw a host alive notice its silence. One that stops within the grace period passes its [`Testimony`] on.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use serde::{Deserialize, Serialize};

use super::{
    group::{Group, Participant},
    handoff::Vote,
};
use crate::{
    core::{
        membership::{Absence, Capability, Member, MemberState, ServiceId, SignOfLife},
        placement::Ring,
    },
    key::{Key, NodeName},
};

/// For this long after a key has got another host, its actor may still be on the former one.
const MOVE_MAX: Duration = Duration::from_secs(15);
/// After this time, a silent host is not expected back.
const SILENCE_MAX: Duration = Duration::from_secs(3_600);

/// One node's knowledge of the other hosts. Times are its [running time](crate::core::membership::RunningTime).
#[cfg_attr(test, derive(Clone))]
pub(crate) struct Silences {
    service: String,
    grace: Duration,
    current: Arc<Group>,
    /// Recent groups with other hosts, and since when actors have been free to move on from each.
    earlier: Vec<(Duration, Arc<Group>)>,
    /// The members that have joined recently, and when their actors began to move to them.
    joiners: BTreeMap<NodeName, Duration>,
    /// The number of each host's latest claim.
    claims: BTreeMap<Participant, u64>,
    silent: BTreeMap<Participant, Silence>,
}

#[cfg_attr(test, derive(Clone))]
struct Silence {
    awaited_until: Duration,
    /// The placements by which it may hold a key.
    placements: Vec<Placement>,
    /// Whether its grace period has been extended because packets arrived from it. That happens only once after each real answer.
    is_prolonged: bool,
    is_reported: bool,
}

impl Silence {
    /// Adds the placements that this node has not witnessed. `ring` supplies the options.
    fn add_placements(&mut self, placements: &BTreeSet<Hosts>, ring: &Ring) {
        let known: BTreeSet<Hosts> = self.placements.iter().map(Placement::hosts).collect();
        for hosts in placements.difference(&known) {
            let ring = ring.with_members(hosts.iter().cloned());
            self.placements.push(Placement::Inherited(hosts.clone(), Box::new(ring)));
        }
    }
}

/// The names and weights of the members that host an actor type.
type Hosts = Vec<(NodeName, u32)>;

#[cfg_attr(test, derive(Clone))]
enum Placement {
    Witnessed(Arc<Group>),
    Inherited(Hosts, Box<Ring>),
}

impl Placement {
    fn host_of(&self, key: &Key) -> Option<&NodeName> {
        match self {
            Self::Witnessed(group) => group.hosts(key).next(),
            Self::Inherited(_, ring) => ring.walk(key).next(),
        }
    }

    fn hosts(&self) -> Hosts {
        match self {
            Self::Witnessed(group) => group.all_hosts().map(|member| (member.name.clone(), member.weight)).collect(),
            Self::Inherited(hosts, _) => hosts.clone(),
        }
    }
}

/// A silence whose grace period has not ended. This is also a wire type.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Testimony {
    pub(crate) host: Participant,
    remaining: Duration,
    placements: BTreeSet<Hosts>,
}

impl Silences {
    pub(crate) fn new(service: String, grace: Duration, current: Arc<Group>) -> Self {
        Self {
            service,
            grace,
            current,
            earlier: Vec::new(),
            joiners: BTreeMap::new(),
            claims: BTreeMap::new(),
            silent: BTreeMap::new(),
        }
    }

    /// Records a claim. It arrives before the gossip that says that its sender has actors.
    pub(crate) fn note_claim(&mut self, host: Participant, number: u64) {
        let latest = self.claims.entry(host).or_default();
        *latest = number.max(*latest);
    }

    /// Keeps awaiting the hosts that are too slow for the failure detector, but whose packets still arrive.
    pub(crate) fn note_signs_of_life(&mut self, now: Duration, sign_of: impl Fn(&Participant) -> Option<SignOfLife>) {
        for (host, silence) in self.silent.iter_mut().filter(|(_, silence)| !silence.is_reported) {
            match sign_of(host) {
                Some(SignOfLife::Answer) => {
                    silence.awaited_until = silence.awaited_until.max(now + self.grace * 3 / 4);
                    silence.is_prolonged = false;
                }
                Some(SignOfLife::Packet) if !silence.is_prolonged && now + self.grace / 4 >= silence.awaited_until => {
                    silence.awaited_until += self.grace;
                    silence.is_prolonged = true;
                }
                Some(SignOfLife::Packet) | None => {}
            }
        }
    }

    /// Takes in the current group. Returns the hosts whose state counts as lost from now on.
    pub(crate) fn observe(&mut self, now: Duration, group: &Arc<Group>) -> Vec<NodeName> {
        if self.current.is_slow_to_move() {
            self.earlier.iter_mut().for_each(|(since, _)| *since = now);
        }
        self.earlier.retain(|(since, _)| now < *since + MOVE_MAX);
        if !Arc::ptr_eq(group, &self.current) {
            self.change_group(now, group);
        }
        let mut lost = Vec::new();
        for (host, mut silence) in std::mem::take(&mut self.silent) {
            let same_start = group.view.member(&host.node).filter(|member| member.incarnation == host.incarnation);
            let is_paused = matches!(group.absent.get(&host), Some(Absence::Paused { .. }));
            if same_start.is_some_and(|member| member.state.is_alive()) && !is_paused {
                self.recall(now, silence);
                continue;
            }
            let is_unlisted = group.view.member(&host.node).is_none();
            let may_return =
                is_unlisted || is_paused || same_start.is_some_and(|member| member.state == MemberState::Dead);
            let is_awaited = may_return && now < silence.awaited_until;
            if !is_awaited && !std::mem::replace(&mut silence.is_reported, true) {
                lost.push(host.node.clone());
            }
            if is_awaited || (may_return && now.saturating_sub(silence.awaited_until) < SILENCE_MAX) {
                self.silent.insert(host, silence);
            }
        }
        lost
    }

    /// Returns the vote of a node that has nothing of `key` itself.
    pub(crate) fn vote(&self, key: &Key) -> Vote {
        let mut vote = Vote::Vacant;
        let is_aside = |node| self.current.view.member(node).is_some_and(Member::is_aside);
        for (host, silence) in &self.silent {
            let mut holders = silence.placements.iter().filter_map(|placement| placement.host_of(key));
            if holders.any(|holder| *holder == host.node || is_aside(holder)) {
                if !silence.is_reported {
                    return Vote::Awaited;
                }
                vote = Vote::GivenUp;
            }
        }
        vote
    }

    /// Returns the silences that are not reported yet.
    pub(crate) fn testify(&self, now: Duration) -> Vec<Testimony> {
        let open = self.silent.iter().filter(|(_, silence)| !silence.is_reported);
        open.map(|(host, silence)| Testimony {
            host: host.clone(),
            remaining: silence.awaited_until.saturating_sub(now),
            placements: silence.placements.iter().map(Placement::hosts).collect(),
        })
        .collect()
    }

    /// Takes over a silence from a node that stops.
    pub(crate) fn inherit(&mut self, now: Duration, testimony: Testimony) {
        let awaited_until = now + testimony.remaining.min(self.grace);
        let silence = self.silent.entry(testimony.host).or_insert(Silence {
            awaited_until,
            placements: Vec::new(),
            is_prolonged: false,
            is_reported: false,
        });
        silence.add_placements(&testimony.placements, self.current.view.ring());
    }

    /// Keeps the placements of a host that has returned. It may fall silent again before its keys have moved.
    fn recall(&mut self, now: Duration, silence: Silence) {
        for placement in silence.placements {
            if let Placement::Witnessed(group) = placement {
                self.remember(now, group);
            }
        }
    }

    fn remember(&mut self, now: Duration, group: Arc<Group>) {
        self.earlier.retain(|(_, known)| known.placement != group.placement);
        self.earlier.push((now, group));
    }

    fn change_group(&mut self, now: Duration, group: &Arc<Group>) {
        let before = std::mem::replace(&mut self.current, group.clone());
        self.note_joiners(now, &before);
        if before.has_same_owners(group) {
            return;
        }
        self.remember(now, before.clone());
        for host in before.rivals().filter(|host| !group.participants.contains(host)) {
            let claims = self.claims.remove(host).unwrap_or(0);
            let service = ServiceId { name: self.service.clone(), version: host.version };
            let is_idle = before.view.member(&host.node).and_then(|member| member.idle_after(&service)) >= Some(claims);
            let has_restarted = before.is(&host.node, MemberState::Serving) && group.view.is_alive(&host.node);
            let has_fallen_silent = match group.absent.get(host) {
                Some(absence) => *absence != Absence::Clean,
                None => !is_idle && (has_restarted || group.is(&host.node, MemberState::Dead)),
            };
            if !has_fallen_silent {
                continue;
            }
            let placements = self.earlier.iter().map(|(_, group)| Placement::Witnessed(group.clone())).collect();
            let mut silence =
                Silence { awaited_until: now + self.grace, placements, is_prolonged: false, is_reported: false };
            silence.add_placements(&self.placements_before_joins(), group.view.ring());
            self.silent.insert(host.clone(), silence);
        }
    }

    /// Records the members that were still joining in the group `before`. No actor moves while its host is silent.
    fn note_joiners(&mut self, now: Duration, before: &Group) {
        if self.silent.values().any(|silence| !silence.is_reported) {
            self.joiners.values_mut().for_each(|since| *since = now);
        }
        self.joiners.retain(|_, since| now < *since + MOVE_MAX);
        for member in before.view.alive() {
            if member.state == MemberState::Joining || member.capabilities.has(Capability::NEWCOMER) {
                self.joiners.insert(member.name.clone(), now);
            }
        }
    }

    fn placements_before_joins(&self) -> BTreeSet<Hosts> {
        let mut placements = BTreeSet::new();
        for (_, group) in &self.earlier {
            let established = group.all_hosts().filter(|host| !self.joiners.contains_key(&host.name));
            placements.insert(Hosts::from_iter(established.map(|host| (host.name.clone(), host.weight))));
        }
        placements.remove(&Hosts::new());
        placements
    }
}

#[cfg(test)]
impl Silences {
    /// Returns all that decides the future votes on `key`, while no time passes.
    pub(super) fn summary(&self, key: &Key) -> impl std::hash::Hash {
        let earlier = BTreeSet::from_iter(self.earlier.iter().map(|(_, group)| group.hosts(key).next().cloned()));
        let hosts_of =
            |silence: &Silence| BTreeSet::from_iter(silence.placements.iter().map(|it| it.host_of(key).cloned()));
        let silent = Vec::from_iter(self.silent.iter().map(|(host, silence)| (host.node.clone(), hosts_of(silence))));
        (earlier, silent)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::membership::{
        MemberState::{Dead, Joining, Serving},
        View,
    };

    const ASIDE: &str = "no-actors,aside,would-host";

    fn group(state: MemberState, announced: &str) -> Arc<Group> {
        let other = format!("absences,actor/a/1,{announced}");
        let view = View::example(&[(Serving, "absences,actor/a/1"), (state, &other)]);
        Group::new(view.into(), &ServiceId { name: "actor/a".to_owned(), version: 1 }).into()
    }

    /// Returns the vote on a key of the other host after each change, and whether a loss is reported then.
    fn votes<const N: usize>(changes: [(u64, MemberState, &str); N]) -> [(Vote, bool); N] {
        let first = group(Serving, "");
        let mut keys = (0..).map(|number| Key::new(format!("{number}")).unwrap());
        let key = keys.find(|key| first.hosts(key).next() != Some(first.view.me())).unwrap();
        let mut silences = Silences::new("actor/a".to_owned(), Duration::from_secs(15), first);
        changes.map(|(second, state, announced)| {
            let lost = silences.observe(Duration::from_secs(second), &group(state, announced));
            (silences.vote(&key), !lost.is_empty())
        })
    }

    /// Returns how many of 100 keys the new node `n0` awaits after each state of `n1`, which had all of them.
    fn awaited_by_joiner<const N: usize>(changes: [(u64, MemberState); N]) -> [usize; N] {
        let group = |own, old| {
            let view = View::example(&[(own, "actor/a/1"), (old, "actor/a/1"), (own, "actor/a/1")]);
            Arc::new(Group::new(view.into(), &ServiceId { name: "actor/a".to_owned(), version: 1 }))
        };
        let mut silences = Silences::new("actor/a".to_owned(), Duration::from_secs(15), group(Joining, Serving));
        changes.map(|(second, state)| {
            silences.observe(Duration::from_secs(second), &group(Serving, state));
            let keys = (0..100).map(|number| Key::new(format!("{number}")).unwrap());
            keys.filter(|key| silences.vote(key) == Vote::Awaited).count()
        })
    }

    #[test]
    fn a_new_node_awaits_the_keys_that_were_to_move_to_it() {
        assert_eq!(awaited_by_joiner([(0, Serving), (1, Dead), (14, Serving), (20, Dead)]), [0, 100, 0, 100]);
        let [_, after_the_moves] = awaited_by_joiner([(0, Serving), (20, Dead)]);
        assert!((10..60).contains(&after_the_moves), "{after_the_moves}");
    }

    #[test]
    fn a_host_that_has_handed_over_is_not_missed() {
        let absent = format!("{ASIDE},absent:actor:a:1:");
        let votes = votes([(0, Serving, ASIDE), (1, Serving, &absent), (2, Dead, &absent), (60, Dead, &absent)]);
        assert!(votes.iter().all(|vote| *vote == (Vote::Vacant, false)), "{votes:?}");
    }

    #[test]
    fn a_host_that_is_slow_to_hand_over_is_awaited_whenever_it_falls_silent() {
        let [_, first, _, second] =
            votes([(0, Serving, ASIDE), (10, Dead, ASIDE), (12, Serving, ASIDE), (60, Dead, ASIDE)]);
        assert_eq!([first, second], [(Vote::Awaited, false), (Vote::Awaited, false)]);
    }

    #[test]
    fn a_host_may_hold_its_former_keys_for_as_long_as_it_stalls() {
        let awaited = |announced: &str| {
            let announced = format!("no-actors,{announced}");
            let changes = [(0, Serving), (10, Serving), (20, Serving), (21, Dead)];
            votes(changes.map(|(second, state)| (second, state, announced.as_str())))[3].0.clone()
        };
        assert_eq!([awaited("stalls:2"), awaited("")], [Vote::Awaited, Vote::Vacant]);
    }

    #[test]
    fn answers_prolong_a_grace_period_without_end_and_mere_packets_once() {
        let given_up_at = |sign| {
            let mut silences = Silences::new("actor/a".to_owned(), Duration::from_secs(15), group(Serving, ""));
            let dead = group(Dead, "");
            (0..100).find(|second| {
                silences.note_signs_of_life(Duration::from_secs(*second), |_| sign);
                !silences.observe(Duration::from_secs(*second), &dead).is_empty()
            })
        };
        assert_eq!(
            [None, Some(SignOfLife::Packet), Some(SignOfLife::Answer)].map(given_up_at),
            [Some(15), Some(30), None]
        );
    }

    #[test]
    fn a_host_of_the_last_release_that_says_it_is_paused_is_reported_once_however_often_it_returns() {
        let paused = format!("{ASIDE},paused:actor:a:1:{}", group(Serving, "").participants[0].fingerprint());
        let [_, _, rest @ ..] = votes([
            (0, Serving, ASIDE),
            (5, Serving, &paused),
            (20, Serving, &paused),
            (25, Dead, &paused),
            (30, Serving, &paused),
        ]);
        assert_eq!(rest, [(Vote::GivenUp, true), (Vote::GivenUp, false), (Vote::GivenUp, false)]);
    }
}
