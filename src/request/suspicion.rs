//! Spreads the suspicion that an origin hangs, so that the clocks of all members run side by side.
//!
//! ```text
//!   0 s     a request falls silent at one member
//!   4.5 s   every member probes its key, and two others
//!   24.5 s  each member whose probes have all failed counts the origin as down
//! ```
//!
//! Otherwise a client would wait for two failures at each member in turn. No member adopts the verdict of another, whose own link
//! may be the cause.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;

use crate::{
    key::{Key, NodeName},
    net::wire::calls::Suspect,
    provider::Block,
    runtime::{
        Shared,
        origin_watch::{ProbeCause, probe_suspect},
        ports::registry::Which,
    },
};

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// The other keys that are probed. If only some keys hang, one that answers keeps the origin from counting as down.
const OTHER_KEYS: usize = 2;
/// How many known keys are searched for those.
const CANDIDATES_MAX: usize = 256;

/// Tells all members about this node's suspicions. Runs until the node stops.
pub(crate) async fn spread(shared: &Arc<Shared>) {
    loop {
        let key = shared.routing.suspicions.next().await;
        let others = other_keys(shared, &key).await;
        let keys = Vec::from_iter([key].into_iter().chain(others));
        let view = shared.lookup.view.snapshot();
        for member in view.alive().filter(|member| !member.observer && member.name != shared.context.name) {
            tell(shared, member.name.clone(), Suspect::Origin(keys.clone()));
        }
        probe_origin(shared, keys);
    }
}

/// Has the leader of `key` probe it, because requests at all members ask that node whether the key has failed.
pub(super) fn tell_leader(shared: &Arc<Shared>, key: &Key) {
    let call = Suspect::Key(key.clone());
    match shared.lookup.leader(key) {
        Some(leader) if leader != shared.context.name => tell(shared, leader, call),
        _ => receive(shared, call),
    }
}

/// Probes what a member suspects, unless this node has just done that.
pub(crate) fn receive(shared: &Shared, call: Suspect) {
    let origins = &shared.routing.origins;
    match call {
        Suspect::Origin(keys) => {
            if keys.first().is_some_and(|key| origins.admit_suspicion(key)) {
                probe_origin(shared, keys);
            }
        }
        Suspect::Key(key) => {
            let is_admitted = origins.breaker().admit_suspicion_of_key(shared.context.uptime(), &key);
            if is_admitted {
                probe_suspect(&shared.routing, key, ProbeCause::SuspectedKey);
            }
        }
    }
}

fn probe_origin(shared: &Shared, keys: Vec<Key>) {
    // During a change of the settings, a member may have another origin for these keys, or none.
    for key in keys.into_iter().filter(|key| shared.context.awaits_checks(key)) {
        probe_suspect(&shared.routing, key, ProbeCause::SuspectedOrigin);
    }
}

fn tell(shared: &Arc<Shared>, node: NodeName, call: Suspect) {
    let sender = shared.clone();
    shared.context.spawn(async move {
        let told = async { sender.peers.peer(&node).await?.call(call, CALL_TIMEOUT).await };
        let _ = timeout(CALL_TIMEOUT, told).await;
    });
}

/// Chooses the held keys that tell a hanging `key` from a hanging origin. It prefers metadata, because artifacts may be on another host.
async fn other_keys(shared: &Shared, key: &Key) -> Vec<Key> {
    let Shared { context, lookup, routing, ports, .. } = shared;
    let origin = routing.origins.name_of(key);
    let last_good = routing.origins.breaker().last_good(context.uptime(), &origin);
    let prefix = if origin.is_empty() { String::new() } else { format!("{origin}/") };
    let mut known = ports.registry.keys(Which::All, None, &prefix, CANDIDATES_MAX).await.unwrap_or_default();
    known.retain(|other| Some(other) != last_good.as_ref());
    let mut candidates = Vec::from_iter(last_good.into_iter().chain(known));
    let is_derived = |other: &Key| context.mount_of(other).is_some_and(|mount| mount.0.is_derived(other));
    candidates.retain(|other| other != key && Block::parse(other).is_none() && !is_derived(other));
    candidates.retain(|other| routing.origins.name_of(other) == origin && !lookup.ready_holders(other).is_empty());
    let is_metadata = |other: &Key| context.mount_of(other).is_some_and(|mount| mount.0.is_mutable(other));
    let has_metadata = candidates.iter().any(is_metadata);
    candidates.retain(|other| is_metadata(other) == has_metadata);
    candidates.truncate(OTHER_KEYS);
    candidates
}
