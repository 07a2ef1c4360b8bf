//! Updates all replicas of a key: one holder fetches from the origin, and the others copy from it.

use std::{sync::Arc, time::Duration};

use futures::future::BoxFuture;
use serde::Serialize;
use tokio::time::Instant;

use super::broadcast_intent::end_backoffs;
use crate::{
    core::{
        catalog::{PendingMember, is_pattern},
        membership::MemberState,
        registry::HolderState,
        router::Wait,
        updater::{FETCH_MAX, OriginAccess},
    },
    key::{Key, NodeName},
    net::{
        CallError,
        wire::{Ensured, Rejection, calls},
    },
    provider::{AtLeast, Scope},
    request::{
        failover::Failover,
        fetch_missing::{Renewed, renew},
        fetch_on_miss::{Found, RETRY, Wanted, find_or_fetch},
    },
    route_error::{Attempt, AttemptError, RouteError, retry_after},
    runtime::{Shared, lookup::Lookup, ports::updater::Interest, shared::parts},
};

/// The keys of one package that are updated at once.
pub(crate) const CONCURRENT_VARIANTS: usize = 8;

/// The result of updating one replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct UpdatedReplica {
    /// The node.
    pub node: NodeName,
    /// The error, if the update failed.
    pub error: Option<String>,
}

parts! {
    /// The parts of the node that updating a held key uses.
    pub(crate) struct Parts {
        takes: context, lookup, peers, routing;
        asks: registry, updater;
    }
}

/// Updates every replica of `key`, or fetches it if no node holds it.
///
/// # Errors
/// The fetch from the origin failed.
pub(crate) async fn update(shared: &Arc<Shared>, key: &Key) -> Result<Vec<UpdatedReplica>, RouteError> {
    let holders = shared.lookup.holders_by_preference(key);
    match update_held(&shared.as_ref().into(), key, holders, FETCH_MAX).await {
        Some(updated) => updated,
        None => {
            let before = all_holders(&shared.lookup, key);
            let updated = create(shared, key).await?;
            note_missed(&shared.as_ref().into(), key, &before, &updated).await;
            Ok(updated)
        }
    }
}

/// Ends the cached absences of a mirror's `key` and of all below it, such as a tag that has just been pushed. No node holds those, so
/// an update cannot find them.
pub(crate) async fn end_absences(shared: &Shared, key: &Key) {
    if shared.context.mount_of(key).is_some() {
        let pattern = Key::new(format!("{key}*")).ok().filter(|_| !is_pattern(key));
        end_backoffs(&shared.into(), pattern.as_ref().unwrap_or(key)).await;
    }
}

/// Combines the results for the keys of one package. A deleted tag is no failure while others exist.
pub(crate) fn merged(results: Vec<Result<Vec<UpdatedReplica>, RouteError>>) -> Result<Vec<UpdatedReplica>, RouteError> {
    let exists = results.iter().any(Result::is_ok);
    let mut replicas = Vec::new();
    for result in results.into_iter().filter(|result| !(exists && matches!(result, Err(RouteError::Deleted { .. })))) {
        replicas.extend(result?);
    }
    replicas.sort_by_key(|replica| (replica.node.clone(), replica.error.is_none()));
    replicas.dedup_by_key(|replica| replica.node.clone());
    Ok(replicas)
}

/// Returns the holders of `key` that an update leaves out because they are down.
pub(crate) fn skipped_holders(shared: &Shared, key: &Key) -> Vec<PendingMember> {
    let view = shared.lookup.view.snapshot();
    let skipped = view.members().filter_map(|member| {
        let reason = match member.state {
            MemberState::Dead => "it is dead",
            MemberState::Away => "it has stopped",
            _ => return None,
        };
        let holds = shared.lookup.index.state(key, &member.name)?.is_there();
        holds.then(|| PendingMember { node: member.name.clone(), reason: reason.to_owned() })
    });
    skipped.collect()
}

