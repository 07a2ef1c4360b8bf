//! A request from a client: refused at once, or sent, with an early response where one is possible.

mod attempt;
mod better;
pub(crate) mod correct_claim;
mod early_response;
mod failure;
pub(crate) mod fetch_missing;
pub(crate) mod fetch_on_miss;
mod head_from_origin;
mod holders;
pub(crate) mod local;
mod prebuffer;
mod refetch_lost_version;
mod relay;
mod replay;
mod resume;
mod route;
mod served_body;
mod served_by;
mod stall_probe;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use futures::FutureExt;
use http::{Request, Response, request::Parts};
use http_body::Body as _;
use tokio::sync::oneshot;
use tracing::Instrument;

use self::{attempt::attempt_at, failure::Failure, route::RequestAttempts};
pub(crate) use self::{
    early_response::progress_at_peer,
    relay::pass_on,
    served_by::{Found, ServedBy},
};
use crate::{
    core::registry::HolderState,
    key::{Key, NodeName},
    provider::{AT_LEAST, AtLeast, Body, ToHandler, version_in},
    route_error::{AttemptError, RouteError},
    runtime::{self, CacheKey, Shared},
    util::trace,
};

/// Sends `request` for `key` to a node that can answer it. A request that the provider refuses
/// regardless of its data goes no further.
///
/// Dropping the future cancels requests to other nodes, but not the fetch of a cold key.
pub(crate) async fn route(
    shared: &Arc<Shared>,
    key: &Key,
    request: Request<Body>,
) -> Result<Response<Body>, RouteError> {
    let (parts, body) = request.into_parts();
    AtLeast::demanded(&parts.headers).map_err(|error| RouteError::Request(format!("{AT_LEAST}: {error}")))?;
    if let Some(mut refusal) = shared.context.provider.as_ref().and_then(|provider| provider.refuse(key, &parts)) {
        refusal.extensions_mut().insert(ServedBy { node: shared.context.name.clone(), found: Found::Held });
        return Ok(refusal);
    }
    let Some(same) = same(shared, key, &parts, &body) else {
        return send(shared, key, Request::from_parts(parts, body)).await;
    };
    let (coalescer, limits, standing) = (&shared.routing.coalescer, &shared.context.limits, Standing { shared, key });
    if shared.lookup.own_claim(key).is_some_and(HolderState::is_there) {
        return send(shared, key, Request::from_parts(parts, body)).await;
    }
    if let Some(response) = coalescer.cached(&same, &standing) {
        return Ok(shared_by_others(response));
    }
    let mut is_sent = false;
    let send = |uses| {
        is_sent = true;
        let mut parts = parts;
        parts.headers.extend(uses);
        send(shared, key, Request::from_parts(parts, body))
    };
    let response = coalescer.share(limits, &same, &standing, send).await?;
    Ok(if is_sent { response } else { shared_by_others(response) })
}

fn shared_by_others(mut response: Response<Body>) -> Response<Body> {
    if let Some(answered) = response.extensions_mut().get_mut::<ServedBy>() {
        answered.found = Found::Shared;
    }
    response
}

/// Sends a message of the program, which `request` [is](crate::provider::ToHandler), to a node that has `key`. As with
/// [`route`], a cold key is fetched first.
pub(crate) async fn deliver(
    shared: &Arc<Shared>,
    key: &Key,
    request: Request<Body>,
) -> Result<Response<Body>, RouteError> {
    let span = trace::span!("message", %key);
    let sent = async { RequestAttempts::new(shared.clone(), key.clone(), request, None).await?.run().await };
    sent.instrument(span).await
}

/// Why a message that only one node was to get has no response.
#[derive(Debug)]
pub(crate) struct Undelivered {
    /// What the node said.
    pub(crate) error: AttemptError,
    pub(crate) may_have_acted: bool,
}

/// Sends a message of the program to `node` alone.
pub(crate) async fn deliver_to(
    shared: &Arc<Shared>,
    node: &NodeName,
    key: &Key,
    request: Request<Body>,
) -> Result<Response<Body>, Undelivered> {
    let patience = shared.context.config.request_patience;
    let may_repeat = request.extensions().get::<ToHandler>().is_some_and(|message| message.may_repeat);
    let (error, may_have_acted) =
        match tokio::time::timeout(patience, attempt_at(shared, node, key, request, may_repeat)).await {
            Ok(Ok(response)) => return Ok(response),
            Ok(Err(Failure::Node(error))) => {
                let may_have_acted = error.may_have_acted();
                (error, may_have_acted)
            }
            Ok(Err(Failure::NotSent(_, reason) | Failure::Request(reason))) => {
                (AttemptError::Unreachable(reason), false)
            }
            Err(_) => (AttemptError::Timeout, true),
        };
    Err(Undelivered { error, may_have_acted })
}

async fn send(shared: &Arc<Shared>, key: &Key, request: Request<Body>) -> Result<Response<Body>, RouteError> {
    let span = trace::span!("route", %key);
    sent(shared, key, request).instrument(span).await
}

async fn sent(shared: &Arc<Shared>, key: &Key, request: Request<Body>) -> Result<Response<Body>, RouteError> {
    let (tells, waits) = oneshot::channel();
    let course = RequestAttempts::new(shared.clone(), key.clone(), request, None).await?;
    early_response::answer(shared, key, course.telling(tells).run().boxed(), waits).await
}

/// What this node knows of a key, by which a response for it may be repeated.
struct Standing<'a> {
    shared: &'a Shared,
    key: &'a Key,
}

impl runtime::CacheValidator for Standing<'_> {
    fn changes(&self) -> u64 {
        self.shared.lookup.index.changes(self.key)
    }

    fn is_fresh(&self, response: &http::response::Parts) -> bool {
        let is_held = response.extensions.get::<ServedBy>().is_some_and(|answered| answered.found != Found::Old);
        let is_newest = |version| !self.shared.routing.seen.is_older(self.key, version);
        is_held && version_in(&response.headers).is_some_and(is_newest)
    }
}

/// What requests have in common that get the same response. `None`: the request goes alone.
fn same(shared: &Shared, key: &Key, head: &Parts, body: &Body) -> Option<CacheKey> {
    let is_shared = shared.context.provider.as_ref().is_some_and(|provider| provider.is_cacheable(head));
    if !is_shared || !body.is_end_stream() || shared.lookup.ready_holders(key).is_empty() {
        return None;
    }
    Some(CacheKey::new(key, head))
}
