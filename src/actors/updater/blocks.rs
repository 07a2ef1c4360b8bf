//! Runs an update of a key that may be split into blocks, and reports what it means for those blocks.

use std::sync::Arc;

use super::Parts;
use crate::{
    core::registry::HolderState,
    key::Key,
    provider::{Provider, UpdateContext, UpdateError},
    runtime::blocks::FileChange,
};

/// Returns a future that calls [`Provider::update`].
pub(super) fn update(
    parts: &Parts,
    provider: Arc<dyn Provider>,
    key: Key,
    context: UpdateContext,
) -> impl Future<Output = Result<(), UpdateError>> + use<> {
    let (lookup, routing) = (parts.lookup.clone(), parts.routing.clone());
    async move {
        let Some(source) = provider.block_source(&key) else { return provider.update(&key, context).await };
        // Only the node that asks the origin reports a replacement.
        let is_refresh = context.peers().is_empty() && lookup.own_claim(&key).is_some_and(HolderState::is_there);
        let old = if is_refresh { source.block_map(&key).await } else { None };
        let may_split = lookup.view.load().is_upgraded();
        provider.update(&key, context.with_splitting(may_split)).await?;
        let is_pinned = lookup.policy.pinned(&key).is_some();
        let new = if is_pinned || old.is_some() { source.block_map(&key).await } else { None };
        if let Some(old) = old.filter(|old| Some(old) != new.as_ref()) {
            routing.blocks.report(FileChange::Replaced(old)).await;
        }
        if is_pinned && new.is_some() {
            routing.blocks.report(FileChange::PinnedFileUpdated(key)).await;
        }
        Ok(())
    }
}
