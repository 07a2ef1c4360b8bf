//! Repeats an update when a holder that has [missed it](crate::runtime::missed_updates) is back.
//!
//! The repetition asks the origin: without versions, this node cannot tell whether its own copy is still the newest. Only while
//! the origin fails does the holder get that copy.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures::{StreamExt, stream};
use tokio::time::{Instant, sleep};

use super::update::{Parts, refresh_at, update_held};
use crate::{
    core::registry::HolderState,
    key::NodeName,
    route_error::RouteError,
    runtime::{Shared, missed_updates::Hint},
};

const CONCURRENT_UPDATES: usize = 8;
const BACKOFF_MAX: Duration = Duration::from_secs(60);
/// A member that has been back for this long without claiming a key has lost it. That is longer than any scan of a disk.
const UNCLAIMED_MAX: Duration = Duration::from_secs(6 * 3_600);

enum Outcome {
    Delivered,
    /// The holder has this node's copy, and the origin is still to be asked.
    Copied,
    Failed,
}

/// Delivers hints for as long as the node runs.
pub(crate) async fn deliver_hints(shared: Arc<Shared>) {
    let parts = Parts::from(&*shared);
    let missed = &shared.routing.missed_updates;
    let interval = shared.context.config.profile.gossip_interval;
    let mut back_since = BTreeMap::<NodeName, Instant>::new();
    let mut copied = BTreeSet::new();
    let mut backoff = Duration::ZERO;
    loop {
        let hints = missed.pending(|node| shared.lookup.view.load().is_staying(node)).await;
        let nodes: BTreeSet<&NodeName> = hints.iter().map(|hint| &hint.node).collect();
        back_since = nodes
            .into_iter()
            .map(|node| (node.clone(), back_since.remove(node).unwrap_or_else(Instant::now)))
            .collect();
        let is_claimed =
            |hint: &Hint| shared.lookup.index.state(&hint.key, &hint.node).is_some_and(HolderState::is_there);
        let (due, mut done): (Vec<Hint>, Vec<Hint>) = hints.into_iter().partition(is_claimed);
        // Many unclaimed keys are checked less often.
        let pause = interval * (1 + done.len() as u32 / 2_000);
        done.retain(|hint| back_since[&hint.node].elapsed() > UNCLAIMED_MAX);
        let deliveries = stream::iter(due).map(|hint| deliver(&parts, hint, &copied));
        let outcomes: Vec<(Hint, Outcome)> = deliveries.buffer_unordered(CONCURRENT_UPDATES).collect().await;
        let has_failed = outcomes.iter().any(|(_, outcome)| !matches!(outcome, Outcome::Delivered));
        for (hint, outcome) in outcomes {
            match outcome {
                Outcome::Delivered => {
                    copied.remove(&hint.serial);
                    done.push(hint);
                }
                Outcome::Copied => {
                    copied.insert(hint.serial);
                }
                Outcome::Failed => {}
            }
        }
        if !done.is_empty() {
            missed.remove(&done).await;
        }
        backoff = if has_failed { (backoff * 2 + interval).min(BACKOFF_MAX) } else { Duration::ZERO };
        // Another holder may be back.
        if tokio::time::timeout(backoff, shared.lookup.view.subscribe().changed()).await.is_ok() {
            backoff = Duration::ZERO;
        }
        sleep(pause).await;
    }
}

async fn deliver(parts: &Parts, hint: Hint, copied: &BTreeSet<u64>) -> (Hint, Outcome) {
    let Hint { node, key, serial } = &hint;
    let timeout = parts.context.config.update_timeout;
    tracing::debug!(%key, %node, "repeating an update that a holder has missed");
    let is_deleted = match update_held(parts, key, parts.lookup.holders_by_preference(key), timeout).await {
        Some(Ok(replicas)) if replicas.iter().any(|replica| replica.node == *node && replica.error.is_none()) => {
            return (hint, Outcome::Delivered);
        }
        Some(Err(error)) => matches!(error, RouteError::Deleted { .. }),
        Some(Ok(_)) | None => return (hint, Outcome::Failed),
    };
    let is_copied = copied.contains(serial)
        || refresh_at(parts, key, node, vec![parts.context.name.clone()], timeout).await.is_ok();
    let outcome = if is_deleted {
        Outcome::Delivered
    } else if is_copied {
        Outcome::Copied
    } else {
        Outcome::Failed
    };
    (hint, outcome)
}
