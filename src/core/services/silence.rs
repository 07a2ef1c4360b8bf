//! Tracks the hosts of an actor type that have fallen silent (pure). Such a host may only be paused, and return with its state.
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
        membership::{MemberState, ServiceId},
        placement::Ring,
    },
    key::{Key, NodeName},
};

/// For this long after a key has got another host, its actor may still be on the former one.
const MOVE_MAX: Duration = Duration::from_secs(15);
/// After this time, a silent host is not expected back.
const SILENCE_MAX: Duration = Duration::from_secs(3_600);

/// One node's knowledge of the other hosts.
pub(crate) struct Silences {
    service: String,
    grace: Duration,
    current: Arc<Group>,
    /// Recent groups with other hosts, and when each was replaced.
    earlier: Vec<(Duration, Arc<Group>)>,
    /// The number of each host's latest claim.
    claims: BTreeMap<Participant, u64>,
    silent: BTreeMap<Participant, Silence>,
}

struct Silence {
    awaited_until: Duration,
    /// The placements by which it may hold a key.
    placements: Vec<Placement>,
    is_reported: bool,
}

/// The names and weights of the members that host an actor type.
type Hosts = Vec<(NodeName, u32)>;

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
        Self { service, grace, current, earlier: Vec::new(), claims: BTreeMap::new(), silent: BTreeMap::new() }
    }

    /// Records a claim. It arrives before the gossip that says that its sender has actors.
    pub(crate) fn note_claim(&mut self, host: Participant, number: u64) {
        let latest = self.claims.entry(host).or_default();
        *latest = number.max(*latest);
    }

    /// Takes in the current group. Returns the hosts whose state counts as lost from now on.
    pub(crate) fn observe(&mut self, now: Duration, group: &Arc<Group>) -> Vec<NodeName> {
        self.earlier.retain(|(replaced, _)| now < *replaced + MOVE_MAX);
        if !Arc::ptr_eq(group, &self.current) {
            self.change_group(now, group);
        }
        let mut lost = Vec::new();
        for (host, mut silence) in std::mem::take(&mut self.silent) {
            let same_start = group.view.member(&host.node).filter(|member| member.incarnation == host.incarnation);
            if same_start.is_some_and(|member| member.state.is_alive()) {
                continue;
            }
            let is_unlisted = group.view.member(&host.node).is_none();
            let may_return = is_unlisted || same_start.is_some_and(|member| member.state == MemberState::Dead);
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
        for (host, silence) in &self.silent {
            if silence.placements.iter().any(|placement| placement.host_of(key) == Some(&host.node)) {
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
            is_reported: false,
        });
        let known: BTreeSet<Hosts> = silence.placements.iter().map(Placement::hosts).collect();
        for hosts in testimony.placements.difference(&known) {
            let ring = self.current.view.ring().with_members(hosts.iter().cloned());
            silence.placements.push(Placement::Inherited(hosts.clone(), Box::new(ring)));
        }
    }

    fn change_group(&mut self, now: Duration, group: &Arc<Group>) {
        let before = std::mem::replace(&mut self.current, group.clone());
        if before.has_same_owners(group) {
            return;
        }
        self.earlier.push((now, before.clone()));
        for host in before.rivals().filter(|host| !group.participants.contains(host)) {
            let claims = self.claims.remove(host).unwrap_or(0);
            let service = ServiceId { name: self.service.clone(), version: host.version };
            let is_idle = before.view.member(&host.node).and_then(|member| member.idle_after(&service)) >= Some(claims);
            let has_restarted = before.is(&host.node, MemberState::Serving) && group.view.is_alive(&host.node);
            if !is_idle && (has_restarted || group.is(&host.node, MemberState::Dead)) {
                let placements = self.earlier.iter().map(|(_, group)| Placement::Witnessed(group.clone())).collect();
                self.silent
                    .insert(host.clone(), Silence { awaited_until: now + self.grace, placements, is_reported: false });
            }
        }
    }
}
