//! Applies forgets in jobs: the old local copy is removed first, and no old copy comes back from a peer.

use std::{sync::Arc, time::Duration};

use tracing::warn;

use super::{
    Parts,
    capacity::{accepts_keys, no_room},
};
use crate::{
    core::{events::Why, registry::HolderState},
    key::{Key, NodeName},
    operations::{broadcast_intent::push_to, peer_client::NotHeld},
    provider::{Provider, UpdateError},
};

/// The backoff while peers still claim a key that they are about to remove.
const REMOVAL_BACKOFF: Duration = Duration::from_secs(1);

/// Drops a copy older than a forget, if there is one. Returns whether no copy is left. The claim
/// goes before the data, and the forget is complete only when the data is gone, even if the node
/// dies in between.
pub(super) async fn apply_forget(parts: &Parts, provider: &Arc<dyn Provider>, key: &Key) -> bool {
    if !parts.lookup.policy.standing(key).pending {
        return true;
    }
    let Ok(Some(stamp)) = parts.catalog.pending_of(key.clone()).await else { return true };
    if parts.registry.release(key.clone(), Why::Forgotten).await.is_err() {
        return false;
    }
    if let Err(error) = provider.remove(key).await {
        warn!(%key, %error, "cannot remove a copy with a pending forget");
        return false;
    }
    parts.disk.note_removal(key).await;
    parts.catalog.executed(key.clone(), stamp).await.is_ok()
}

/// Returns the `peers` that are safe to copy from. If `key` was forgotten, each must first acknowledge the forget,
/// after which it exports no older copy.
///
/// # Errors
/// No peer is left, or this node lacks the key and has stopped taking new ones while it waited for the peers.
pub(super) async fn without_forgotten(
    parts: &Parts,
    key: &Key,
    peers: Vec<NodeName>,
) -> Result<Vec<NodeName>, UpdateError> {
    if peers.is_empty() || !parts.lookup.policy.standing(key).forgotten {
        return Ok(peers);
    }
    let Ok(Some(record)) = parts.catalog.forget_of(key.clone()).await else { return Ok(peers) };
    let records = [record];
    let replies = futures::future::join_all(peers.iter().map(|peer| push_to(&parts.peers, peer, &records))).await;
    if !accepts_keys(parts) && !parts.lookup.own_claim(key).is_some_and(HolderState::is_there) {
        return Err(no_room(parts));
    }
    let told = peers.iter().zip(&replies).filter(|(_, reply)| reply.is_ok()).map(|(peer, _)| peer.clone());
    let told: Vec<NodeName> = told.collect();
    match replies.into_iter().find_map(Result::err).filter(|_| told.is_empty()) {
        Some(error) => {
            Err(UpdateError::Unavailable(format!("no peer acknowledged that the key was forgotten: {error}")))
        }
        None => Ok(told),
    }
}

/// Returns whether all `peers` have refused a copy of `key` after it was forgotten. Their claims are older than the
/// forget, and go when they have carried it out. Nothing has failed then.
pub(super) fn is_forgotten_at(parts: &Parts, key: &Key, peers: &[NodeName], not_held: &NotHeld) -> bool {
    not_held.includes_all(peers) && parts.lookup.policy.standing(key).forgotten
}

/// Delays the next copy of a key that [is forgotten](is_forgotten_at) at its peers. Otherwise the balancer would retry
/// immediately while their claims remain.
pub(super) fn wait_for_removals(parts: &Parts, key: &Key) {
    parts.balancer.pause(key.clone(), REMOVAL_BACKOFF);
}
