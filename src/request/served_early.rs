//! Records what clients get of a repository before a copy has it. `pending_fetch` then fetches that.

use crate::{
    core::{catalog::HlcTimestamp, registry::HolderState, updater::PendingFetch},
    key::Key,
    provider::{Scope, Unstored},
    runtime::{Shared, pending_fetches},
};

/// Records that a client is about to get `unstored`. Returns when that is durable.
pub(super) async fn record(shared: &Shared, key: &Key, unstored: Unstored) {
    let had_copy = shared.lookup.own_claim(key).is_some_and(HolderState::is_there);
    let fetch = PendingFetch::new(unstored, had_copy, last_forget(shared, key).await);
    shared.routing.pending_fetches.add(key, &fetch).await;
}

/// Like [`record`], unless too many keys have a pending fetch.
pub(super) async fn record_if_room(shared: &Shared, key: &Key, unstored: Unstored) {
    let has_room = shared.routing.pending_fetches.table().has_room(key);
    if has_room {
        record(shared, key, unstored).await;
    }
}

/// Returns a reference within `scope` whose tip a client has fetched, and the local copy lacks.
pub(super) async fn lacking_tip(shared: &Shared, key: &Key, scope: &Scope) -> Option<String> {
    let scoped = shared.context.provider.as_ref()?.scoped(key)?;
    let mut tips = shared.routing.pending_fetches.of(key).await?.tips;
    tips.retain(|name, _| scope.covers(name.as_bytes()));
    let lacking = scoped.lacking(key, &Vec::from_iter(tips.values().cloned())).await;
    tips.into_iter().rfind(|(_, part)| lacking.contains(part)).map(|(name, _)| name)
}

pub(super) async fn last_forget(shared: &Shared, key: &Key) -> Option<HlcTimestamp> {
    pending_fetches::last_forget(&shared.lookup, &shared.ports.catalog, key).await
}
