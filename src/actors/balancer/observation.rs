//! Collects the state of one key from this node's snapshots, as input for the plan.

use std::sync::atomic::Ordering;

use super::Parts;
use crate::{
    core::{
        balancer::{Backoff, DiskPressure, Outlook, PlanInput},
        registry::HolderState,
        updater::Ensured,
    },
    key::{Key, NodeName},
    runtime::Names,
};

/// One key at one moment.
pub(super) struct KeyObservation {
    /// Claims of live nodes.
    pub(super) live: Vec<(NodeName, HolderState)>,
    /// Whether it is pinned, or any member, dead or alive, is known to have had it.
    pub(super) known: bool,
    /// Whether a member that is gone claimed it.
    dead_have_it: bool,
    /// Whether such a member is still on the ring, and so is expected back.
    pub(super) holder_may_return: bool,
    live_owners: Names,
    owners_wanted: usize,
    /// How many nodes should keep it by pins and settings, even if there are fewer nodes.
    asked: usize,
    leader: Option<NodeName>,
}

impl KeyObservation {
    pub(super) fn of(parts: &Parts, key: &Key) -> Self {
        let view = parts.lookup.view.load();
        let claims = parts.lookup.holders(key);
        let live: Vec<_> = claims.iter().filter(|(name, _)| view.is_alive(name)).cloned().collect();
        let mut live_owners = parts.lookup.effective_owners(&view, key);
        let asked = parts.lookup.policy.replicas(key);
        // A node that has just restarted is not on the ring yet. Its copy is not surplus while an owner is missing.
        let owners_wanted = live_owners.len() + usize::from(live_owners.len() < asked && view.is_a_member_arriving());
        let is_orphaned = !live_owners.is_empty() && live_owners.iter().all(|name| view.overdue().contains(name));
        if is_orphaned && parts.lookup.policy.pinned(key).is_some() && !live.iter().any(|(_, state)| state.has_it()) {
            // A mass failure pauses repairs, but a pinned key needs one copy.
            live_owners = parts.lookup.live_owners(&view, key);
        }
        live_owners.retain(|name| view.is_staying(name));
        let dead = || claims.iter().filter(|(name, state)| state.has_it() && !view.is_alive(name));
        let dead_have_it = dead().next().is_some();
        let holder_may_return = dead().any(|(name, _)| view.ring().nodes().binary_search(name).is_ok());
        // Only a provider knows which keys are disposable. Without one, the members' attempts to fetch a lost key show it.
        let is_given_up = parts.context.provider.is_none() && live.is_empty() && !holder_may_return;
        // A failure on another node does not make a key exist. Neither does a copy of a forgotten
        // or disposable key on a dead member.
        let standing = parts.lookup.policy.standing(key);
        let counted =
            if standing.forgotten || is_given_up || parts.lookup.is_disposable(key) { &live } else { &claims };
        let known = standing.pinned.is_some() || counted.iter().any(|(_, state)| state.has_it());
        Self {
            known,
            dead_have_it,
            holder_may_return,
            live_owners,
            owners_wanted,
            asked,
            leader: parts.lookup.leader(key),
            live,
        }
    }

    /// Returns whether this node leaves its space to more valuable keys, instead of copying or fetching this one.
    pub(super) fn saves_space(&self, parts: &Parts, key: &Key) -> bool {
        let is_demanded = parts.disk.space.is_demanded();
        if !(is_demanded || parts.disk.watermarks().is_rationed()) || parts.lookup.policy.pinned(key).is_some() {
            return false;
        }
        let view = parts.lookup.view.load();
        let ready = || self.live.iter().filter(|(_, state)| *state == HolderState::Ready).map(|(name, _)| name);
        if ready().any(|name| view.is_staying(name)) {
            let reads = parts.traffic.reads().of(key);
            return is_demanded || !parts.disk.evicted().admits_replica(parts.context.uptime(), reads);
        }
        // Clients fetch a lost key if they need it, and a draining node offers its keys.
        true
    }

    /// Returns the required replica count, if the key is under-replicated.
    pub(super) fn shortage(&self) -> Option<usize> {
        // A hot key has more owners than configured, and lacks replicas until all of them have it.
        let asked = self.asked.max(self.owners_wanted);
        let have = self.live.iter().filter(|(_, state)| state.has_it()).count();
        (self.known && have < asked).then_some(asked)
    }

    /// Classifies an under-replicated key. `saves_space` means that this node keeps its space for new keys instead.
    pub(super) fn outlook(&self, parts: &Parts, key: &Key, saves_space: bool) -> Outlook {
        let me = &parts.context.name;
        let view = parts.lookup.view.load();
        let is_pinned = parts.lookup.policy.pinned(key).is_some();
        let is_held = self.live.iter().any(|(_, state)| state.has_it());
        // Offline, nobody can fetch a missing key, and data is often carried to a single node.
        if parts.context.is_offline && !self.dead_have_it && (!is_held || view.ring().nodes().len() == 1) {
            return Outlook::NotAtOrigin;
        }
        if !is_held && !self.dead_have_it {
            let backoff = parts.routing.origins.backoff();
            let failure = backoff.last_failure(parts.context.uptime(), key);
            if self.leader.as_ref() == Some(me) && failure.is_some_and(|last| last.reply == Ensured::NotFound) {
                return Outlook::NotAtOrigin;
            }
            if self.live.is_empty() && self.leader.as_ref().is_some_and(|leader| leader != me) {
                return Outlook::Unfetched;
            }
        }
        if is_pinned {
            return Outlook::Pinned;
        }
        let members = view.ring().nodes().iter().filter(|name| view.is_staying(name)).take(self.asked).count();
        let mine = parts.lookup.own_claim(key);
        let is_due_here = mine.map_or(self.live_owners.contains(me), |state| !state.has_it());
        let lacks_space = saves_space
            || parts.disk.watermarks().pressure() == DiskPressure::Full
            || parts.disk.space.has_refused(key);
        let is_wanted = is_due_here || (!parts.disk.watermarks().is_crowded() && (!is_held || self.dead_have_it));
        if self.holder_may_return || members < self.asked || (is_wanted && !lacks_space) {
            Outlook::Repairable
        } else {
            Outlook::NotHere
        }
    }

    pub(super) fn situation<'a>(&'a self, parts: &'a Parts, backoff: Backoff) -> PlanInput<'a> {
        PlanInput {
            me: &parts.context.name,
            owners: &self.live_owners,
            owners_wanted: self.owners_wanted,
            holders: &self.live,
            known: self.known,
            leader: self.leader.as_ref(),
            backoff,
            scanned: parts.disk.scanned.load(Ordering::Acquire),
            room: parts.disk.watermarks().pressure(),
        }
    }
}

/// Returns whether to wait for absent holders of `key`. Right after startup, they may just be starting too.
pub(super) fn awaits_holder(parts: &Parts, key: &Key) -> bool {
    let has_started = parts.context.uptime() < parts.context.config.repair_delay;
    has_started && parts.lookup.holders(key).iter().any(|(_, state)| state.has_it())
}
