//! Ends the cached absences and failures of keys, when someone needs the origin's current answer.

use std::time::Duration;

use http::request::Parts;
use tokio::time::timeout;

use crate::{
    core::catalog::is_pattern, key::Key, net::wire::calls::EndBackoffs, provider::tier::LowerTier, runtime::Shared,
};

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Ends them on this node for the keys that match `pattern`. Their next fetches make an upstream tier do the same.
pub(crate) fn end_here(shared: &Shared, pattern: Key) {
    shared.routing.tiers.note_update(pattern.clone());
    shared.ports.updater.pinned(pattern);
}

/// Ends them at the leader of `key`, if `request` comes from a lower tier that accepts nothing cached. A rate limit stays.
pub(super) async fn end_for_tier(shared: &Shared, key: &Key, request: &Parts) {
    let is_refresh = LowerTier::of(request).is_some_and(|tier| tier.max_age == Some(Duration::ZERO));
    // A lower tier sends that with every request for a repository.
    if !is_refresh || shared.context.is_repository(key) || is_pattern(key) {
        return;
    }
    match shared.lookup.leader(key) {
        Some(leader) if leader != shared.context.name => {
            let call = EndBackoffs { pattern: key.clone() };
            let ended = async { shared.peers.peer(&leader).await?.call(call, CALL_TIMEOUT).await };
            let _ = timeout(CALL_TIMEOUT, ended).await;
        }
        _ => end_here(shared, key.clone()),
    }
}
