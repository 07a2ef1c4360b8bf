//! Streams a response from the origin if it cannot be stored: there is no space, or the origin forbids it.
//!
//! The request goes through the provider's `serve`, so wrappers, verification and rewriting apply as to a stored copy.

use http::{Method, Request, Response, request::Parts};
use tokio::time::timeout;

use super::origin_gate::admit;
use crate::{
    key::Key,
    provider::{
        Body, CacheOutcome, PassThrough, ServeError, ServedBy, ToHandler, UpdateError,
        origin_gate::Cost,
        tier::{LowerTier, OriginCall},
    },
    route_error::{FailureKind, RouteError},
    runtime::Shared,
    util::body::guarded,
};

/// Returns whether `request` is for a file, which need not be stored to be served.
pub(super) fn is_possible(shared: &Shared, key: &Key, request: &Parts) -> bool {
    matches!(request.method, Method::GET | Method::HEAD) && shared.disk.space.can_pass_through(key)
}

/// Returns whether `request` is for a repository that no node holds. Unlike a file, it first waits for an eviction.
fn is_relayed(shared: &Shared, key: &Key, request: &Parts) -> bool {
    shared.disk.space.can_relay(key)
        && request.extensions.get::<ToHandler>().is_none()
        && shared.lookup.ready_holders(key).is_empty()
}

/// Passes `request` through if that helps against `error`, and returns `error` otherwise.
pub(super) async fn after(
    error: RouteError,
    shared: &Shared,
    key: &Key,
    request: Parts,
    body: Body,
) -> Result<Response<Body>, RouteError> {
    let outcome = match error.kind() {
        _ if !is_possible(shared, key, &request) && !is_relayed(shared, key, &request) => return Err(error),
        FailureKind::NoStore => CacheOutcome::Bypass,
        FailureKind::NoRoom | FailureKind::NodeFull => CacheOutcome::NotStored,
        _ => return Err(error),
    };
    if shared.context.is_offline {
        return Err(RouteError::Offline { key: key.clone() });
    }
    let node = shared.context.name.clone();
    let waited = shared.context.config.request_patience;
    let read = timeout(waited, read(shared, key, request, body))
        .await
        .map_err(|_| RouteError::Pending { key: key.clone(), waited })?;
    let mut response = read.map_err(|failure| failure.at(node.clone(), key.clone()))?.ok_or(error)?;
    response.extensions_mut().insert(ServedBy { node, outcome });
    Ok(response)
}

/// Reads from the origin within its limits. Returns `None` if the provider cannot do that.
async fn read(
    shared: &Shared,
    key: &Key,
    mut request: Parts,
    body: Body,
) -> Result<Option<Response<Body>>, UpdateError> {
    let (Some(provider), origins) = (&shared.context.provider, &shared.routing.origins) else { return Ok(None) };
    let permit = admit(shared, key, Cost::Download).await?;
    let LowerTier { chain, max_age } = LowerTier::of(&request).cloned().unwrap_or_default();
    let call = OriginCall::new(chain.with(shared.routing.tiers.id), max_age).for_request(&request).bypassing();
    request.extensions.insert(PassThrough);
    match call.clone().run(provider.serve(key, Request::from_parts(request, body))).await {
        (Ok(mut response), upstream) if response.extensions().get::<PassThrough>().is_some() => {
            origins.record(key, None);
            upstream.mark(response.headers_mut());
            Ok(Some(response.map(|body| guarded(call.scope_body(body), permit))))
        }
        (Err(ServeError::Failed(error)), _) => {
            let Ok(error) = error.downcast::<UpdateError>() else { return Ok(None) };
            origins.record(key, Some(&error));
            Err(*error)
        }
        _ => Ok(None),
    }
}
