//! The data behind a node's metrics.

use std::collections::BTreeMap;

use super::{Client, reports::Status};
use crate::{
    core::{membership::Member, router::Nature, updater::Backlog},
    key::NodeName,
    net::Link,
    provider::{Metric, Mount},
    runtime::{
        counts::{Fetches, Source},
        lifecycle::ActorKind,
    },
};

/// A snapshot of a node's gauges and counters.
#[derive(Debug)]
pub(crate) struct Measured {
    pub(crate) status: Status,
    pub(crate) members: Vec<Member>,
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
    pub(crate) links: BTreeMap<NodeName, Link>,
    pub(crate) actors: [Actor; 7],
    pub(crate) provider: Vec<Metric>,
    pub(crate) mounts: Vec<Mount>,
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
        let (shared, ports) = (&self.shared, &self.shared.ports);
        let summary = ports.registry.summarize().await.unwrap_or_default();
        let actor = |name, kind, waiting| Actor { name, waiting, restarts: shared.lifecycle.restarts(kind) };
        let counts = &shared.routing.counts;
        Measured {
            status: self.status_with(&summary).await,
            members: self.members(),
            events: shared.events.counts(),
            lag: summary.lag,
            updates: ports.updater.backlog().await.unwrap_or_default(),
            fetches: counts.fetches(),
            attempts: [Nature::First, Nature::Hedge, Nature::Failover, Nature::Retry]
                .map(|nature| (nature, counts.attempts(nature))),
            validations: shared.routing.validations.counts(),
            links: shared.peers.net.links(),
            actors: [
                actor("membership", ActorKind::Membership, ports.membership.waiting()),
                actor("registry", ActorKind::Registry, ports.registry.waiting() + ports.ledgers.waiting()),
                actor("catalog", ActorKind::Catalog, ports.catalog.waiting()),
                actor("updater", ActorKind::Updater, ports.updater.waiting()),
                actor("balancer", ActorKind::Balancer, ports.balancer.waiting()),
                actor("router", ActorKind::Router, ports.router.waiting()),
                actor("refresher", ActorKind::Refresher, ports.refresher.waiting()),
            ],
            mounts: shared.context.provider.iter().flat_map(|provider| provider.mounts()).collect(),
            provider: shared.context.provider.as_ref().map(|provider| provider.metrics()).unwrap_or_default(),
        }
    }
}
