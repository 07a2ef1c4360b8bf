//! Assembles the cluster's status.

use std::{sync::atomic::Ordering, time::Duration};

use futures::StreamExt;

use super::{
    Client,
    reports::{MemberStatus, RunningUpdate, Shortage, Status},
};
use crate::{
    core::{
        balancer::{DiskPressure, Short},
        health::{CertificateKind, Finding},
        membership::{Explained, MassFailure, Member, MemberState, Obstacle, OriginProblemKind},
        registry::HolderState,
    },
    key::{Key, NodeName},
    operations::{activity::KeyList, concerns, drain, health, queues, readiness},
    provider::RemovalPolicy,
    runtime::{Received, Shared, ports::registry::Summary, removals},
};

/// Under-replicated keys that `status` lists.
const SHORTAGES_SHOWN: usize = 5;
/// Under-replicated keys whose reason is requested from other nodes.
const SHORTAGES_EXPLAINED: usize = 16;
/// Concurrent requests for such reasons.
const QUERY_CONCURRENCY: usize = 8;

/// # Status and readiness
impl Client {
    /// Returns the cluster's status, as this node sees it.
    pub async fn status(&self) -> Status {
        let summary = self.shared.ports.registry.summarize().await.unwrap_or_default();
        self.status_with(&summary).await
    }

    /// Returns the findings of [`Client::check`], except those about caches and actors.
    pub(crate) async fn check_nodes(&self) -> Vec<Finding> {
        let shared = &self.shared;
        let deleted = self.reported_keys(KeyList::Deleted, "", 1);
        let (mut findings, health, queued, deleted) =
            tokio::join!(biased; concerns::check(shared), health::check(shared), queues::check(shared), deleted);
        findings.extend(health);
        findings.extend(queued);
        findings.extend(Finding::deleted(&Vec::from_iter(deleted.into_keys())));
        findings.extend(Finding::pins_refused(&self.refused_pins()));
        findings
    }

    /// Returns the pinned keys that are held, and refused because of their origin's answer.
    fn refused_pins(&self) -> Vec<Key> {
        let Shared { context, lookup, .. } = &*self.shared;
        let is_refused = |key: &Key| {
            lookup.policy.pinned(key).is_some()
                && !lookup.ready_holders(key).is_empty()
                && !context.is_offline
                && removals::policy(context, key) != RemovalPolicy::Keep
                && removals::is_removed(context, lookup, key)
        };
        lookup.policy.removals().into_keys().filter(is_refused).collect()
    }

