//! Claims what an update has stored without claiming it: it has failed since, or has not ended yet.

use super::{context::Context, lookup::Lookup, mailbox::Mailbox, ports::registry};
use crate::{
    core::{
        events::Why,
        registry::{ClaimState, HolderState},
    },
    key::Key,
};

/// Claims the version on disk if it is newer than the claimed one, so that the other holders copy it.
pub(crate) async fn claim_if_newer(
    context: &Context,
    lookup: &Lookup,
    registry: &Mailbox<registry::Request>,
    key: &Key,
) {
    let is_held = || lookup.own_claim(key).is_some_and(HolderState::is_there) && !lookup.policy.standing(key).pending;
    if is_held()
        && let Some(provider) = &context.provider
        && let Ok(Some(stored)) = provider.version(key).await
        && let Ok(claims) = registry.versions(key.clone(), vec![context.name.clone()]).await
        && stored.asked_at() > claims.copied.asked_at()
        && !stored.is_same_data(claims.copied)
        && is_held()
    {
        let _ = registry.claim(key.clone(), ClaimState::Ready(stored), Why::Refreshed).await;
    }
}
