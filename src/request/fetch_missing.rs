//! A client needs more than any holder of its key has, such as a commit that was pushed a moment ago: one
//! holder asks the origin for it, once for all who wait.
//!
//! ```text
//!   X (asked)                        H (first holder)              origin
//!    |-- no holder has it             |                               |
//!    |-- Renew{key, at_least} ------->| an update runs: it may bring it
//!    |                                |-- refresh ------------------->|
//!    |<-- Ready[H], or not found -----|   not again for a while
//! ```

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use http::Response;
use tokio::time::Instant;

use super::fetch_on_miss::RETRY;
use crate::{
    core::registry::HolderState,
    key::{Key, NodeName},
    net::{
        CallError,
        wire::{Ensured, Rejection, calls},
    },
    provider::{self, AtLeast, Body, Provider, ProviderError, SECOND_OPINION},
    route_error::{Attempt, AttemptError, RouteError, retry_after},
    runtime::Shared,
};

/// How often the origin is asked for something of one key that no node has, at most: so clients that make up commits
/// cost it little, however many they are.
const PAUSE: Duration = Duration::from_secs(1);

/// Whether the copy of this node has `wanted`.
pub(crate) async fn has(provider: &dyn Provider, key: &Key, wanted: &AtLeast) -> Result<bool, ProviderError> {
    match wanted {
        AtLeast::Version(wanted) => {
            let here = provider.version(key).await?;
            Ok(here.is_none_or(|here| here.is_known() && !here.is_older_than(*wanted)))
        }
        AtLeast::Part(part) => provider.has_part(key, part).await,
    }
}

/// The response of a node whose copy lacks what the client demands.
pub(crate) fn lacks(key: &Key, wanted: &AtLeast) -> Response<Body> {
    let response = Response::builder().status(http::StatusCode::NOT_FOUND).header(SECOND_OPINION, wanted.to_value());
    let response = response.header(http::header::CONTENT_TYPE, "text/plain; charset=utf-8");
    response.body(provider::full(format!("{key} has no {wanted}\n"))).expect("these fields are valid")
}

/// What became of a search for something that the holders of a key lacked.
pub(crate) enum Renewed {
    /// This node has it now.
    At(NodeName),
    /// The origin lacks it, too.
    Lacking,
    /// None of the nodes holds the key any more.
    NotHeld,
}

/// Has the first of `holders` that can be reached ask the origin for `wanted`, unless it has that.
///
/// # Errors
/// The origin cannot be asked now, or takes longer than `patience`.
pub(crate) async fn renew(
    shared: &Arc<Shared>,
    key: &Key,
    wanted: &AtLeast,
    holders: Vec<NodeName>,
    patience: Duration,
) -> Result<Renewed, RouteError> {
    let (until, mut attempts) = (Instant::now() + patience, Vec::new());
    for node in holders {
        let patience = until.saturating_duration_since(Instant::now());
        let outcome = if node == shared.context.name {
            renew_here(shared, key, wanted, patience).await.map_err(CallError::Refused)
        } else {
            let patience_ms = u32::try_from(patience.as_millis()).unwrap_or(u32::MAX);
            let request = calls::Renew { key: key.clone(), at_least: wanted.clone(), patience_ms };
            async { shared.peers.peer(&node).await?.call(request, patience).await }.await
        };
        let error = match outcome {
            Ok(Ensured::NotFound) => return Ok(Renewed::Lacking),
            Ok(ensured) => match refreshed(ensured) {
                None => return Ok(Renewed::At(node)),
                // Another node would get the same from the origin.
                Some(error) => {
                    attempts.push(Attempt { node, error });
                    break;
                }
            },
            // It has removed the key meanwhile.
            Err(CallError::Refused(Rejection::NotHeld)) => continue,
            Err(CallError::Refused(refusal)) => refusal.into(),
            Err(error) => AttemptError::Unreachable(error.to_string()),
        };
        attempts.push(Attempt { node, error });
    }
    if attempts.is_empty() {
        return Ok(Renewed::NotHeld);
    }
    let retry_after = retry_after(&attempts);
    Err(RouteError::Failed { key: key.clone(), attempts, retry_after })
}

