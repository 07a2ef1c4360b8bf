//! Fetches a version or part that no holder has, such as a commit that was just pushed. One holder asks the origin on
//! behalf of all waiting requests.
//!
//! ```text
//!   X (asked)                        H (first holder)              origin
//!    |-- no holder has it             |                               |
//!    |-- Renew{key, at_least} ------->| waits for a running update
//!    |                                |-- refresh ------------------->|
//!    |<-- Ready[H], or not found -----|   a miss is cached, and `absence` rechecks it
//! ```

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use http::Response;
use tokio::time::Instant;

use super::{absence, failover::Failover, fetch_on_miss::RETRY, scoped_update};
use crate::{
    core::{placement::FAILOVERS_MAX, registry::HolderState, updater::FETCH_MAX},
    key::{Key, NodeName},
    net::{
        CallError,
        wire::{Ensured, Rejection, calls},
    },
    provider::{self, AtLeast, Body, Provider, ProviderError, SECOND_OPINION},
    route_error::{Attempt, AttemptError, RouteError, retry_after},
    runtime::{Shared, validations::KeyPart},
};

/// The minimum time between two searches for one key, so that invented commit ids cost the origin little.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);
/// How many running updates a request waits for before it queues its own. A busy key may always have one running.
const UPDATES_AWAITED_MAX: u8 = 3;

/// Returns whether the local copy has `wanted`.
pub(crate) async fn has(provider: &dyn Provider, key: &Key, wanted: &AtLeast) -> Result<bool, ProviderError> {
    match wanted {
        AtLeast::Version(wanted) => {
            let here = provider.version(key).await?;
            Ok(here.is_none_or(|here| here.is_known() && !here.is_older_than(*wanted)))
        }
        AtLeast::Part(part) => provider.has_part(key, part).await,
    }
}

/// Builds the response for a copy that lacks what the client requires.
pub(crate) fn lacks(key: &Key, wanted: &AtLeast) -> Response<Body> {
    let response = Response::builder().status(http::StatusCode::NOT_FOUND).header(SECOND_OPINION, wanted.to_value());
    let response = response.header(http::header::CONTENT_TYPE, "text/plain; charset=utf-8");
    response.body(provider::full(format!("{key} has no {wanted}\n"))).expect("these headers are valid")
}

/// The result of a search at the origin.
pub(crate) enum Renewed {
    /// This node has it now.
    At(NodeName),
    /// The origin lacks it, too.
    Lacking,
    /// None of the nodes holds the key any more.
    NotHeld,
}

/// Asks the first reachable holder to fetch `wanted` from the origin.
///
/// # Errors
/// The origin cannot be asked now, or takes longer than `timeout`.
pub(crate) async fn renew(
    shared: &Arc<Shared>,
    key: &Key,
    wanted: &AtLeast,
    holders: Vec<NodeName>,
    timeout: Duration,
) -> Result<Renewed, RouteError> {
    let until = Instant::now() + timeout;
    let mut attempts = Vec::new();
    let mut holders = VecDeque::from(holders);
    let mut failovers = 0..FAILOVERS_MAX;
    while let Some(node) = holders.pop_front() {
        let timeout = until.saturating_duration_since(Instant::now());
        let outcome = if node == shared.context.name {
            renew_here(shared, key, wanted, timeout).await.map_err(CallError::Refused)
        } else {
            let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
            let request = calls::Renew { key: key.clone(), at_least: wanted.clone(), timeout_ms };
            async { shared.peers.peer(&node).await?.call(request, timeout).await }.await
        };
        let error = match outcome {
            Ok(Ensured::NotFound) => return Ok(Renewed::Lacking),
            // Another node has refreshed the key in its place, and only that one can tell what it has.
            Ok(Ensured::Ready(nodes)) if !nodes.contains(&node) => {
                if let Some((other, _)) = nodes.into_iter().next().zip(failovers.next()) {
                    holders.push_front(other);
                }
                AttemptError::FetchFailed("it cannot update its copy".to_owned())
            }
            Ok(ensured) => match ensured.into_attempt(node.clone()) {
                None => return Ok(Renewed::At(node)),
                // The holder has already failed over if that could help.
                Some(attempt) => {
                    attempts.push(attempt);
                    break;
                }
            },
            // It has removed the key meanwhile.
            Err(CallError::Refused(Rejection::NotHeld)) => continue,
            Err(CallError::Refused(refusal)) => refusal.into(),
            Err(error) => AttemptError::Unreachable(error.to_string()),
        };
        attempts.push(Attempt::new(node, error));
    }
    if attempts.is_empty() {
        return Ok(Renewed::NotHeld);
    }
    let retry_after = retry_after(&attempts);
    Err(RouteError::Failed { key: key.clone(), attempts, retry_after })
}

