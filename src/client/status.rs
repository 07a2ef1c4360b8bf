//! The state of the cluster in numbers, and what it lacks.

use std::{sync::atomic::Ordering, time::Duration};

use futures::StreamExt;

use super::{
    Client,
    reports::{MemberStatus, RunningUpdate, Shortage, Status},
};
use crate::{
    core::{
        balancer::Short,
        membership::{MassFailure, Member, MemberState, OriginProblem, OriginProblemKind},
        registry::HolderState,
    },
    key::{Key, NodeName},
    operations::drain,
    runtime::{Received, ports::registry::Summary},
};

/// Keys with too few replicas that `status` names.
const SHORTAGES_SHOWN: usize = 5;
/// Keys with too few replicas about which this node asks other nodes.
const SHORTAGES_EXPLAINED: usize = 16;
/// Nodes that this node asks at once why a key has too few replicas.
const ASKED_AT_ONCE: usize = 8;

impl Client {
    /// The cluster in numbers.
    pub async fn status(&self) -> Status {
        let summary = self.shared.ports.registry.summarize().await.unwrap_or_default();
        self.status_with(&summary).await
    }

    /// The same, with these counts of the registry.
    pub(super) async fn status_with(&self, summary: &Summary) -> Status {
        let balance = self.shared.ports.balancer.summarize().await.unwrap_or_default();
        let scanned = self.shared.disk.scanned.load(std::sync::atomic::Ordering::Acquire);
        let (gossip_messages, gossip_bytes, gossip_largest) = self.shared.peers.net.gossip_sent();
        let trouble = self.shared.lifecycle.degraded_reason();
        let joined = *self.shared.lifecycle.joined().borrow();
        let peers = self.shared.routing.peer_stats.load();
        let hedge_after = peers.hedge_after(self.shared.context.config.profile.hedge_after);
        let integrity = &self.shared.disk.integrity;
        let (damaged, damage_found) = integrity.counts();
        let known = summary.caught_up && summary.published && trouble.is_none();
        let updates = self.updates();
        // A refresh may also bring a key whose fetch has failed, and claims no fetch.
        let is_held = |key: &Key| self.shared.lookup.own_claim(key).is_some_and(HolderState::is_there);
        let moves_keys = summary.fetching > 0 || !updates.iter().all(|update| is_held(&update.key));
        let origin_problems = self.origin_problems();
        let is_denied = origin_problems.iter().any(|one| one.kind == OriginProblemKind::Denied && one.held > 0);
        Status {
            node: self.shared.context.name.clone(),
            members: self.shared.lookup.view.load().alive().count(),
            observers: self.shared.gossip.watchers.count(),
            keys: self.shared.lookup.index.len(),
            under_replicated: balance.under_replicated,
            lacking: self.shortages_seen_here("", SHORTAGES_SHOWN).await,
            hot: self.shared.lookup.view.load().extra_replicas().len(),
            fetching: summary.fetching,
            updates,
            draining: drain::progress(&self.shared),
            repairs_waiting: balance.waiting,
            repairs_running: balance.running,
            repairs_paused: self.repairs_paused(),
            seeds: self.shared.lifecycle.seeds.snapshot().to_vec(),
            clocks_apart: self.shared.gossip.clocks.snapshot().to_vec(),
            settings_differ: self.shared.gossip.settings.snapshot().to_vec(),
            avoided: peers.avoided(self.shared.context.uptime()),
            hedge_after_ms: u64::try_from(hedge_after.as_millis()).unwrap_or(u64::MAX),
            waiting_for: self.waiting_for(balance.most_asked),
            converged: known && joined && scanned && balance.idle && !moves_keys && summary.stale == 0 && !is_denied,
            origin_problems,
            scanning: (!scanned).then(|| self.shared.disk.scan_found.load(std::sync::atomic::Ordering::Acquire)),
            connections: self.shared.peers.net.connections(),
            gossip_messages,
            gossip_bytes,
            gossip_largest,
            gossip_identities: self.shared.gossip.identities.load(std::sync::atomic::Ordering::Relaxed),
            stale: summary.stale,
            damaged,
            damage_found,
            checked_bytes: integrity.bytes.load(Ordering::Relaxed),
            checked_keys: integrity.pass.load().as_ref().as_ref().map_or(0, |pass| pass.checked),
            ledger_mismatches: summary.mismatches,
            full: self.shared.context.provider.is_some() && !self.shared.disk.accepts(),
            disk: self.shared.disk.watermarks().capacity(),
            trouble,
        }
    }

    /// Returns the origin problems of all live members, ordered by member.
    fn origin_problems(&self) -> Vec<OriginProblem> {
        let (gossip, view) = (&self.shared.gossip, self.shared.lookup.view.load());
        let mut problems = gossip.origin_problems.snapshot().to_vec();
        problems.retain(|problem| view.is_alive(&problem.node));
        problems.extend_from_slice(&gossip.own_origin_problems.snapshot());
        problems.sort_by(|a, b| a.node.cmp(&b.node));
        problems
    }

    fn updates(&self) -> Vec<RunningUpdate> {
        let now = self.shared.context.uptime();
        let running = self.shared.routing.running_updates.all().into_iter();
        let update = |(key, Received { began, bytes, expected }): (Key, Received)| RunningUpdate {
            key,
            seconds: now.saturating_sub(began).as_secs(),
            bytes,
            expected,
        };
        running.map(update).collect()
    }

    fn repairs_paused(&self) -> Option<String> {
        let MassFailure { lost, members, until } = self.shared.lookup.view.load().brake()?;
        let left = humantime::format_duration(Duration::from_secs(
            until.saturating_sub(self.shared.context.uptime()).as_secs(),
        ));
        Some(format!("{lost} of {members} members were lost at once; waiting for some to return, for at most {left}"))
    }

