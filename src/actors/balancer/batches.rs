//! Copies small keys in batches, because a request, a task switch and a sync for each cost more than its bytes.
//!
//! ```text
//!   queue --batch--> ExportBatch to each holder --small--> kept in memory --> a job for each key, which sends no request
//!     ^------------------------------------------any other key-'
//! ```
//!
//! The jobs are ordinary ones, so the rules for space, versions, forgets and claims apply to each key. They start together, and
//! so share their sync. After any failure, a key is copied by itself.

use std::{sync::atomic::Ordering, time::Duration};

use ractor::ActorRef;
use tracing::debug;

use super::{
    Parts,
    message::{Message, PlannedCopy},
};
use crate::{
    core::balancer::giver,
    key::{Key, NodeName},
    net::{
        CallError,
        wire::{
            Purpose,
            calls::{ExportBatch, SmallExport},
        },
    },
    operations::peer_client::ranked_sources,
    provider::Lane,
    runtime::batched_exports::BatchedExport,
};

/// A slower batch gains nothing, and one slow key would hold up the others.
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns whether `key` may turn out to be small. A rate limit needs a stream for each copy, which its reader can slow down.
pub(super) fn may_batch(parts: &Parts, key: &Key) -> bool {
    let Some(provider) = &parts.context.provider else { return false };
    parts.context.config.lanes
        && !parts.routing.copy_rate.is_limited()
        && provider.lane(key) == Lane::Small
        && provider.small_export(key).is_some()
}

/// Returns the holder to ask for `key`, unless its job has to choose one.
pub(super) fn source_of(parts: &Parts, key: &Key) -> Option<NodeName> {
    let Parts { context, lookup, routing, peers, .. } = parts;
    let owners = lookup.live_owners(&lookup.view.load(), key);
    if lookup.policy.standing(key).forgotten || giver(&owners, &lookup.live_holders(key), &context.name).is_some() {
        return None;
    }
    let best = ranked_sources(context, lookup, routing, key).into_iter().next()?;
    peers.is_connected(&best).then_some(best)
}

/// Asks `peer` for the keys of `copies`, and reports to the actor.
pub(super) fn request(parts: &Parts, actor: &ActorRef<Message>, peer: NodeName, copies: Vec<PlannedCopy>) {
    let context = &parts.context;
    let parts = parts.clone();
    let actor = actor.clone();
    context.spawn(async move {
        let keys = copies.iter().map(|copy| copy.key.clone()).collect();
        let exports = call(&parts, &peer, keys).await.unwrap_or_else(|error| {
            debug!(%peer, %error, "cannot copy a batch; copying its keys one by one");
            Vec::new()
        });
        let _ = actor.send_message(Message::Exported { peer, copies, exports });
    });
}

async fn call(parts: &Parts, peer: &NodeName, keys: Vec<Key>) -> Result<Vec<Option<SmallExport>>, CallError> {
    let exports = parts.peers.peer(peer).await?.call(ExportBatch { keys }, TIMEOUT).await?;
    if let Some(counter) = parts.peers.zone_counter(peer, &Purpose::Export) {
        let bytes = exports.iter().flatten().map(|export| export.body.len() as u64).sum();
        counter.fetch_add(bytes, Ordering::Relaxed);
    }
    Ok(exports)
}

/// Keeps the export of `key` for its job.
pub(super) fn keep(parts: &Parts, peer: &NodeName, key: &Key, export: SmallExport) {
    let Some(path) = parts.context.provider.as_ref().and_then(|provider| provider.small_export(key)) else { return };
    let batched = BatchedExport { key: key.clone(), peer: peer.clone(), path, export };
    parts.routing.batched_exports.insert(batched, parts.context.uptime());
}
