//! What a forget means for a job: the old copy here goes first, and none comes back from a peer.

use std::{sync::Arc, time::Duration};

use tracing::warn;

use super::{
    Parts,
    room::{no_room, takes_keys},
};
use crate::{
    core::{events::Why, registry::HolderState},
    key::{Key, NodeName},
    operations::{peer_client::NotHeld, spread::push_to},
    provider::{Provider, UpdateError},
};

/// Pause before a node asks peers again that claim a key and are about to remove it.
const REMOVAL_PAUSE: Duration = Duration::from_secs(1);

/// Drops a copy older than a forget, if there is one. Returns whether no copy is left. The claim
/// goes before the data, and the forget is complete only when the data is gone, even if the node
/// dies in between.
pub(super) async fn carry_out_forget(parts: &Parts, provider: &Arc<dyn Provider>, key: &Key) -> bool {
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

/// Those of `peers` from which `key` may be copied: if it was forgotten, those that know of that. A peer
/// that was cut off until now gets the forget first, and then exports no copy that is older.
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
    let answers = futures::future::join_all(peers.iter().map(|peer| push_to(&parts.peers, peer, &records))).await;
    if !takes_keys(parts) && !parts.lookup.own_claim(key).is_some_and(HolderState::is_there) {
        return Err(no_room(parts));
    }
    let told = peers.iter().zip(&answers).filter(|(_, answer)| answer.is_ok()).map(|(peer, _)| peer.clone());
    let told: Vec<NodeName> = told.collect();
    match answers.into_iter().find_map(Result::err).filter(|_| told.is_empty()) {
        Some(error) => Err(UpdateError::Unavailable(format!("no peer has heard that the key was forgotten: {error}"))),
        None => Ok(told),
    }
}

/// Whether all `peers` have refused a copy of `key` after it was forgotten. Their claims are older than the forget, and go
/// when they have carried it out. Nothing has failed then.
pub(super) fn is_forgotten_at(parts: &Parts, key: &Key, peers: &[NodeName], not_held: &NotHeld) -> bool {
    not_held.is_said_by_all(peers) && parts.lookup.policy.standing(key).forgotten
}

/// Puts off the next copy of a key that [is forgotten](is_forgotten_at) at its peers. While their claims stand, the balancer
/// would begin it at once.
pub(super) fn wait_for_removals(parts: &Parts, key: &Key) {
    parts.balancer.pause(key.clone(), REMOVAL_PAUSE);
}