/// Why a held key is not up to date after it was to be refreshed with this outcome; `None` if it is.
pub(crate) fn refreshed(outcome: Ensured) -> Option<AttemptError> {
    match outcome {
        Ensured::Ready(_) => None,
        Ensured::NotFound => Some(AttemptError::Deleted),
        Ensured::Forbidden(reason) | Ensured::Failed { reason, .. } => Some(AttemptError::FetchFailed(reason)),
        Ensured::Later { reason, retry_after_ms, .. } => {
            Some(AttemptError::Later { reason, after: Duration::from_millis(retry_after_ms.into()) })
        }
        Ensured::Pending => Some(AttemptError::FetchFailed("not done in time; it goes on".to_owned())),
    }
}

/// Makes sure that the copy of this node has `wanted`, if its origin does. [`Ensured::NotFound`]: it does not.
///
/// # Errors
/// This node does not hold the key, or is stopping.
pub(crate) async fn renew_here(
    shared: &Arc<Shared>,
    key: &Key,
    wanted: &AtLeast,
    patience: Duration,
) -> Result<Ensured, Rejection> {
    let provider = shared.context.provider.as_ref().ok_or(Rejection::NotHeld)?;
    let has_it = async || match has(&**provider, key, wanted).await {
        Ok(has_it) => Ok(has_it),
        Err(error) => Err(Rejection::Failed(error.to_string())),
    };
    // The origin gives the newest version that there is, even if the client has heard of a later one.
    let lacking = || match wanted {
        AtLeast::Version(_) => Ensured::Ready(vec![shared.context.name.clone()]),
        AtLeast::Part(_) => Ensured::NotFound,
    };
    let (arrived, until) = (shared.context.uptime(), Instant::now() + patience);
    let origins = &shared.routing.origins;
    let began = loop {
        let is_claimed = shared.lookup.own_claim(key).is_some_and(HolderState::is_there);
        // A node that has just started claims what it has one by one.
        let is_held =
            is_claimed || !shared.disk.scanned.load(Ordering::Acquire) && provider.has(key).await.unwrap_or(false);
        if !is_held {
            return Err(Rejection::NotHeld);
        }
        // A forgotten copy may wait for its removal. Until then, the caller would be sent to it again.
        if shared.lookup.policy.standing(key).pending {
            match tokio::time::timeout_at(until, tokio::time::sleep(RETRY)).await {
                Ok(()) => continue,
                Err(_) => return Ok(Ensured::Pending),
            }
        }
        // Read first: a search that ends meanwhile may bring it.
        let searched = origins.last_search(key);
        if has_it().await? {
            return Ok(Ensured::Ready(vec![shared.context.name.clone()]));
        }
        let now = shared.context.uptime();
        if searched.is_some_and(|began| began >= arrived) || origins.lacks(key, wanted) {
            origins.record_lacking(key, wanted);
            return Ok(lacking());
        }
        let may_ask_at = origins.last_search(key).map_or(now, |began| began + PAUSE);
        let in_time = match shared.routing.running_updates.ended(key) {
            Some(ended) => tokio::time::timeout_at(until, ended.cancelled()).await,
            None if may_ask_at > now => tokio::time::timeout_at(until, tokio::time::sleep(may_ask_at - now)).await,
            None => break now,
        };
        if in_time.is_err() {
            return Ok(Ensured::Pending);
        }
    };
    let renewed = match tokio::time::timeout_at(until, shared.ports.updater.renew(key.clone())).await {
        Ok(renewed) => renewed.map_err(|_| Rejection::Stopping)?,
        Err(_) => return Ok(Ensured::Pending),
    };
    if !matches!(renewed, Ensured::Ready(_)) {
        return Ok(renewed);
    }
    origins.record_search(key, began);
    if has_it().await? {
        return Ok(renewed);
    }
    origins.record_lacking(key, wanted);
    Ok(lacking())
}
