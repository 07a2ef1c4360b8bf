//! Serves split files to peers that cannot use a block map: observers, and members of earlier releases.

use std::sync::Arc;

use http::{Request, Response};
use tracing::debug;

use crate::{
    core::membership::Capability,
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
    let knows_blocks = shared.lookup.view.load().supports(peer, Capability::BLOCKS);
    let provider = shared.context.provider.as_ref().filter(|_| !knows_blocks);
    let Some(source) = provider.and_then(|provider| provider.block_source(key)) else { return serve(request).await };
    if matches!(purpose, Purpose::Export) && source.block_map(key).await.is_some() {
        return Err(Rejection::Failed(format!("{key} is stored in blocks; upgrade {peer} to copy it")));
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
