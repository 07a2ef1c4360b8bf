//! Tells the user of a repository that its last validation has failed, because git shows no header.
//!
//! The pack is a request of its own, which may enter at another node than the listing and be served by another holder.

use std::time::Duration;

use futures::FutureExt;
use http::{Method, Response, request::Parts};
use tokio::time::timeout;

use crate::{
    core::router::{StaleReason, Validated},
    key::Key,
    net::wire::calls::FailedCheck,
    provider::{Body, FRESH, VALIDATION},
    runtime::Shared,
};

const QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// Remembers how a validation has ended.
pub(super) fn record(shared: &Shared, key: &Key, outcome: &Validated) {
    let is_repository = shared.context.provider.as_ref().is_some_and(|provider| provider.scoped(key).is_some());
    if !is_repository || shared.context.is_offline {
        return;
    }
    let failure = match outcome {
        Validated::Stale(reason) => Some(*reason),
        _ => None,
    };
    shared.routing.origins.record_check(key, failure);
}

/// Lets the provider add its warning if the request's own validation has failed. Without one, the latest of its key counts.
pub(super) async fn add(shared: &Shared, key: &Key, request: &Parts, response: Response<Body>) -> Response<Body> {
    let provider = shared.context.provider.as_ref().filter(|_| request.method == Method::POST);
    let Some(scoped) = provider.and_then(|provider| provider.scoped(key)) else { return response };
    let failure = match response.headers().get(VALIDATION) {
        Some(label) if label == FRESH => None,
        Some(_) if shared.context.is_offline => None,
        Some(label) => Some(StaleReason::from_label(label.as_bytes())),
        None => failed_check(shared, key).boxed().await,
    };
    match failure {
        Some(reason) => scoped.warn_stale(response, &reason.to_string()),
        None => response,
    }
}

/// Asks the holder that validates `key`, but only if there is a sign of a failure.
async fn failed_check(shared: &Shared, key: &Key) -> Option<StaleReason> {
    let origins = &shared.routing.origins;
    let own = origins.failed_check(key);
    let origin = origins.name_of(key);
    let is_reported = shared.gossip.origin_problems.snapshot().iter().any(|problem| problem.origin == origin);
    if own.is_none() && !is_reported {
        return None;
    }
    let validator = shared.lookup.holders_by_preference(key).into_iter().next()?;
    if validator == shared.context.name {
        return own;
    }
    let call = FailedCheck { key: key.clone() };
    let reply = async { shared.peers.peer(&validator).await?.call(call, QUERY_TIMEOUT).await };
    match timeout(QUERY_TIMEOUT, reply).await {
        Ok(Ok(failure)) => failure,
        _ => own,
    }
}
