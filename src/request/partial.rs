//! Asks a node for a response that it has no complete copy for.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Request, Response};
use tracing::debug;

use super::{local::serve_part, replay, unstored};
use crate::{
    key::{Key, NodeName},
    net::{
        ExchangeError,
        wire::{Purpose, Rejection},
    },
    provider::{Body, Spooled},
    runtime::Shared,
};

/// The delay before an early response without a notification, which most providers do not send. It lets a
/// quick fetch respond normally, and a quick error keep its status.
pub(super) const EARLY_DELAY: Duration = Duration::from_millis(500);

/// # Errors
/// The node's refusal, or `None` if it was not reached.
pub(super) async fn ask_part(
    shared: &Arc<Shared>,
    key: &Key,
    node: &NodeName,
    request: &Request<Bytes>,
) -> Result<Response<Body>, Option<Rejection>> {
    let request = Spooled::restore(request.clone());
    if *node == shared.context.name {
        return serve_here(shared, key, request).await.map_err(Some);
    }
    let peer = shared.peers.peer(node).await.map_err(|_| None)?;
    shared.peers.exchange(&peer, key, Purpose::Part, request).await.map_err(|error| {
        debug!(%key, %node, %error, "no partial data yet");
        match error {
            ExchangeError::Refused(rejection) => Some(rejection),
            _ => None,
        }
    })
}

/// Serves such a request at this node: from the origin for a repository, and otherwise from a running update.
pub(crate) async fn serve_here(
    shared: &Arc<Shared>,
    key: &Key,
    request: Request<Body>,
) -> Result<Response<Body>, Rejection> {
    let provider = shared.context.provider.as_ref().ok_or(Rejection::NotHeld)?;
    let Some(scoped) = provider.scoped(key) else { return serve_part(shared, key, request).await };
    let (mut parts, body) = request.into_parts();
    let body = replay::receive(shared, key, &mut parts, body, true).await?;
    let body = body.kept().cloned().ok_or_else(|| Rejection::Malformed("its body is too long".to_owned()))?;
    Box::pin(unstored::serve(shared, &**provider, scoped, key, Request::from_parts(parts, body))).await
}
