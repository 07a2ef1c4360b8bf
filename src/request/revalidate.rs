//! Asks a holder to validate a key, for a request with a maximum age.
//!
//! ```text
//!   entry node                      first holder (`validator`)              origin
//!    |-- Validate{key, max age} ---->| validated recently enough? else        |
//!    |                               |-- one check for all who wait --------->|
//!    |                               |   changed: one update for all -------->|
//!    |<-- Fresh{version} or Stale ---|   a git listing does not wait for it: `Listed`
//! ```
//!
//! All nodes order the holders alike, so one of them validates for the whole cluster. If it fails, the next one does.
//!
//! **Responses name their version**, so the entry node can detect an outdated one and try another holder. For a missing
//! part, such as a commit, it tries the other holders, and then one of them asks the origin.

use std::{sync::Arc, time::Duration};

use tracing::debug;

use super::{failover, origin_check::WORKING_MAX, stall_probe::until_lost};
use crate::{
    core::{
        router::{Awaits, Validated},
        updater::Ensured,
    },
    key::{Key, NodeName},
    net::{CallError, wire::calls::ValidateListing},
    runtime::{Shared, validations::ValidationTerms},
};

/// Returns the reply of the first holder that can validate `key`. `candidates` may include holders whose claims have not arrived.
pub(super) async fn revalidate(
    shared: &Arc<Shared>,
    key: &Key,
    terms: &ValidationTerms,
    candidates: &[NodeName],
) -> Option<(NodeName, Validated)> {
    let holders = shared.lookup.holders_by_preference(key);
    let unclaimed: Vec<NodeName> = candidates.iter().filter(|node| !holders.contains(node)).cloned().collect();
    let mut unfinished = None;
    for node in holders.into_iter().chain(unclaimed) {
        let reply = if node == shared.context.name {
            failover::validate(shared, key, terms).await.map_err(CallError::Refused)
        } else {
            let call = Box::pin(call(shared, key, terms, &node));
            shared.routing.validations.calls.join_next(&(key.clone(), terms.clone(), node.clone()), call).await
        };
        match reply {
            // The holder has found a change, but stopped before it had fetched it.
            Ok(pending @ Validated::UpdateFailed(Ensured::Pending)) => unfinished = Some((node, pending)),
            // A known change outweighs a failed check.
            Ok(Validated::Stale(_)) if unfinished.is_some() => {}
            Ok(validated) => return Some((node, validated)),
            // The holder's check may still be waiting for a working origin.
            Err(CallError::Timeout(_)) => unfinished = Some((node, Validated::UpdateFailed(Ensured::Pending))),
            Err(error) => debug!(%key, %node, %error, "holder cannot validate the key"),
        }
    }
    unfinished
}

/// Returns the longest wait for the validation of a git listing. Its check may be queued behind another one.
pub(super) fn listing_timeout(shared: &Shared) -> Duration {
    2 * WORKING_MAX + shared.context.config.request_timeout
}

async fn call(
    shared: &Arc<Shared>,
    key: &Key,
    terms: &ValidationTerms,
    node: &NodeName,
) -> Result<Validated, CallError> {
    let call = terms.to_call(key, true);
    let reply = async {
        let peer = shared.peers.peer(node).await?;
        match terms.awaits {
            Awaits::Copy => peer.call(call, shared.context.config.request_timeout).await,
            Awaits::Listing => peer.call(ValidateListing(call), listing_timeout(shared)).await,
        }
    };
    tokio::select! {
        biased;
        reply = reply => reply,
        () = until_lost(shared, key, node) => Err(CallError::Broken(format!("{node} is unreachable"))),
    }
}
