//! Claims what a job has stored before it failed, was cancelled, or was aborted by a restart of the updater.

use super::Parts;
use crate::{
    core::{
        events::Why,
        registry::{ClaimState, HolderState},
        updater::OriginAccess,
    },
    key::Key,
    provider::{Provider, UpdateReason},
};

/// Queues a job that claims the copy of `key`, if there is one that is not about to be removed.
pub(super) fn recover(parts: &Parts, key: Key) {
    let (Some(provider), parts) = (parts.context.provider.clone(), parts.clone()) else { return };
    parts.context.clone().spawn(async move {
        let is_kept = || !parts.lookup.policy.standing(&key).pending && parts.disk.leftovers().get(&key).is_none();
        if is_kept() && provider.has(&key).await.unwrap_or(false) && is_kept() {
            parts.updater.note_ensure(key, OriginAccess::PeersOnly, UpdateReason::Rebalance);
        }
    });
}

/// Claims the version on disk if it is newer than the claimed one, so that the other holders copy it.
pub(super) async fn claim_stored_version(parts: &Parts, provider: &dyn Provider, key: &Key) {
    let is_held =
        || parts.lookup.own_claim(key).is_some_and(HolderState::is_there) && !parts.lookup.policy.standing(key).pending;
    if is_held()
        && let Ok(Some(stored)) = provider.version(key).await
        && let Ok(claims) = parts.registry.versions(key.clone(), vec![parts.context.name.clone()]).await
        && stored.asked_at() > claims.copied.asked_at()
        && !stored.is_same_data(claims.copied)
        && is_held()
    {
        let _ = parts.registry.claim(key.clone(), ClaimState::Ready(stored), Why::Refreshed).await;
    }
}
