//! Serves split files to observers, which cannot use a block map.

use std::sync::Arc;

use http::{Request, Response};
use tracing::debug;

use crate::{
    key::{Key, NodeName},
    net::wire::{Purpose, Rejection},
    provider::{Body, header_names::SPLIT, refusal},
    request::{blocks::needs_assembly, complete_for_peer},
    route_error::RouteError,
    runtime::Shared,
};

/// When the peer may retry after the first block was unavailable.
const RETRY_AFTER_MS: u32 = 1_000;

/// Calls `serve`, and makes sure that such a peer never takes a block map for the file.
pub(super) async fn adapt_to_peer<F: Future<Output = Result<Response<Body>, Rejection>>>(
    shared: &Arc<Shared>,
    peer: &NodeName,
    key: &Key,
    purpose: &Purpose,
    request: Request<Body>,
    serve: impl FnOnce(Request<Body>) -> F,
) -> Result<Response<Body>, Rejection> {
    let knows_blocks = shared.lookup.view.load().member(peer).is_some_and(|member| !member.observer);
    let provider = shared.context.provider.as_ref().filter(|_| !knows_blocks);
    let Some(source) = provider.and_then(|provider| provider.block_source(key)) else { return serve(request).await };
    if matches!(purpose, Purpose::Export) && source.block_map(key).await.is_some() {
        return Err(Rejection::Failed(format!("{key} is stored in blocks; {peer} is not known as a member")));
    }
    let (parts, body) = request.into_parts();
    let response = serve(Request::from_parts(parts.clone(), body)).await?;
    if !needs_assembly(&response) && !response.headers().contains_key(SPLIT) {
        return Ok(response);
    }
    match Box::pin(complete_for_peer(shared, key, &parts, response)).await {
        Ok(response) => Ok(response),
        Err(error @ RouteError::NotFound { .. }) => Ok(refusal(error.status(), error.to_string())),
        Err(error) => {
            debug!(%key, %peer, %error, "cannot assemble a file for a peer");
            Err(Rejection::Busy { retry_after_ms: RETRY_AFTER_MS })
        }
    }
}
