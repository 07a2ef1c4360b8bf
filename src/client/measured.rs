//! The data behind a node's metrics.

use std::{collections::BTreeMap, time::Duration};

use super::{Client, reports::Status};
use crate::{
    core::{
        app::report::AppReport, health::CertificateKind, membership::Member, router::Nature, updater::Backlog,
        usage::Counts,
    },
    key::NodeName,
    net::Link,
    operations::{health, usage},
    provider::{Metric, Mount},
    runtime::{
        counts::{Fetches, Source},
        lifecycle::ActorKind,
        zone_bytes::Flow,
    },
};

/// A snapshot of a node's gauges and counters.
#[derive(Debug)]
pub(crate) struct Measured {
    pub(crate) status: Status,
    pub(crate) actor_state_losses: u64,
    pub(crate) actor_idle_stops: u64,
    pub(crate) actor_messages_dropped: u64,
    pub(crate) app: AppReport,
    pub(crate) is_ready: bool,
    pub(crate) keys_not_handed_off: u64,
    /// The next expiry of each kind of certificate, in seconds since the Unix epoch.
    pub(crate) certificates: Vec<(CertificateKind, u64)>,
    pub(crate) members: Vec<Member>,
    /// Under-replicated keys that are pinned and may exist, or that this node can repair.
    pub(crate) awaiting_repair: usize,
    pub(crate) is_degraded: bool,
    /// Live members without a connection.
    pub(crate) unreachable: usize,
    /// Recent keys that exceed this node's capacity.
    pub(crate) too_large: usize,
    /// Claimed keys that were found missing.
    pub(crate) vanished: u64,
    /// Event counts by kind.
    pub(crate) events: BTreeMap<&'static str, u64>,
    /// Ledger changes that peers have announced but that have not arrived yet.
    pub(crate) lag: u64,
    /// Queued and running updates.
    pub(crate) updates: [Backlog; 2],
    pub(crate) fetches: BTreeMap<Source, Fetches>,
    /// Attempt counts by reason.
    pub(crate) attempts: [(Nature, u64); 4],
    /// Origin checks by result.
    pub(crate) validations: Vec<(&'static str, u64)>,
    pub(crate) fallbacks: Vec<(&'static str, u64)>,
    pub(crate) links: BTreeMap<NodeName, Link>,
    pub(crate) zone_bytes: Vec<(Flow, u64)>,
    pub(crate) actors: [Actor; 7],
    pub(crate) provider: Vec<Metric>,
    pub(crate) mounts: Vec<Mount>,
    /// By source.
    pub(crate) usage: BTreeMap<String, Counts>,
    /// Successful requests that took over two seconds, by source.
    pub(crate) slow: BTreeMap<String, u64>,
    pub(crate) retention: Option<Duration>,
    /// By source; absent if there are none.
    pub(crate) origin_problems: BTreeMap<String, usize>,
}

/// One of the actors of a node.
#[derive(Debug)]
pub(crate) struct Actor {
    pub(crate) name: &'static str,
    /// The length of its mailbox.
    pub(crate) waiting: usize,
    /// Restarts after failures.
    pub(crate) restarts: u64,
}

impl Client {
    /// Collects this node's metrics.
    pub(crate) async fn measured(&self) -> Measured {
        let shared = &self.shared;
        let ports = &self.shared.ports;
        let summary = ports.registry.summarize().await.unwrap_or_default();
        let actor = |name, kind, waiting| Actor { name, waiting, restarts: shared.lifecycle.restarts(kind) };
        let counts = &shared.routing.counts;
        let tally = ports.balancer.summarize().await.unwrap_or_default().tally;
        Measured {
            app: shared.context.services.report().await,
            actor_state_losses: self.actor_state_losses(),
            actor_idle_stops: self.actor_idle_stops(),
            actor_messages_dropped: self.actor_messages_dropped(),
            is_ready: self.is_ready(),
            keys_not_handed_off: shared.lifecycle.keys_not_handed_off.load(std::sync::atomic::Ordering::Relaxed),
            certificates: shared.lifecycle.certificates.earliest(),
            awaiting_repair: tally
                .iter()
                .filter(|(outlook, _)| outlook.awaits_repair())
                .map(|(_, group)| group.keys)
                .sum(),
            is_degraded: shared.disk.degraded().is_some() || shared.lifecycle.degraded_reason().is_some(),
            // The dials continue, and count at the next scrape.
            unreachable: health::unreachable(shared, Duration::ZERO).await.len(),
            too_large: health::too_large(shared).len(),
            vanished: shared.disk.integrity.vanished().map_or(0, |(keys, _)| keys),
            status: self.status_with(&summary).await,
            members: self.members(),
            events: shared.events.counts(),
            lag: summary.lag,
            updates: ports.updater.queues().await.unwrap_or_default().backlog,
            fetches: counts.fetches(),
            attempts: [Nature::First, Nature::Hedge, Nature::Failover, Nature::Retry]
                .map(|nature| (nature, counts.attempts(nature))),
            validations: shared.routing.validations.counts(),
            fallbacks: shared.routing.fallbacks.counts(),
            links: shared.peers.net.links(),
            zone_bytes: shared.peers.zone_bytes.totals(),
            actors: [
                actor("membership", ActorKind::Membership, ports.membership.waiting()),
                actor("registry", ActorKind::Registry, ports.registry.waiting() + ports.ledgers.waiting()),
                actor("catalog", ActorKind::Catalog, ports.catalog.waiting()),
                actor("updater", ActorKind::Updater, ports.updater.waiting()),
                actor("balancer", ActorKind::Balancer, ports.balancer.waiting()),
                actor("router", ActorKind::Router, ports.router.waiting()),
                actor("refresher", ActorKind::Refresher, ports.refresher.waiting()),
            ],
            slow: shared
                .traffic
                .usage
                .served()
                .into_iter()
                .map(|(name, all)| (name, all.hits.slow() + all.misses.slow()))
                .collect(),
            retention: shared.disk.retention(),
            usage: shared.traffic.usage.totals(),
            origin_problems: usage::origin_problems(shared).into_iter().map(|(name, all)| (name, all.len())).collect(),
            mounts: shared.context.provider.iter().flat_map(|provider| provider.mounts()).collect(),
            provider: shared.context.provider.as_ref().map(|provider| provider.metrics()).unwrap_or_default(),
        }
    }
}
