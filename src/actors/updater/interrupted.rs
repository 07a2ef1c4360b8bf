//! Claims what a job has stored before it failed, was cancelled, or was aborted by a restart of the updater.

use super::Parts;
use crate::{core::updater::OriginAccess, key::Key, provider::UpdateReason, runtime::stored_version::claim_if_newer};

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

pub(super) async fn claim_stored_version(parts: &Parts, key: &Key) {
    claim_if_newer(&parts.context, &parts.lookup, &parts.registry, key).await;
}
