//! Notices when a starting node has become ready. `core/membership/readiness.rs` has the rules.

use std::sync::{Arc, atomic::Ordering};

use crate::{
    core::{
        balancer::readiness::is_joining,
        membership::{Explained, Obstacle, Startup, lone_start_delay},
    },
    net::wire::HelloRefusal,
    runtime::Shared,
};

/// Checks the node until it is ready.
pub(crate) async fn watch(shared: Arc<Shared>) {
    while !waits_for(&shared).await.is_empty() {
        tokio::time::sleep(shared.context.config.profile.gossip_interval / 2).await;
    }
}

/// Returns what the node still waits for. Once the list has been empty, only the stores of durable actors can add to it again.
pub(crate) async fn waits_for(shared: &Shared) -> Vec<Explained> {
    let Shared { context, lifecycle, peers, .. } = shared;
    let stores = context.services.store_obstacles.borrow().clone();
    let stores = stores.into_values().map(|text| (Obstacle::Other, text));
    if *lifecycle.ready.borrow() {
        return stores.collect();
    }
    let is_caught_up = shared.ports.registry.summarize().await.is_ok_and(|summary| summary.caught_up);
    let view = shared.lookup.view.load();
    let others = || view.members().filter(|member| member.name != context.name && !member.observer);
    let synced = lifecycle.synced_with();
    let has_joined = *lifecycle.joined().borrow();
    let mut lacking = if has_joined { Vec::new() } else { lifecycle.lacking(&view) };
    if let Some(refusal @ HelloRefusal::NameInUse { .. }) = &*peers.net.refusals().borrow()
        && !has_joined
    {
        lacking.push((Obstacle::NameInUse, format!("a name of its own: {refusal}")));
    }
    let startup = Startup {
        is_serving: !is_joining(&view),
        lacking,
        was_member: lifecycle.saved_roster.was_member(),
        has_waited: context.uptime() >= lone_start_delay(&context.config.profile),
        knows_others: others().next().is_some(),
        has_synced: !synced.is_empty(),
        can_sync: others().any(|member| !synced.contains(&member.name) && peers.is_connected(&member.name)),
        is_caught_up,
        has_seeds: !lifecycle.seeds.load().is_empty() && !lifecycle.is_sole_replica.load(Ordering::Acquire),
    };
    let mut missing = startup.waits_for();
    missing.extend(stores);
    if missing.is_empty() && !lifecycle.ready.send_replace(true) {
        tracing::info!(members = view.alive().count(), "ready for clients");
    }
    missing
}
