//! Asks the members about their readiness, seeds, failed handshakes and certificates.

use std::{net::SocketAddr, time::Duration};

use futures::future::{BoxFuture, join_all};

use super::readiness;
use crate::{
    core::{
        health::{Concern, Finding, Topic, concern_findings, has_departed},
        membership::{Explained, Obstacle, lone_start_delay},
    },
    key::NodeName,
    net::wire::calls::{Concerns, ConcernsReport},
    runtime::Shared,
};

const TIMEOUT: Duration = Duration::from_secs(2);
/// Short enough that a silent name server does not cost the whole report.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the findings of this node and of all members that reply. The health check reports those that do not.
pub(crate) fn check(shared: &Shared) -> BoxFuture<'_, Vec<Finding>> {
    Box::pin(async move {
        let view = shared.lookup.view.snapshot();
        let mut asked = Vec::new();
        for member in view.alive().filter(|member| !member.observer || member.name == *view.me()) {
            asked.push(async move {
                let concerns = tokio::time::timeout(TIMEOUT, ask(shared, &member.name)).await.ok().flatten();
                Vec::from_iter(concerns.into_iter().flatten().map(|concern| (member.name.clone(), concern)))
            });
        }
        concern_findings(join_all(asked).await.concat())
    })
}

async fn ask(shared: &Shared, node: &NodeName) -> Option<Vec<Concern>> {
    let Shared { context, peers, .. } = shared;
    if *node == context.name {
        return Some(own(shared).await);
    }
    let call = Concerns { chain: peers.net.certificate_chain() };
    let mut report = peers.peer(node).await.ok()?.call(call, TIMEOUT).await.ok()?;
    // Open connections survive a rotation, so a node that has missed one fails only at its next handshake.
    if !report.trusts_caller || !peers.net.trusts(&report.chain, context.world.unix_ms()) {
        let text =
            format!("another cluster key or authority than {}, so their next connection will fail", context.name);
        report.concerns.push(Concern::new(Topic::ClusterKey, text));
    }
    Some(report.concerns)
}

/// Answers a peer.
pub(crate) async fn report(shared: &Shared, call: &Concerns) -> ConcernsReport {
    let net = &shared.peers.net;
    ConcernsReport {
        concerns: own(shared).await,
        chain: net.certificate_chain(),
        trusts_caller: net.trusts(&call.chain, shared.context.world.unix_ms()),
    }
}

async fn own(shared: &Shared) -> Vec<Concern> {
    let mut concerns = shared.lifecycle.certificates.concerns();
    concerns.extend(shared.lifecycle.access_files.concerns());
    concerns.extend(shared.lifecycle.seeds.load().iter().filter_map(Concern::of_seed));
    for (address, failure) in failed_handshakes(shared).await {
        concerns.extend(Concern::of_handshake(&shared.lookup.view.load(), address, failure));
    }
    concerns.extend(shared.routing.fallbacks.concerns(shared.context.uptime()));
    concerns.extend(shared.routing.pending_fetches.concerns());
    let is_late = shared.context.uptime() >= lone_start_delay(&shared.context.config.profile);
    let topic = if is_late { Topic::Unready } else { Topic::Starting };
    for (_, missing) in readiness::waits_for(shared).await {
        concerns.push(Concern::new(topic, format!("not ready; waiting for {missing}")));
    }
    concerns
}

/// Returns the recent failed handshakes, except this node's probes of departed members, which are expected to fail.
async fn failed_handshakes(shared: &Shared) -> Vec<(SocketAddr, Explained)> {
    let net = &shared.peers.net;
    let view = shared.lookup.view.snapshot();
    let mut failures = Vec::new();
    let mut probes = Vec::new();
    for (address, (cause, reason)) in net.failures.recent() {
        let is_member = view.members().any(|member| member.address == address && !has_departed(member));
        if is_member || cause == Obstacle::NameInUse || !net.has_dialled(address) {
            failures.push((address, (cause, reason)));
        } else {
            probes.push((address, (cause, reason)));
        }
    }
    if !probes.is_empty() {
        let seeds = seed_addresses(shared).await;
        failures.extend(probes.into_iter().filter(|(address, _)| seeds.contains(address)));
    }
    failures
}

async fn seed_addresses(shared: &Shared) -> Vec<SocketAddr> {
    let mut lookups = Vec::new();
    for seed in &shared.context.config.seeds {
        lookups.push(tokio::time::timeout(LOOKUP_TIMEOUT, shared.context.world.resolve(seed)));
    }
    join_all(lookups).await.into_iter().flatten().flatten().flatten().collect()
}
