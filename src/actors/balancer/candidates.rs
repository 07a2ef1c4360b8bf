//! Collects the input of the eviction policy for the local keys.

use std::{pin::pin, time::Duration};

use futures::StreamExt;

use super::{Parts, observation::KeyObservation};
use crate::{
    config::LastCopies,
    core::{
        balancer::{Backoff, Candidate, EvictionReason, LastCopyRule, PromisedTo},
        registry::HolderState,
    },
    key::Key,
    operations::{last_copy::LastCopyGuard, pages::pages},
};

/// A last copy counts as in use for this long after a read. Access times are rounded down, so this guarantees two seconds.
pub(super) const IN_USE: Duration = Duration::from_secs(3);
/// A new file stays this long, so that the requests that waited for its fetch can open it.
const NEW_FILE: Duration = Duration::from_millis(250);

/// What an eviction may take.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Last copies stay, because another node has space.
    Replicas,
    All,
}

/// Why a last copy has to stay for another moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Busy {
    /// It is a file that has just arrived. Eviction waits for it, so that a fast scan is passed through instead of
    /// displacing more valuable keys.
    New,
    /// Clients are reading it. Eviction skips it.
    InUse,
}

/// Returns all candidates, and the number of held keys.
pub(super) async fn scan(parts: &Parts, scope: Scope) -> (Vec<Candidate>, usize) {
    let mut found = Vec::new();
    let mut held = 0;
    let mut pages = pin!(pages(&parts.registry, None, parts.context.limits.slice_keys));
    while let Some(Ok(page)) = pages.next().await {
        for key in page.keys.iter().filter(|key| parts.lookup.own_claim(key).is_some_and(HolderState::is_there)) {
            held += 1;
            found.extend(candidate(parts, key, scope, None));
        }
    }
    (found, held)
}

/// Returns whether a key has neither been read nor changed its role since the scan.
pub(super) fn is_current(parts: &Parts, found: &Candidate, scope: Scope, promised: Option<PromisedTo>) -> bool {
    candidate(parts, &found.key, scope, promised).is_some_and(|current| {
        let now = parts.context.uptime();
        current.reason == found.reason && current.reads.idle(now) == found.reads.idle(now)
    })
}

fn candidate(parts: &Parts, key: &Key, scope: Scope, promised: Option<PromisedTo>) -> Option<Candidate> {
    if parts.routing.running_updates.is_running(key) {
        return None;
    }
    let last_copy = match guard(parts).rule(key) {
        _ if scope == Scope::Replicas => LastCopyRule::Keep,
        LastCopyRule::Confirm if !parts.routing.origins.may_probe(key) => LastCopyRule::Keep,
        rule => rule,
    };
    let observation = KeyObservation::of(parts, key);
    let is_pinned = parts.lookup.policy.pinned(key).is_some();
    let reason = observation.situation(parts, Backoff::Nothing).eviction_reason(is_pinned, last_copy, promised)?;
    Some(Candidate { key: key.clone(), reason, reads: parts.traffic.reads().of(key) })
}

pub(super) fn guard(parts: &Parts) -> LastCopyGuard<'_> {
    let Parts { context, lookup, gossip, routing, .. } = parts;
    LastCopyGuard { context, lookup, gossip, origins: &routing.origins }
}

/// Returns why a client may still need the copy, if so.
pub(super) fn busy(parts: &Parts, Candidate { key, reason, reads }: &Candidate) -> Option<Busy> {
    let now = parts.context.uptime();
    let config = &parts.context.config;
    let used = parts.traffic.last_use(key).filter(|_| *reason == EvictionReason::LastCopy)?;
    let unused = now.saturating_sub(used);
    let unread = reads.idle(now);
    // A long download keeps using a key after its read was counted.
    let is_new = reads.count() <= 1 && unread <= unused + NEW_FILE && parts.disk.space.can_pass_through(key);
    let is_busy = match config.last_copies {
        LastCopies::Evict if !parts.disk.space.has_recent_large_key() => unused < config.request_timeout.max(IN_USE),
        _ if is_new => unread < NEW_FILE,
        _ => unused < IN_USE,
    };
    is_busy.then_some(if is_new { Busy::New } else { Busy::InUse })
}