/// Brings every replica of `key` to `wanted` at least. The origin is asked only if no holder has that.
///
/// # Errors
/// The origin does not have it, or is unavailable.
pub(crate) fn update_at_least<'a>(
    shared: &'a Arc<Shared>,
    key: &'a Key,
    wanted: &'a AtLeast,
) -> BoxFuture<'a, Result<Vec<UpdatedReplica>, RouteError>> {
    Box::pin(async move {
        let mut holders = shared.lookup.holders_by_preference(key);
        let deadline = Instant::now() + FETCH_MAX;
        let mut has_updated = false;
        let first = loop {
            let timeout = deadline.saturating_duration_since(Instant::now());
            match renew(shared, key, wanted, holders.clone(), timeout).await? {
                Renewed::At(first) => break first,
                // The holder may have replied from its negative cache, and an explicit update must reach the origin.
                Renewed::Lacking if !has_updated => {
                    has_updated = true;
                    update(shared, key).await?;
                }
                Renewed::Lacking => return Err(RouteError::Lacking { key: key.clone(), wanted: wanted.to_string() }),
                Renewed::NotHeld => {
                    holders = create(shared, key).await?.into_iter().map(|replica| replica.node).collect()
                }
            }
        };
        holders.retain(|node| *node != first);
        Ok(copied(&shared.as_ref().into(), key, first, holders.into_iter(), FETCH_MAX).await)
    })
}

/// Refreshes the first reachable holder from the origin, and the others from that one. Every node picks the same first
/// holder, which coalesces concurrent updates. `timeout` is the timeout per holder. Returns `None` if none holds the
/// key.
///
/// # Errors
/// The first holder failed, and the others were not asked; or none can be reached.
pub(crate) async fn update_held(
    parts: &Parts,
    key: &Key,
    holders: Vec<NodeName>,
    timeout: Duration,
) -> Option<Result<Vec<UpdatedReplica>, RouteError>> {
    let mut holders = holders.into_iter();
    let mut attempts = Vec::new();
    while let Some(first) = holders.next() {
        let attempt = match refresh_at(parts, key, &first, Vec::new(), timeout).await {
            Ok(source) => {
                let others: Vec<_> = std::iter::once(first).chain(holders).filter(|node| *node != source).collect();
                attempts.retain(|attempt: &Attempt| attempt.node != source);
                let mut updated = copied(parts, key, source, others.into_iter(), timeout).await;
                let missed = |Attempt { node, error, .. }| UpdatedReplica { node, error: Some(error.to_string()) };
                updated.extend(attempts.into_iter().map(missed));
                note_missed(parts, key, &all_holders(&parts.lookup, key), &updated).await;
                return Some(Ok(updated));
            }
            // The node has dropped the key in the meantime.
            Err(Attempt { error: AttemptError::NotHeld, .. }) => continue,
            Err(Attempt { error: AttemptError::Deleted, .. }) => {
                return Some(Err(RouteError::Deleted { key: key.clone() }));
            }
            Err(attempt) => attempt,
        };
        let is_unreachable = matches!(attempt.error, AttemptError::Unreachable(_));
        attempts.push(attempt);
        if !is_unreachable {
            // The holder has already failed over if that could help.
            break;
        }
    }
    let retry_after = retry_after(&attempts);
    (!attempts.is_empty()).then(|| Err(RouteError::Failed { key: key.clone(), attempts, retry_after }))
}

/// Lists the nodes with a copy of `key`, including those that are down.
fn all_holders(lookup: &Lookup, key: &Key) -> Vec<NodeName> {
    lookup
        .index
        .lookup(key, |holders| holders.filter(|(_, state)| state.has_it()).map(|(name, _)| name.clone()).collect())
}

