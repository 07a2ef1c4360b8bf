//! Forgets a key with its children, or all keys that match a pattern.
//!
//! The node that gets the request expands it into one ordinary forget per key. Members of every release understand
//! those, and a member that is away catches up on them. The price is a catalog record per key, until tombstones are
//! collected.

use std::{collections::BTreeSet, time::Duration};

use futures::future::BoxFuture;
use tokio::time::Instant;

use super::{broadcast_intent, key_sets};
use crate::{
    core::catalog::{Intent, IntentAck, IntentError, KeyPattern},
    key::Key,
    provider::content,
    runtime::Shared,
};

/// How long a forget waits for the removal of its links. Content that two concurrent forgets leave behind is evicted later.
const UNLINK_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The parts of the node that forgetting uses.
#[derive(Clone)]
pub(crate) struct Parts {
    keys: key_sets::Parts,
    intents: broadcast_intent::Parts,
}

impl From<&Shared> for Parts {
    fn from(shared: &Shared) -> Self {
        Self { keys: shared.into(), intents: shared.into() }
    }
}

/// Forgets `key` and the keys that belong to it.
pub(crate) fn key<'a>(parts: &'a Parts, key: &'a Key) -> BoxFuture<'a, Result<IntentAck, IntentError>> {
    Box::pin(async move {
        let children = key_sets::children(&parts.keys, key).await.map_err(|_| IntentError::Stopping)?;
        let ack = broadcast_intent::write(&parts.intents, key.clone(), Intent::Forget).await?;
        parts.keys.lookup.index.count_change(key);
        match content::id(key) {
            Some(_) => forget_all(parts, ack, &children).await,
            None => forget_unless_shared(parts, ack, children).await,
        }
    })
}

/// Forgets some children of `parent`, but not the parent itself.
pub(crate) async fn children(parts: &Parts, parent: &Key, children: &[Key]) -> Result<IntentAck, IntentError> {
    forget_all(parts, IntentAck::empty(parent.clone()), children).await
}

/// Forgets the known or pinned keys that match `pattern`, and the keys that belong to them.
pub(crate) fn matching<'a>(parts: &'a Parts, pattern: &'a Key) -> BoxFuture<'a, Result<IntentAck, IntentError>> {
    Box::pin(async move {
        let matcher = KeyPattern::new(pattern);
        let known = key_sets::matching(&parts.keys, &matcher).await.map_err(|_| IntentError::Stopping)?;
        let known = key_sets::with_content(&parts.keys, known).await.map_err(|_| IntentError::Stopping)?;
        let pinned = parts.keys.lookup.policy.pinned_keys().into_iter().filter(|key| matcher.matches(key));
        let keys: BTreeSet<Key> = known.into_iter().chain(pinned).collect();
        let ack = forget_unless_shared(parts, IntentAck::empty(pattern.clone()), Vec::from_iter(keys)).await?;
        broadcast_intent::end_backoffs(&parts.intents, pattern).await;
        Ok(ack)
    })
}

/// Forgets `keys`, except for shared content that other keys still link to.
async fn forget_unless_shared(parts: &Parts, ack: IntentAck, keys: Vec<Key>) -> Result<IntentAck, IntentError> {
    let (mut shared, own): (Vec<_>, Vec<_>) = keys.into_iter().partition(|key| content::id(key).is_some());
    let ack = forget_all(parts, ack, &own).await?;
    let lookup = &parts.keys.lookup;
    let links = BTreeSet::from_iter(own.into_iter().filter(|key| content::target(key).is_some()));
    let deadline = Instant::now() + UNLINK_TIMEOUT;
    while Instant::now() < deadline && links.iter().any(|link| !lookup.ready_holders(link).is_empty()) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let is_gone = |link: &Key| {
        lookup.policy.standing(link).forgotten && (links.contains(link) || lookup.live_holders(link).is_empty())
    };
    shared.retain(|key| lookup.index.links_to(key).iter().all(is_gone));
    forget_all(parts, ack, &shared).await
}

/// Forgets `keys` in batches, as far as the catalog has space, and adds the results to `ack`.
async fn forget_all(parts: &Parts, mut ack: IntentAck, keys: &[Key]) -> Result<IntentAck, IntentError> {
    for batch in keys.chunks(parts.keys.context.limits.page_records) {
        match broadcast_intent::write_all(&parts.intents, batch, Intent::Forget).await {
            Ok(written) => ack.merge(written),
            Err(IntentError::Full { .. }) => ack.skipped += batch.len(),
            Err(error) => return Err(error),
        }
        for key in batch.iter() {
            parts.keys.lookup.index.count_change(key);
        }
    }
    Ok(ack)
}
