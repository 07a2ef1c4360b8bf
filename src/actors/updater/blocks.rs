//! Runs an update of a key that may be split into blocks, and reports what it means for those blocks.

use std::{sync::Arc, time::Duration};

use futures::FutureExt;

use super::Parts;
use crate::{
    core::{registry::HolderState, router::StaleReason},
    key::Key,
    provider::{AskedAt, Block, Provider, UpdateContext, UpdateError, silence::SilenceClock, tier::OriginCall},
    runtime::{blocks::FileChange, origin_watch::watch_fetch, origins::stale_upstream},
};

/// Returns a future that calls [`Provider::update`].
pub(super) fn update(
    parts: &Parts,
    provider: Arc<dyn Provider>,
    key: Key,
    context: UpdateContext,
) -> impl Future<Output = Result<(), UpdateError>> + use<> {
    let lookup = parts.lookup.clone();
    let routing = parts.routing.clone();
    async move {
        let is_from_origin = context.peers().is_empty();
        let is_refresh = is_from_origin && lookup.own_claim(&key).is_some_and(HolderState::is_there);
        // git may take minutes to prepare a pack, so only the silence of a mirror's origin is a failure.
        let is_watched = is_from_origin && provider.mount_of(&key).is_some();
        let clock = SilenceClock::default();
        // The version of a block is in its key.
        let must_be_current = is_refresh || routing.tiers.was_updated(&key) && Block::parse(&key).is_none();
        let update = |context| {
            let call = routing.tiers.origin_call(&key, must_be_current.then_some(Duration::ZERO));
            let call = call.with_handover(routing.validations.handovers.take(&key)).with_clock(clock.clone());
            let call = if is_from_origin { call.hedged() } else { call };
            let fetch = call_provider(call, &*provider, &key, context, is_refresh).boxed();
            if is_watched { watch_fetch(&routing, &key, &clock, fetch).boxed() } else { fetch }
        };
        let Some(source) = provider.block_source(&key) else { return update(context).await };
        // Only the node that asks the origin reports a replacement.
        let old = if is_refresh { source.block_map(&key).await } else { None };
        update(context.with_splitting(true)).await?;
        let is_pinned = lookup.policy.pinned(&key).is_some();
        let new = if is_pinned || is_refresh { source.block_map(&key).await } else { None };
        if is_refresh && old.is_none() && new.is_some() {
            routing.blocks.report(FileChange::Split(key.clone())).await;
        }
        if let Some(old) = old.filter(|old| Some(old) != new.as_ref()) {
            routing.blocks.report(FileChange::Replaced(old)).await;
        }
        if is_pinned && new.is_some() {
            routing.blocks.report(FileChange::NeedsBlocks(key)).await;
        }
        Ok(())
    }
}

/// Runs the update. A refresh makes an upstream tier validate its copy, and fails if that tier is stale and has nothing new.
async fn call_provider(
    call: OriginCall,
    provider: &dyn Provider,
    key: &Key,
    context: UpdateContext,
    is_refresh: bool,
) -> Result<(), UpdateError> {
    let held = if is_refresh { provider.version(key).await.ok().flatten() } else { None };
    let context = context.not_before(held.map(|held| AskedAt::after(0, held)).unwrap_or_default());

    let (result, upstream) = call.run(provider.update(key, context.clone())).await;
    let stale = upstream.stale.filter(|_| is_refresh && context.changed() == Some(false));
    match stale.map(|label| StaleReason::from_label(label.as_bytes())) {
        None => result,
        Some(StaleReason::Deleted) => {
            // The upstream tier still serves the key, so this tier records no removal.
            let _ = context.decided_locally.set(());
            Err(UpdateError::NotFound)
        }
        Some(reason) => Err(UpdateError::Unavailable(stale_upstream(reason))),
    }
}
