//! Scans the known keys for eviction candidates, outside the actor.

use std::{collections::BTreeSet, pin::pin};

use futures::StreamExt;

use super::{Parts, eviction, observation::KeyObservation};
use crate::{
    core::{
        balancer::{Backoff, Candidate, Choice, DiskPressure, EvictionReason},
        registry::HolderState,
    },
    key::{Key, NodeName},
    operations::pages::pages,
};

/// With more known keys than this, one scan supplies the candidates for several rounds.
const RESCAN_KEYS_MAX: usize = 65_536;
/// That scan keeps one in this many keys, so the cost per eviction does not grow with their number.
const BACKLOG_SHARE: usize = 8;

/// The occasion of an eviction, which decides what may be evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The node is full, and others take new keys meanwhile if they can.
    Full,
    /// Space is needed now, but last copies must stay.
    Replicas,
    /// Space is needed now, and any unpinned key may go.
    Unpinned,
}

/// Eviction candidates, best first.
pub(crate) struct Found {
    /// Keys that another node also holds.
    pub(super) copies: Vec<(Key, EvictionReason)>,
    pub(super) only_copies: Vec<Key>,
    /// The candidates for later rounds.
    pub(super) backlog: Vec<Candidate>,
}

/// Finds the best `count` candidates that are not in `vouched`. Scans all keys if `backlog` is empty. Cancel safe.
pub(super) async fn find(parts: &Parts, mut backlog: Vec<Candidate>, count: usize, vouched: &BTreeSet<Key>) -> Found {
    if backlog.is_empty() {
        let known = parts.lookup.index.len();
        let mut choice = Choice::new(if known > RESCAN_KEYS_MAX { count.max(known / BACKLOG_SHARE) } else { count });
        scan(parts, Scope::Full, |candidate| {
            if !vouched.contains(&candidate.key) {
                choice.offer(candidate);
            }
        })
        .await;
        backlog = choice.into_best();
    }
    let mut backlog = backlog.into_iter();
    let best = backlog.by_ref().filter(|candidate| is_current(parts, candidate, Scope::Full)).take(count);
    let (copies, only_copies) = split(best);
    Found { copies, only_copies, backlog: backlog.collect() }
}

/// Passes all candidates to `offer`.
pub(super) async fn scan(parts: &Parts, scope: Scope, mut offer: impl FnMut(Candidate)) {
    let mut pages = pin!(pages(&parts.registry, None, parts.context.limits.slice_keys));
    while let Some(Ok(page)) = pages.next().await {
        let found = page.keys.iter().filter_map(|key| candidate(parts, key, scope));
        found
            .filter(|one| one.eviction_reason != EvictionReason::LastCopy || eviction::may_confirm(parts, &one.key))
            .for_each(&mut offer);
    }
}

/// Separates the keys that another node also holds from the last copies.
pub(super) fn split(candidates: impl Iterator<Item = Candidate>) -> (Vec<(Key, EvictionReason)>, Vec<Key>) {
    let (only, copies): (Vec<_>, _) =
        candidates.map(|one| (one.key, one.eviction_reason)).partition(|(_, why)| *why == EvictionReason::LastCopy);
    (copies, only.into_iter().map(|(key, _)| key).collect())
}

/// Returns whether a key has neither been used nor changed its role since the scan.
pub(super) fn is_current(parts: &Parts, found: &Candidate, scope: Scope) -> bool {
    candidate(parts, &found.key, scope).as_ref() == Some(found)
}

/// Returns whether `key` may still be evicted for this reason.
pub(super) fn is_still(parts: &Parts, key: &Key, eviction_reason: EvictionReason, scope: Scope) -> bool {
    (scope != Scope::Full || parts.disk.watermarks().pressure() == DiskPressure::Full)
        && candidate(parts, key, scope).is_some_and(|candidate| candidate.eviction_reason == eviction_reason)
}

/// Returns `key` as a candidate, if it may be evicted.
fn candidate(parts: &Parts, key: &Key, scope: Scope) -> Option<Candidate> {
    if !matches!(parts.lookup.own_claim(key)?, HolderState::Ready | HolderState::Stale | HolderState::Failed) {
        return None;
    }
    let observation = KeyObservation::of(parts, key);
    let view = parts.lookup.view.load();
    let pinned = parts.lookup.policy.pinned(key).is_some();
    // Copies on dead members count, too: while the cluster knows them, it would fetch the key again.
    let expendable = !observation.dead_have_it
        && match scope {
            Scope::Full => eviction::is_due(parts) && !eviction::is_in_use(parts, key),
            Scope::Replicas => false,
            Scope::Unpinned => true,
        };
    let evicts_too = |name: &NodeName| {
        scope == Scope::Full && view.member(name).is_some_and(|member| !member.accepting && member.degraded.is_none())
    };
    let situation = observation.situation(parts, Backoff::Nothing);
    let eviction_reason = situation.eviction_reason(pinned, expendable, evicts_too)?;
    Some(Candidate { key: key.clone(), eviction_reason, last_use: parts.traffic.rank(key) })
}

/// Returns how many keys this node holds.
pub(super) async fn held(parts: &Parts) -> usize {
    let summary = parts.registry.summarize().await.unwrap_or_default();
    summary.ready.get(&parts.context.name).copied().unwrap_or(0)
}