    /// Builds the status from a registry summary.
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
        // A refresh can fetch a failed key without a `Fetching` claim.
        let is_held = |key: &Key| self.shared.lookup.own_claim(key).is_some_and(HolderState::is_there);
        let (pending_fetches, is_mirroring) = self.pending_fetches();
        let moves_keys = summary.fetching > 0 || is_mirroring || !updates.iter().all(|update| is_held(&update.key));
        let origin_problems = health::origin_problems(&self.shared);
        let is_denied = origin_problems.iter().any(|one| one.kind == OriginProblemKind::Denied && one.held > 0);
        let waiting_for = self.waiting_for(balance.max_replicas);
        let seeds = self.shared.lifecycle.seeds.snapshot();
        let causes = waiting_for.iter().map(|(cause, text)| (text.clone(), *cause));
        Status {
            causes: causes.chain(seeds.iter().filter_map(|seed| seed.reason.clone().zip(seed.cause))).collect(),
            node: self.shared.context.name.clone(),
            members: self.shared.lookup.view.load().alive().count(),
            observers: self.shared.gossip.watchers.count(),
            keys: self.shared.lookup.index.len(),
            under_replicated: balance.under_replicated,
            lacking: self.shortages_seen_here("", SHORTAGES_SHOWN).await,
            hot: self.shared.lookup.view.load().extra_replicas().len(),
            fetching: summary.fetching,
            pending_fetches,
            updates,
            lanes: self.shared.ports.updater.queues().await.unwrap_or_default().lanes,
            draining: drain::progress(&self.shared),
            repairs_waiting: balance.waiting,
            repairs_running: balance.running,
            repairs_paused: self.repairs_paused(),
            seeds: seeds.to_vec(),
            clocks_apart: self.shared.gossip.clocks.snapshot().to_vec(),
            settings_differ: self.shared.gossip.settings.snapshot().to_vec(),
            avoided: peers.avoided(self.shared.context.uptime()),
            hedge_after_ms: u64::try_from(hedge_after.as_millis()).unwrap_or(u64::MAX),
            waiting_for: waiting_for.into_iter().map(|(_, text)| text).collect(),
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
            full: self.shared.disk.watermarks().pressure() == DiskPressure::Full,
            disk: self.shared.disk.watermarks().capacity(),
            trouble,
        }
    }

    /// Returns their number, and whether one of them has not failed so far.
    fn pending_fetches(&self) -> (usize, bool) {
        let table = self.shared.routing.pending_fetches.table();
        let is_mirroring = table.iter().any(|(_, _, error)| error.is_none());
        (table.len(), is_mirroring)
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
        let view = self.shared.lookup.view.load();
        let MassFailure { lost, members, until } = view.brake()?;
        let zones: String = view.lost_zones().flat_map(|zone| ["zone ", zone.as_str(), " is down; "]).collect();
        let left = humantime::format_duration(Duration::from_secs(
            until.saturating_sub(self.shared.context.uptime()).as_secs(),
        ));
        Some(format!("{zones}{lost} of {members} members were lost at once; waiting up to {left} for some to return"))
    }

    /// Lists what the node needs from the operator. `max_replicas` is the highest replica count of a key that
    /// awaits repair.
    fn waiting_for(&self, max_replicas: usize) -> Vec<Explained> {
        let mut waiting_for = self.shared.lifecycle.lacking(&self.shared.lookup.view.load());
        if self.is_only_replica() {
            waiting_for.retain(|(cause, _)| *cause != Obstacle::OwnAddress);
        }
        let keeps = |member: &Member| member.is_eligible();
        if waiting_for.is_empty() && !self.shared.lookup.view.load().alive().any(keeps) {
            let what =
                "a member that stores keys: all live members are observers or have weight 0, so nothing can be fetched";
            waiting_for.push((Obstacle::NoStorage, what.to_owned()));
        }
        let view = self.shared.lookup.view.load();
        let others: Vec<&str> =
            view.alive().filter(|member| member.serves_other).map(|member| member.name.as_str()).collect();
        if !others.is_empty() {
            waiting_for.push((
                Obstacle::Other,
                format!("the removal of members that serve a different kind of data: {}", others.join(", ")),
            ));
        }
        let takers = view.accepting().count();
        let crowded_out = if takers == 0 { self.pins_without_room() } else { 0 };
        if crowded_out > 0 {
            let what = format!(
                "disk space: no node accepts new keys, and {crowded_out} pinned key{} under-replicated",
                if crowded_out == 1 { " is" } else { "s are" }
            );
            waiting_for.push((Obstacle::DiskSpace, what));
        }
        if max_replicas > takers {
            waiting_for.push((
                Obstacle::Replicas,
                format!("more members: replicas is {max_replicas}, but {}", accepting_text(takers)),
            ));
        }
        waiting_for
    }

    /// Returns whether this is a disposable node that has joined, and that all seeds lead to, as after a scale-down.
    fn is_only_replica(&self) -> bool {
        let lifecycle = &self.shared.lifecycle;
        let view = self.shared.lookup.view.load();
        let is_disposable = view.member(view.me()).is_some_and(Member::is_disposable);
        let has_joined = *lifecycle.joined().borrow();
        is_disposable && has_joined && lifecycle.seeds.load().iter().all(|seed| seed.is_self())
    }

    /// Counts the under-replicated pinned keys.
    fn pins_without_room(&self) -> usize {
        let lacks = |key: &&Key| self.nodes_for_key(key).len() < self.shared.lookup.policy.replicas(key);
        self.shared.lookup.policy.pinned_keys().iter().filter(lacks).count()
    }

    /// Returns whether this node should get clients: it has become [ready](crate::Node::ready), is neither draining nor
    /// stopping, and may use the stores of its durable types. Use it for the readiness probe of your application.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        let stays = matches!(self.own_state(), Some(MemberState::Joining | MemberState::Serving));
        let has_stores = self.shared.context.services.store_obstacles.borrow().is_empty();
        stays && has_stores && self.shared.context.is_running() && *self.shared.lifecycle.ready.borrow()
    }

    /// Describes what this node waits for. Returns `None` if that is nothing.
    pub(crate) async fn waits_to_be_ready(&self) -> Option<String> {
        let missing: Vec<String> = readiness::waits_for(&self.shared).await.into_iter().map(|(_, text)| text).collect();
        (!missing.is_empty()).then(|| missing.join("; and for "))
    }

    /// Adds the certificates in `pem` to [`Client::check`], the log and the metrics, which warn three weeks before one
    /// expires. They replace earlier ones of that kind. The node's own and those of its gateway are monitored anyway.
    pub fn monitor_certificates(&self, kind: CertificateKind, pem: &[u8]) {
        self.shared.lifecycle.certificates.replace_pem(kind, pem);
    }

    /// Returns this node's state. A drain or stop counts at once, even if etcd has not recorded it yet.
    pub(crate) fn own_state(&self) -> Option<MemberState> {
        let view = self.shared.lookup.view.load();
        let lifecycle = &self.shared.lifecycle;
        match view.member(view.me()).map(|me| me.state) {
            Some(MemberState::Left) => Some(MemberState::Left),
            _ if lifecycle.draining.load(Ordering::Acquire) => Some(MemberState::Draining),
            _ if lifecycle.leaving.load(Ordering::Acquire) => Some(MemberState::Leaving),
            listed => listed,
        }
    }

    /// Returns all known members with their numbers of ready keys.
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

    /// Returns the first `limit` under-replicated keys with `prefix`, in order. Reasons that this node does not know
    /// are requested from other nodes.
    pub async fn shortages(&self, prefix: &str, limit: usize) -> Vec<Shortage> {
        let mut shortages = self.shortages_seen_here(prefix, limit).await;
        let unexplained = shortages.iter_mut().filter(|shortage| shortage.reason.is_none());
        let asked = unexplained.take(SHORTAGES_EXPLAINED).map(|shortage| async {
            let explained = self.explain(&shortage.key).await.nodes.into_iter();
            shortage.reason =
                explained.filter_map(|report| Some(format!("{}: {}", report.node, report.intention.waits_for?))).next();
        });
        futures::stream::iter(asked).for_each_concurrent(QUERY_CONCURRENCY, |asked| asked).await;
        shortages
    }

    async fn shortages_seen_here(&self, prefix: &str, limit: usize) -> Vec<Shortage> {
        let found = self.shared.ports.balancer.shortages(prefix.to_owned(), limit).await.unwrap_or_default();
        let now = self.shared.context.uptime();
        let takers = self.shared.lookup.view.load().accepting().count();
        let shortage = |(key, short): (Key, Short)| {
            let replicas = usize::from(short.asked);
            let ready = self.nodes_for_key(&key).len();
            let reason =
                self.shared.routing.origins.backoff().last_failure(now, &key).and_then(|last| last.reply.error_text());
            let few = || (takers < replicas).then(|| accepting_text(takers));
            let seconds = now.saturating_sub(short.since).as_secs();
            let reason = reason.or_else(few).or_else(|| self.absent_owner_text(&key));
            Shortage { key, replicas, ready, seconds, reason }
        };
        found.into_iter().map(shortage).collect()
    }

    /// Names an owner that is down. It stays an owner until repairs begin.
    fn absent_owner_text(&self, key: &Key) -> Option<String> {
        let view = self.shared.lookup.view.load();
        let absent = self.shared.lookup.owners(&view, key).into_iter().find(|owner| !view.is_alive(owner))?;
        Some(format!("waiting for {absent} to return"))
    }
}

fn accepting_text(nodes: usize) -> String {
    match nodes {
        0 => "no node accepts keys".to_owned(),
        1 => "only 1 node accepts keys".to_owned(),
        _ => format!("only {nodes} nodes accept keys"),
    }
}
