//! Serves a request that another node has routed here.
//!
//! Normally the sender has applied the maximum age. An observer cannot, because it has no provider; nor can an older member, or one
//! that reaches the holders only through a relay. This node then routes the request as if its own client had sent it. That adds at
//! most one hop, because it marks the request as validated. It also routes the git fetches of an observer, whose wants the mirror may lack.

use std::sync::Arc;

use http::{HeaderValue, Method, Request, Response};
use tokio::time::timeout;
use tracing::debug;

use super::{
    correct_claim::correct_claim,
    local::serve_local,
    policy::{FromObserver, RequestPolicy},
    removal, removed_parent, replay,
    route::Router,
};
use crate::{
    core::scrub::Why,
    key::Key,
    net::wire::{Purpose, Rejection},
    provider::{self, Body, FRESH, VALIDATION},
    route_error::RouteError,
    runtime::Shared,
};

/// When the sender may retry after this node timed out or could not get fresh data.
const RETRY_AFTER_MS: u32 = 5_000;

/// Returns the response to a peer's request, and corrects this node's claim if its data is missing or damaged.
pub(crate) async fn serve_peer(
    shared: &Arc<Shared>,
    key: &Key,
    purpose: &Purpose,
    mut request: Request<Body>,
) -> Result<Response<Body>, Rejection> {
    let limit = shared.context.config.request_timeout;
    let is_validated = request.headers().contains_key(VALIDATION);
    let is_repository = shared.context.provider.as_ref().is_some_and(|provider| provider.scoped(key).is_some());
    let is_command = is_repository && request.method() == Method::POST;
    if matches!(purpose, Purpose::Serve | Purpose::Relay { .. }) && (!is_validated || is_command) {
        if let Some(parent) = removed_parent::find(shared, key)
            && !is_validated
            && let Err(error) = Box::pin(removed_parent::recheck(shared, parent)).await
        {
            return Ok(refused(&error));
        }
        let inspected = timeout(limit, inspect(shared, key, request)).await;
        let (policy, inspected) = inspected.map_err(|_| Rejection::Malformed("its body timed out".into()))??;
        request = inspected;
        let may_miss = is_command && request.extensions().get::<FromObserver>().is_some();
        if !is_validated && (policy.max_age.is_some() || may_miss || removal::refusal(shared, key).is_some()) {
            return route_here(shared, key, request).await;
        }
    }
    let served = serve_local(shared, key, purpose, request);
    let outcome = match purpose {
        // A handler has its own timeout, which says nothing about the data.
        Purpose::Message { .. } => served.await,
        _ => timeout(limit, served).await.unwrap_or_else(|_| Err(timed_out(shared, key))),
    };
    if let Err(rejection) = &outcome {
        correct_claim(shared, key, rejection).await;
    }
    outcome
}

/// Handles a response that did not start in time. Load is a likelier cause than damage, so the copy is given up only if
/// it fails verification, or if even reading its version hangs.
fn timed_out(shared: &Arc<Shared>, key: &Key) -> Rejection {
    debug!(%key, "a peer's request timed out; verifying the copy");
    shared.disk.integrity.suspect(shared.context.uptime(), key, Why::Failed);
    let context = &shared.context;
    let shared = shared.clone();
    let key = key.clone();
    context.spawn(async move {
        let limit = shared.context.config.request_timeout;
        if let Some(provider) = &shared.context.provider
            && timeout(limit, provider.version(&key)).await.is_err()
        {
            correct_claim(&shared, &key, &Rejection::Failed(format!("reads time out after {limit:?}"))).await;
        }
    });
    Rejection::Busy { retry_after_ms: RETRY_AFTER_MS }
}

/// Computes the policy of a request, for which its body is kept.
async fn inspect(
    shared: &Shared,
    key: &Key,
    request: Request<Body>,
) -> Result<(RequestPolicy, Request<Body>), Rejection> {
    let provider = shared.context.provider.as_deref();
    let (mut parts, body) = request.into_parts();
    let policy = RequestPolicy::new(provider, &parts);
    let body_matters = policy.is_idempotent && !matches!(parts.method, Method::GET | Method::HEAD);
    let mut body = replay::receive(shared, key, &mut parts, body, body_matters).await?;
    let policy = policy.with_freshness(provider, key, &parts, body.kept().map_or(&[], |body| body));
    Ok((policy, Request::from_parts(parts, body.take().unwrap_or_else(provider::empty))))
}

async fn route_here(shared: &Arc<Shared>, key: &Key, request: Request<Body>) -> Result<Response<Body>, Rejection> {
    let provider = shared.context.provider.as_ref().ok_or(Rejection::NotHeld)?;
    if !provider.has(key).await.unwrap_or(true) {
        correct_claim(shared, key, &Rejection::NotHeld).await;
        return Err(Rejection::NotHeld);
    }
    let routed = async {
        let mut router = Router::new(shared.clone(), key.clone(), request).await?;
        router.may_delegate = false;
        router.run().await
    };
    match routed.await {
        Ok(response) => Ok(response),
        Err(error @ (RouteError::NotFound { .. } | RouteError::Revoked { .. })) => Ok(refused(&error)),
        Err(error) => {
            debug!(%key, %error, "cannot serve a peer's request within its maximum age");
            Err(Rejection::Busy { retry_after_ms: RETRY_AFTER_MS })
        }
    }
}

/// Passes on the origin's refusal as a response, so that the peer tries no other holder. That answer is not stale.
fn refused(error: &RouteError) -> Response<Body> {
    let mut response = provider::refusal(error.status(), error.to_string());
    response.headers_mut().insert(VALIDATION, HeaderValue::from_static(FRESH));
    response
}