    /// `most_asked`: the largest number of nodes that should keep a key which lacks replicas.
    fn waiting_for(&self, most_asked: usize) -> Vec<String> {
        let mut waiting_for = self.shared.lifecycle.lacking(&self.shared.lookup.view.load());
        let keeps = |member: &Member| member.is_eligible();
        if !self.shared.lookup.view.load().alive().any(keeps) {
            let what =
                "a member that keeps keys: each live member is an observer or has weight 0, so nothing can be fetched";
            waiting_for.push(what.to_owned());
        }
        let view = self.shared.lookup.view.load();
        let others: Vec<&str> =
            view.alive().filter(|member| member.serves_other).map(|member| member.name.as_str()).collect();
        if !others.is_empty() {
            waiting_for
                .push(format!("the departure of members that serve another kind of data: {}", others.join(", ")));
        }
        let takers = view.accepting().count();
        let crowded_out = if takers == 0 { self.pins_without_room() } else { 0 };
        if crowded_out > 0 {
            waiting_for.push(format!(
                "disk space: no node takes new keys, and {crowded_out} pinned key{} on fewer nodes than required",
                if crowded_out == 1 { " is" } else { "s are" }
            ));
        }
        if most_asked > takers {
            waiting_for.push(format!(
                "members that take keys: there are keys that {most_asked} nodes should keep, but only {takers} take keys"
            ));
        }
        waiting_for
    }

    /// How many pinned keys are on fewer nodes than required.
    fn pins_without_room(&self) -> usize {
        let lacks = |key: &&Key| self.nodes_for_key(key).len() < self.shared.lookup.policy.replicas(key);
        self.shared.lookup.policy.pinned_keys().iter().filter(lacks).count()
    }

    /// What this node waits for before it is part of its cluster, in words. Empty once it has been
    /// part of it.
    pub(crate) fn waits_to_join(&self) -> Option<String> {
        (!*self.shared.lifecycle.joined().borrow())
            .then(|| self.shared.lifecycle.lacking(&self.shared.lookup.view.load()).join("; and for "))
    }

    /// The state of this node. It goes as soon as it is told to, though its view shows that only when etcd has recorded it.
    pub(crate) fn own_state(&self) -> Option<MemberState> {
        let (view, lifecycle) = (self.shared.lookup.view.load(), &self.shared.lifecycle);
        match view.member(view.me()).map(|me| me.state) {
            Some(MemberState::Left) => Some(MemberState::Left),
            _ if lifecycle.draining.load(Ordering::Acquire) => Some(MemberState::Draining),
            _ if lifecycle.leaving.load(Ordering::Acquire) => Some(MemberState::Leaving),
            listed => listed,
        }
    }

    /// Whether this node knows all changes that the other nodes are known to have published.
    pub(crate) async fn is_caught_up(&self) -> bool {
        self.shared.ports.registry.summarize().await.is_ok_and(|summary| summary.caught_up)
    }

    /// All known members and the number of keys that each has ready.
    pub async fn member_statuses(&self) -> Vec<MemberStatus> {
        let summary = self.shared.ports.registry.summarize().await.unwrap_or_default();
        let count = |name: &NodeName| summary.ready.get(name).copied().unwrap_or(0);
        let irreplaceable = self.shared.gossip.irreplaceable.snapshot();
        let loads = self.shared.gossip.loads.snapshot();
        let status = |member: Member| MemberStatus {
            keys: count(&member.name),
            load: loads.get(&member.name).copied().filter(|_| member.state.is_alive()),
            only_there: irreplaceable.get(&member.name).copied().filter(|_| member.state == MemberState::Dead),
            member,
        };
        self.members().into_iter().map(status).collect()
    }

    /// The first keys that begin with `prefix` and have too few replicas, in order, at most
    /// `limit`, and why. For some keys this node does not know the reason; it asks the nodes
    /// concerned.
    pub async fn shortages(&self, prefix: &str, limit: usize) -> Vec<Shortage> {
        let mut shortages = self.shortages_seen_here(prefix, limit).await;
        let unexplained = shortages.iter_mut().filter(|shortage| shortage.reason.is_none());
        let asked = unexplained.take(SHORTAGES_EXPLAINED).map(|shortage| async {
            let explained = self.explain(&shortage.key).await.nodes.into_iter();
            shortage.reason = explained
                .filter_map(|insight| Some(format!("{}: {}", insight.node, insight.intention.waits_for?)))
                .next();
        });
        futures::stream::iter(asked).for_each_concurrent(ASKED_AT_ONCE, |asked| asked).await;
        shortages
    }

    async fn shortages_seen_here(&self, prefix: &str, limit: usize) -> Vec<Shortage> {
        let found = self.shared.ports.balancer.shortages(prefix.to_owned(), limit).await.unwrap_or_default();
        let (now, takers) = (self.shared.context.uptime(), self.shared.lookup.view.load().accepting().count());
        let shortage = |(key, short): (Key, Short)| {
            let (replicas, ready) = (usize::from(short.asked), self.nodes_for_key(&key).len());
            let reason =
                self.shared.routing.origins.backoff().last_failure(now, &key).and_then(|last| last.reply.error_text());
            let few = || (takers < replicas).then(|| format!("only {takers} live members take keys"));
            let seconds = now.saturating_sub(short.since).as_secs();
            Shortage { key, replicas, ready, seconds, reason: reason.or_else(few) }
        };
        found.into_iter().map(shortage).collect()
    }
}
