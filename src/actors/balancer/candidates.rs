//! Scans the known keys for eviction candidates, outside the actor.

use std::{collections::BTreeSet, pin::pin};

use futures::StreamExt;

use super::{Parts, eviction, observation::KeyObservation};
use crate::{
    core::{
        balancer::{Backoff, Candidate, Choice, DiskPressure, EvictionReason},
        registry::HolderState,
    },
    key::Key,
    operations::pages::pages,
};

/// Keys scanned per round. In larger stores, each round continues where the last one ended, much like the approximated
/// LRU of Redis.
const WALK_KEYS_MAX: usize = 65_536;

/// Eviction candidates, best first, and the cursor for the next search.
pub(crate) struct Found {
    /// Keys that another node also holds.
    pub(super) copies: Vec<(Key, EvictionReason)>,
    pub(super) only_copies: Vec<Key>,
    pub(super) next: Option<Key>,
}

/// Finds the best `count` candidates after `after`, skipping those in `vouched`. Cancel safe.
pub(super) async fn find(parts: &Parts, after: Option<Key>, count: usize, vouched: &BTreeSet<Key>) -> Found {
    let (mut choice, mut next) = (Choice::new(count), None);
    let slice = parts.context.limits.slice_keys;
    let mut pages = pin!(pages(&parts.registry, after, slice).take(WALK_KEYS_MAX / slice));
    while let Some(Ok(page)) = pages.next().await {
        for key in page.keys.iter().filter(|key| !vouched.contains(*key)) {
            if let Some(candidate) = candidate(parts, key)
                && (candidate.eviction_reason != EvictionReason::LastCopy || parts.routing.origins.may_probe(key))
            {
                choice.offer(candidate);
            }
        }
        next = page.next;
    }
    let best = choice.into_best().into_iter().map(|Candidate { key, eviction_reason, .. }| (key, eviction_reason));
    let (only, copies): (Vec<_>, _) =
        best.partition(|(_, eviction_reason)| *eviction_reason == EvictionReason::LastCopy);
    Found { copies, only_copies: only.into_iter().map(|(key, _)| key).collect(), next }
}

/// Returns whether the disk is still full and `key` may still be evicted for this reason.
pub(super) fn is_still(parts: &Parts, key: &Key, eviction_reason: EvictionReason) -> bool {
    let is_full = parts.disk.watermarks().pressure() == DiskPressure::Full;
    is_full && candidate(parts, key).is_some_and(|candidate| candidate.eviction_reason == eviction_reason)
}

/// Returns `key` as a candidate, if it may be evicted.
fn candidate(parts: &Parts, key: &Key) -> Option<Candidate> {
    if !matches!(parts.lookup.own_claim(key)?, HolderState::Ready | HolderState::Stale | HolderState::Failed) {
        return None;
    }
    let observation = KeyObservation::of(parts, key);
    let view = parts.lookup.view.load();
    let pinned = parts.lookup.policy.pinned(key).is_some();
    // Copies on dead members count, too: while the cluster knows them, it would fetch the key
    // again.
    let expendable = eviction::is_due(parts) && !observation.dead_have_it && !eviction::is_in_use(parts, key);
    let eviction_reason =
        observation
            .situation(parts, Backoff::Nothing)
            .eviction_reason(pinned, expendable, |name| view.is_full(name))?;
    Some(Candidate { key: key.clone(), eviction_reason, last_use: parts.traffic.last_access.last(key) })
}

/// Returns how many keys this node holds.
pub(super) async fn held(parts: &Parts) -> usize {
    let summary = parts.registry.summarize().await.unwrap_or_default();
    summary.ready.get(&parts.context.name).copied().unwrap_or(0)
}
