//! Gives up the only copy of a key, because no node of the cluster has space and the origin still
//! has the key.
//!
//! A cluster of caches has less space than its origins. When all nodes are full, they can take new
//! keys only if they give up cold ones. The only copy of a key may go if
//!
//! 1. the operator allows it (`last_copies`), the key is not pinned, and no member, dead or alive,
//!    has another copy;
//! 2. no node on the ring has announced that it takes new keys, and no better reason to evict frees
//!    enough;
//! 3. no request has used it for as long as a request may wait for a key, so that no client is
//!    waiting for it;
//! 4. the origin confirms now that it has the key ([`crate::provider::Provider::is_at_origin`]).
//!
//! The balancer asks each origin one question at a time. It leaves an origin that cannot answer
//! alone for a while, and keeps its keys. If the origin does not confirm a key, other keys are
//! tried instead of it for an hour (see [`OriginBackoff`](crate::core::updater::OriginBackoff)).

use std::{collections::BTreeMap, time::Duration};

use futures::StreamExt;
use tracing::{debug, info};

use super::Parts;
use crate::{config::LastCopies, core::balancer::DiskPressure, key::Key, operations::last_copy::confirm_at_origin};

/// How long after it gave up an only copy a node whose free space is low makes no replicas of keys
/// that are not pinned: they would take the space.
pub(super) const AFTERMATH: Duration = Duration::from_secs(600);
/// How long all questions of a round may take.
const ROUND_TIMEOUT: Duration = Duration::from_secs(30);
/// Origins that are asked at once.
const ORIGINS_AT_ONCE: usize = 4;

/// Whether the only copy of a key may go at all: the operator allows it, and no node takes new
/// keys, not even one that is away for a moment and keeps its place on the ring.
pub(super) fn is_due(parts: &Parts) -> bool {
    parts.context.config.last_copies == LastCopies::Evict && parts.lookup.view.load().are_all_full()
}

/// Whether a client may be using the key, or about to: a request that waited for its fetch has not
/// used it yet.
pub(super) fn is_in_use(parts: &Parts, key: &Key) -> bool {
    let last = parts.traffic.last_access.last(key).map(|second| Duration::from_secs(second.into()));
    last.is_some_and(|last| parts.context.uptime() < last + parts.context.config.request_patience)
}

/// Asks the origins of `keys`, and calls `is_there` with each key as soon as its origin confirms
/// it. Ends early when this node has space again. Keys that their origins do not confirm are
/// remembered.
pub(super) async fn confirm(parts: &Parts, keys: Vec<Key>, is_there: impl Fn(Key)) {
    let mut by_origin: BTreeMap<String, Vec<Key>> = BTreeMap::new();
    for key in keys {
        by_origin.entry(parts.routing.origins.name_of(&key)).or_default().push(key);
    }
    let is_there = &is_there;
    let asked = by_origin.into_iter().map(|(origin, keys)| async move {
        for key in keys {
            if parts.disk.watermarks().pressure() != DiskPressure::Full || !parts.routing.origins.may_probe(&key) {
                return;
            }
            match confirm_at_origin(&parts.context, &parts.routing.origins, &key).await {
                Ok(Some(true)) => is_there(key),
                Ok(said) => debug!(%key, ?said, "the only copy stays: the origin does not confirm that it has it"),
                Err(error) => {
                    info!(%key, %origin, %error, "the only copy stays: the origin gave no answer whether it has it")
                }
            }
        }
    });
    let asked = futures::stream::iter(asked).buffer_unordered(ORIGINS_AT_ONCE);
    asked.take_until(Box::pin(tokio::time::sleep(ROUND_TIMEOUT))).collect().await
}