/// Tells the updated replicas which `holders` were left out, unless the key's versions show that.
async fn note_missed(parts: &Parts, key: &Key, holders: &[NodeName], replicas: &[UpdatedReplica]) {
    let updated: Vec<&NodeName> =
        replicas.iter().filter(|replica| replica.error.is_none()).map(|replica| &replica.node).collect();
    let by: Vec<NodeName> = holders.iter().filter(|holder| !updated.contains(holder)).cloned().collect();
    if by.is_empty()
        || parts.registry.versions(key.clone(), Vec::new()).await.is_ok_and(|versions| versions.known.is_known())
    {
        return;
    }
    let mut must_remember = false;
    for node in updated {
        let call = calls::Missed { key: key.clone(), by: by.clone() };
        let told = async { parts.peers.peer(node).await?.call(call, parts.context.config.profile.idle_timeout).await };
        must_remember |= *node == parts.context.name || told.await.is_err();
    }
    if must_remember {
        parts.routing.missed_updates.note(key.clone(), by).await;
    }
}

/// Refreshes each of `holders` from `first`.
async fn copied(
    parts: &Parts,
    key: &Key,
    first: NodeName,
    holders: impl Iterator<Item = NodeName>,
    timeout: Duration,
) -> Vec<UpdatedReplica> {
    let copies = holders.map(|node| {
        let source = vec![first.clone()];
        async move {
            let error = refresh_at(parts, key, &node, source, timeout).await.err().map(|failed| match failed.error {
                AttemptError::FetchFailed(reason) => reason,
                other => other.to_string(),
            });
            UpdatedReplica { error, node }
        }
    });
    let mut updated = vec![UpdatedReplica { node: first.clone(), error: None }];
    updated.extend(futures::future::join_all(copies).await);
    updated
}

/// Fetches an apparently unheld key at its leader, bypassing cached failures. If the leader knows of holders, they are
/// updated instead.
///
/// # Errors
/// The hop limit is reached.
pub(crate) async fn create_at_leader(shared: &Arc<Shared>, wanted: &Wanted<'_>) -> Result<Ensured, Rejection> {
    loop {
        if let Found::Fetched(ensured) = find_or_fetch(shared, wanted).await? {
            return Ok(ensured);
        }
        let timeout = wanted.deadline.saturating_duration_since(Instant::now());
        let holders = shared.lookup.holders_by_preference(wanted.key);
        match update_held(&shared.as_ref().into(), wanted.key, holders, timeout).await {
            Some(Ok(updated)) => {
                let good = updated.into_iter().filter(|replica| replica.error.is_none());
                return Ok(Ensured::Ready(good.map(|replica| replica.node).collect()));
            }
            Some(Err(error)) => {
                let after = if let RouteError::Failed { retry_after, .. } = &error { *retry_after } else { RETRY };
                let retry_after_ms = u32::try_from(after.as_millis()).unwrap_or(u32::MAX);
                let node = shared.context.name.clone();
                let reason = error.to_string();
                return Ok(Ensured::Failed { node, reason, retry_after_ms, kind: error.kind() });
            }
            // The holders have dropped the key in the meantime.
            None if timeout <= RETRY => return Ok(Ensured::Pending),
            None => tokio::time::sleep(RETRY).await,
        }
    }
}

/// Fetches a key that no node seems to hold.
pub(super) async fn create(shared: &Arc<Shared>, key: &Key) -> Result<Vec<UpdatedReplica>, RouteError> {
    let started = Instant::now();
    // A stalled fetch has its own timeout.
    let deadline = started + FETCH_MAX;
    let failed = |attempts, retry_after| RouteError::Failed { key: key.clone(), attempts, retry_after };
    let wanted = Wanted {
        deadline,
        origin: OriginAccess::Bypass,
        interest: Interest::BACKGROUND,
        ..Wanted::for_request(key, 0)
    };
    match create_at_leader(shared, &wanted).await {
        Ok(Ensured::Ready(nodes)) => Ok(nodes.into_iter().map(|node| UpdatedReplica { node, error: None }).collect()),
        Ok(Ensured::NotFound) => Err(RouteError::NotFound { key: key.clone() }),
        Ok(Ensured::Forbidden(reason, _)) => Err(RouteError::Forbidden { key: key.clone(), reason }),
        Ok(
            ref failure @ (Ensured::Failed { ref node, retry_after_ms, .. }
            | Ensured::Later { ref node, retry_after_ms, .. }),
        ) => {
            let attempts = Vec::from_iter(failure.clone().into_attempt(node.clone()));
            Err(failed(attempts, Duration::from_millis(retry_after_ms.into())))
        }
        Ok(Ensured::Pending) => Err(RouteError::Pending { key: key.clone(), waited: started.elapsed() }),
        Err(_) => Err(failed(Vec::new(), Duration::from_secs(1))),
    }
}