/// Makes sure that the local copy has `wanted`. Returns [`Ensured::NotFound`] if the origin does not serve it.
///
/// # Errors
/// This node does not hold the key, or is stopping.
pub(crate) async fn renew_here(
    shared: &Arc<Shared>,
    key: &Key,
    wanted: &AtLeast,
    timeout: Duration,
) -> Result<Ensured, Rejection> {
    let provider = shared.context.provider.as_ref().ok_or(Rejection::NotHeld)?;
    tokio::time::timeout(timeout, search(shared, &**provider, key, wanted)).await.unwrap_or(Ok(Ensured::Pending))
}

async fn search(
    shared: &Arc<Shared>,
    provider: &dyn Provider,
    key: &Key,
    wanted: &AtLeast,
) -> Result<Ensured, Rejection> {
    let routing = &shared.routing;
    let ready = || Ensured::Ready(vec![shared.context.name.clone()]);
    let mut registered = None;
    let mut own_search = None;
    let mut updates_awaited = 0;
    let mut tries_by_name = scoped_update::provider(shared, key).is_some_and(|scoped| scoped.fetches_parts(key));
    loop {
        // Only an update that starts after the registration asks the origin for a part by name.
        registered = registered.or_else(|| match wanted {
            AtLeast::Version(_) => Some((None, shared.context.uptime())),
            AtLeast::Part(part) => {
                routing.wanted_parts.register(key, part).map(|want| (Some(want), shared.context.uptime()))
            }
        });
        require_copy(shared, provider, key).await?;
        // Read first, because a search that ends during the lookup may have found it.
        let searched = routing.origins.last_search(key).max(own_search);
        if has(provider, key, wanted).await.map_err(|error| Rejection::Failed(error.to_string()))? {
            return Ok(ready());
        }
        let was_absent = routing.origins.lacks(key, wanted);
        if let (AtLeast::Part(part), Some((Some(want), _)), true) = (wanted, &registered, was_absent)
            && std::mem::take(&mut tries_by_name)
        {
            want.mark_tried();
            absence::recheck_part(shared, key, part).await;
            continue;
        }
        if was_absent || registered.as_ref().is_some_and(|(_, since)| searched >= Some(*since)) {
            routing.origins.record_lacking(key, wanted);
            // The origin's version is the newest, even if the client names a later one.
            return Ok(if matches!(wanted, AtLeast::Version(_)) { ready() } else { Ensured::NotFound });
        }
        // The registration limits how many of these run, because it is kept during the full search after a miss.
        if let (AtLeast::Part(part), Some((Some(want), _)), None) =
            (wanted, &registered, routing.origins.rate_limit(key))
            && std::mem::take(&mut tries_by_name)
        {
            if scoped_update::run(shared, key, KeyPart::Named(part.clone())).await.is_ok() {
                want.mark_tried();
            }
            continue;
        }
        let now = shared.context.uptime();
        let allowed_at = routing.origins.last_search(key).map_or(now, |began| began + SEARCH_INTERVAL);
        match routing.running_updates.ended(key).filter(|_| updates_awaited < UPDATES_AWAITED_MAX) {
            Some(ended) => {
                updates_awaited += 1;
                ended.cancelled().await;
            }
            None if allowed_at > now => tokio::time::sleep(allowed_at - now).await,
            None if registered.is_none() => tokio::time::sleep(RETRY).await,
            None => match routing.wanted_parts.searches.join_running(key, update(shared, key)).await? {
                (began, outcome) if outcome == ready() => own_search = Some(began),
                (_, outcome) => return Ok(outcome),
            },
        }
    }
}

/// Updates `key` from its origin. Returns the start time and the result.
async fn update(shared: &Shared, key: &Key) -> Result<(Duration, Ensured), Rejection> {
    let began = shared.context.uptime();
    let failover = Failover::new(shared, key, calls::FetchKind::Refresh, Instant::now() + FETCH_MAX);
    let result = failover.run(|| shared.ports.updater.renew(key.clone())).await.map_err(|_| Rejection::Stopping)?;
    if matches!(&result, Ensured::Ready(nodes) if nodes.contains(&shared.context.name)) {
        shared.routing.origins.record_search(key, began);
    }
    Ok((began, result))
}

async fn require_copy(shared: &Shared, provider: &dyn Provider, key: &Key) -> Result<(), Rejection> {
    loop {
        let is_claimed = shared.lookup.own_claim(key).is_some_and(HolderState::is_there);
        // After a restart, copies are claimed one by one.
        let is_held =
            is_claimed || !shared.disk.scanned.load(Ordering::Acquire) && provider.has(key).await.unwrap_or(false);
        if !is_held {
            return Err(Rejection::NotHeld);
        }
        if !shared.lookup.policy.standing(key).pending {
            return Ok(());
        }
        // Wait until a forgotten copy is removed, or the caller would be routed to it again.
        tokio::time::sleep(RETRY).await;
    }
}
