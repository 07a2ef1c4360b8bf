//! Looks for keys to give up: the part of the balancer that walks over the known keys, in separate
//! tasks.

use std::{collections::BTreeSet, pin::pin};

use futures::StreamExt;

use super::{Parts, eviction, observation::KeyObservation};
use crate::{
    core::{
        balancer::{Candidate, Choice, DiskPressure, EvictionReason, PutOff},
        registry::HolderState,
    },
    key::Key,
    operations::pages::pages,
};

/// Keys among which one round chooses. In larger stores each round continues where the last one
/// ended and takes the coldest keys of a part, much like the sampling of Redis (its "approximated
/// LRU").
const WALK_KEYS_MAX: usize = 65_536;

/// The keys to give up, best first, and where the next search begins.
pub(crate) struct Found {
    /// Those that another node has, too.
    pub(super) copies: Vec<(Key, EvictionReason)>,
    pub(super) only_copies: Vec<Key>,
    pub(super) next: Option<Key>,
}

/// Looks for the best `count` keys to give up, from `after` on. Those in `vouched` stay for now, and must not
/// take the places of others. Cancel safe.
pub(super) async fn find(parts: &Parts, after: Option<Key>, count: usize, vouched: &BTreeSet<Key>) -> Found {
    let (mut choice, mut next) = (Choice::new(count), None);
    let slice = parts.context.limits.slice_keys;
    let mut pages = pin!(pages(&parts.registry, after, slice).take(WALK_KEYS_MAX / slice));
    while let Some(Ok(page)) = pages.next().await {
        for key in page.keys.iter().filter(|key| !vouched.contains(*key)) {
            if let Some(candidate) = candidate(parts, key)
                && (candidate.grounds != EvictionReason::LastCopy || parts.routing.origins.may_probe(key))
            {
                choice.offer(candidate);
            }
        }
        next = page.next;
    }
    let best = choice.into_best().into_iter().map(|Candidate { key, grounds, .. }| (key, grounds));
    let (only, copies): (Vec<_>, _) = best.partition(|(_, grounds)| *grounds == EvictionReason::LastCopy);
    Found { copies, only_copies: only.into_iter().map(|(key, _)| key).collect(), next }
}

/// Whether the disk is still full, and `key` may still be given up on these grounds.
pub(super) fn is_still(parts: &Parts, key: &Key, grounds: EvictionReason) -> bool {
    let is_full = parts.disk.watermarks().pressure() == DiskPressure::Full;
    is_full && candidate(parts, key).is_some_and(|candidate| candidate.grounds == grounds)
}

/// Returns `key` as a candidate, if there is a reason to give it up.
fn candidate(parts: &Parts, key: &Key) -> Option<Candidate> {
    if !matches!(parts.lookup.own_claim(key)?, HolderState::Ready | HolderState::Stale | HolderState::Failed) {
        return None;
    }
    let sight = KeyObservation::of(parts, key);
    let view = parts.lookup.view.load();
    let pinned = parts.lookup.policy.pinned(key).is_some();
    // Copies on dead members count, too: while the cluster knows them, it would fetch the key
    // again.
    let expendable = eviction::is_due(parts) && !sight.dead_have_it && !eviction::is_in_use(parts, key);
    let grounds = sight.situation(parts, PutOff::Nothing).grounds(pinned, expendable, |name| view.is_full(name))?;
    Some(Candidate { key: key.clone(), grounds, last_use: parts.traffic.last_access.last(key) })
}

/// How many keys this node holds.
pub(super) async fn held(parts: &Parts) -> usize {
    let summary = parts.registry.summarize().await.unwrap_or_default();
    summary.ready.get(&parts.context.name).copied().unwrap_or(0)
}