/// Refreshes one replica. Returns the node with the new data, which is another one after a failover.
pub(super) async fn refresh_at(
    parts: &Parts,
    key: &Key,
    node: &NodeName,
    from: Vec<NodeName>,
    timeout: Duration,
) -> Result<NodeName, Attempt> {
    let failed = |error| Err(Attempt::new(node.clone(), error));
    let outcome = if *node == parts.context.name {
        refresh(parts, key.clone(), from, timeout).await
    } else {
        let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
        let request = calls::Refresh { key: key.clone(), from, timeout_ms };
        let asked = async { parts.peers.peer(node).await?.call(request, timeout).await };
        match asked.await {
            Ok(ensured) => Ok(ensured),
            Err(CallError::Refused(refusal)) => Err(refusal),
            Err(error @ CallError::Timeout(_)) => return failed(AttemptError::FetchFailed(error.to_string())),
            Err(error) => return failed(AttemptError::Unreachable(error.to_string())),
        }
    };
    match outcome {
        Ok(Ensured::Ready(nodes)) => Ok(nodes.first().unwrap_or(node).clone()),
        Ok(ensured) => ensured.into_attempt(node.clone()).map_or_else(|| Ok(node.clone()), Err),
        Err(Rejection::NotHeld) => failed(AttemptError::NotHeld),
        Err(refusal) => failed(AttemptError::FetchFailed(refusal.to_string())),
    }
}

/// Brings a key that this node holds up to date, and waits for that. A refresh from the origin may fail over.
pub(crate) async fn refresh(
    Parts { lookup, peers, routing, updater, .. }: &Parts,
    key: Key,
    from: Vec<NodeName>,
    timeout: Duration,
) -> Result<Ensured, Rejection> {
    if !matches!(lookup.own_claim(&key), Some(HolderState::Ready | HolderState::Stale | HolderState::Failed)) {
        return Err(Rejection::NotHeld);
    }
    let is_copy = !from.is_empty();
    let deadline = Instant::now() + timeout;
    let failover =
        Failover { lookup, peers, origins: &routing.origins, key: &key, kind: calls::FetchKind::Refresh, deadline };
    let local = || updater.refresh(key.clone(), from.clone());
    let refreshed = async {
        if is_copy {
            return local().await;
        }
        let refreshed = failover.run(local).await;
        if matches!(refreshed, Ok(Ensured::Failed { .. })) && routing.origins.is_denied(&key) {
            Box::pin(failover.try_other_credentials(&Scope::all(), Wait::Verdict)).await;
        }
        refreshed
    };
    match tokio::time::timeout_at(deadline, refreshed).await {
        Ok(Ok(ensured)) => Ok(ensured),
        Ok(Err(_)) => Err(Rejection::Stopping),
        Err(_) => Ok(Ensured::Pending),
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::node::fixtures::{any_value, config, nodes};

    #[tokio::test]
    async fn a_key_that_its_holders_gave_up_comes_back_when_it_is_asked_for_and_not_when_it_is_due() {
        let [node] = nodes(config(1), [any_value()]).await;
        let shared = node.shared();
        let key = Key::new("k").unwrap();
        let me = node.name().clone();
        let due = update_held(&shared.as_ref().into(), &key, vec![me.clone()], FETCH_MAX).await;
        assert!(due.is_none() && shared.lookup.own_claim(&key).is_none(), "{due:?}");
        assert_eq!(update(shared, &key).await.unwrap(), [UpdatedReplica { node: me, error: None }]);
        assert_eq!(shared.lookup.own_claim(&key), Some(HolderState::Ready));
    }
}
