//! Streams a response from the origin if it cannot be stored: there is no space, or the origin forbids it.
//!
//! The request goes through the provider's `serve`, so wrappers, verification and rewriting apply as to a stored copy. A request for a
//! repository first goes to the one node that [relays](super::unstored) it for all, so that identical fetches share a pack.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, request::Parts};
use tokio::time::timeout;

use super::{
    origin_gate::admit, partial::ask_part, policy::is_prefetch, replay::Replay, restart::restartable, served_early,
    stall_probe::until_lost,
};
use crate::{
    key::{Key, NodeName},
    provider::{
        AT_LEAST, Body, CacheOutcome, PassThrough, ServeError, ServedBy, ToHandler, Unstored, UpdateError,
        header_names::NO_SPACE,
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

/// Returns whether `request` is for a repository, and is relayed instead of waiting for disk space.
pub(super) fn prefers_relay(shared: &Shared, key: &Key, request: &Parts) -> bool {
    let scoped = shared.context.provider.as_ref().and_then(|provider| provider.scoped(key));
    let needs_copy = request.headers.contains_key(AT_LEAST) || is_prefetch(&request.headers);
    is_relayed(shared, key, request) && !needs_copy && scoped.is_some_and(|scoped| scoped.can_relay(key, request))
}

/// Returns whether `request` is for a repository, and is relayed if there is no space in the end.
fn is_relayed(shared: &Shared, key: &Key, request: &Parts) -> bool {
    shared.disk.space.can_relay(key) && request.extensions.get::<ToHandler>().is_none()
}

/// Passes `request` through. Returns `None` if that does not help against `error`.
pub(super) async fn after(
    error: &RouteError,
    shared: &Arc<Shared>,
    key: &Key,
    request: Parts,
    body: &mut Replay,
) -> Result<Option<Response<Body>>, RouteError> {
    let is_relayed = is_relayed(shared, key, &request);
    let outcome = match error.kind() {
        _ if !is_possible(shared, key, &request) && !is_relayed => return Ok(None),
        FailureKind::NoStore => CacheOutcome::Bypass,
        FailureKind::NoRoom | FailureKind::NodeFull => CacheOutcome::NotStored,
        _ => return Ok(None),
    };
    if shared.context.is_offline {
        return Err(RouteError::Offline { key: key.clone() });
    }
    let kept = body.kept().filter(|_| is_relayed).cloned();
    let Some(body) = body.take() else { return Ok(None) };
    let passed = async {
        if let Some(kept) = kept
            && let Some((node, response)) = relay(shared, key, Request::from_parts(request.clone(), kept)).await
        {
            return Ok(Some((node, response)));
        }
        // This also tells why a relay has failed.
        let node = shared.context.name.clone();
        match read(shared, key, request, body).await {
            Ok(response) => Ok(response.map(|response| (node, response))),
            Err(UpdateError::NoRoom(_)) => Ok(None),
            Err(failure) => Err(failure.at(node, key.clone())),
        }
    };
    let waited = shared.context.config.request_timeout;
    let passed = timeout(waited, passed).await.map_err(|_| RouteError::Pending { key: key.clone(), waited })?;
    let Some((node, mut response)) = passed? else { return Ok(None) };
    response.extensions_mut().insert(ServedBy { node, outcome });
    Ok(Some(response))
}

/// Has a request for a repository relayed by its first holder, or else by the first live node on its ring.
async fn relay(shared: &Arc<Shared>, key: &Key, request: Request<Bytes>) -> Option<(NodeName, Response<Body>)> {
    let view = shared.lookup.view.snapshot();
    let can_relay = |name: &NodeName| view.member(name).is_some_and(|it| it.state.is_alive() && !it.has_no_data());
    let first =
        shared.lookup.holders_by_preference(key).into_iter().chain(view.ring().walk(key).cloned()).find(can_relay);
    let node = first.unwrap_or_else(|| shared.context.name.clone());
    let mut marked = request.clone();
    marked.headers_mut().insert(NO_SPACE, HeaderValue::from_static("?1"));
    let response = tokio::select! {
        biased;
        asked = Box::pin(ask_part(shared, key, &node, &marked)) => asked.ok()?,
        () = until_lost(shared, key, &node) => return None,
    };
    Some((node, restartable(shared, key, &request, response)))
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
    let LowerTier { chain, max_age, .. } = LowerTier::of(&request).cloned().unwrap_or_default();
    let call = OriginCall::new(chain.with(shared.routing.tiers.id), max_age).for_request(&request).bypassing();
    request.extensions.insert(PassThrough);
    match call.clone().run(provider.serve(key, Request::from_parts(request, body))).await {
        (Ok(mut response), upstream) if response.extensions().get::<PassThrough>().is_some() => {
            origins.record(key, None);
            upstream.mark(response.headers_mut());
            if let Some(unstored) = response.extensions_mut().remove::<Unstored>() {
                served_early::record_if_room(shared, key, unstored).await;
            }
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
