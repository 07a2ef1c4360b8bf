//! Delivers the application's messages. They are routed like requests for data, but go to a handler.

use std::sync::Arc;

use futures::future::BoxFuture;
use http::{Request, Response};
use tracing::Instrument;

use super::{
    attempt::attempt_at,
    failure::Failure,
    policy::{RequestPolicy, Target},
    route::Router,
};
use crate::{
    key::{Key, NodeName},
    provider::Body,
    route_error::{AttemptError, RouteError},
    runtime::Shared,
    util::trace,
};

/// Sends a [message](crate::provider::ToHandler) to a holder of `key`, which is fetched first if necessary.
pub(crate) fn deliver<'a>(
    shared: &'a Arc<Shared>,
    key: &'a Key,
    request: Request<Body>,
) -> BoxFuture<'a, Result<Response<Body>, RouteError>> {
    Box::pin(async move {
        let span = trace::span!("message", %key);
        let sent = async { Router::new(shared.clone(), key.clone(), request).await?.run().await };
        sent.instrument(span).await
    })
}

/// Why a message to a specific node has no response.
#[derive(Debug)]
pub(crate) struct Undelivered {
    pub(crate) error: AttemptError,
    pub(crate) may_have_acted: bool,
}

/// Sends a message to `node`, without failover.
pub(crate) fn deliver_to<'a>(
    shared: &'a Arc<Shared>,
    node: &'a NodeName,
    key: &'a Key,
    request: Request<Body>,
) -> BoxFuture<'a, Result<Response<Body>, Undelivered>> {
    Box::pin(async move {
        let timeout = shared.context.config.request_timeout;
        let (parts, body) = request.into_parts();
        let may_repeat = RequestPolicy::new(None, &parts).is_idempotent;
        let request = Request::from_parts(parts, body);
        let (error, may_have_acted) =
            match tokio::time::timeout(timeout, attempt_at(shared, node, key, Target::Handler, request, may_repeat))
                .await
            {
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
    })
}
