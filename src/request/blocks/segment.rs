//! Opens one segment of a split file. The cluster and the origin are each other's fallback.

use std::{sync::Arc, time::Duration};

use headers::{ContentRange, HeaderMapExt};
use http::{HeaderMap, Request, header};
use tokio::time::{Instant, timeout};
use tracing::debug;

use crate::{
    core::registry::HolderState,
    key::Key,
    provider::{self, Body, Segment, UpdateError},
    request::{
        early_response::send,
        fetch_on_miss::{Wanted, ensure},
        route::Router,
    },
    route_error::{Attempt, AttemptError, RouteError},
    runtime::{Shared, ports::updater::Interest},
};

/// Where to read a block that no node holds or fetches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Preference {
    /// From its leader, which fetches and stores it.
    Cluster,
    /// Directly from the origin.
    Origin,
}

/// Returns the bytes of `segment`.
///
/// # Errors
/// [`RouteError::NotFound`] if the block is not cached, and the origin no longer has its version.
pub(super) async fn open(
    shared: Arc<Shared>,
    segment: Segment,
    preference: Preference,
    client: HeaderMap,
) -> Result<Body, RouteError> {
    if preference == Preference::Origin && is_cold(&shared, &segment.block) {
        return match from_origin(&shared, &segment).await {
            Some(body) => Ok(body),
            // Another node may reach the origin. If not, the leader classifies and caches the failure.
            None => from_cluster(&shared, &segment, client).await,
        };
    }
    match from_cluster(&shared, &segment, client).await {
        Err(error @ (RouteError::Failed { .. } | RouteError::Pending { .. })) => {
            from_origin(&shared, &segment).await.ok_or(error)
        }
        result => result,
    }
}

/// Starts the fetch of a cold block in the background. A failure surfaces when the block is read.
pub(super) fn prefetch(shared: &Arc<Shared>, block: Key) {
    if !is_cold(shared, &block) || !shared.routing.blocks.start_prefetch(&block) {
        return;
    }
    let (node, deadline) = (shared.clone(), Instant::now() + shared.context.config.request_patience);
    shared.context.spawn(async move {
        let _ =
            ensure(&node, &Wanted { deadline, interest: Interest::BACKGROUND, ..Wanted::for_request(&block, 0) }).await;
        node.routing.blocks.finish_prefetch(&block);
    });
}

fn is_cold(shared: &Shared, block: &Key) -> bool {
    !shared.lookup.live_holders(block).iter().any(|(_, state)| state.is_there() || *state == HolderState::Fetching)
}

async fn from_cluster(
    shared: &Arc<Shared>,
    Segment { block, range }: &Segment,
    client: HeaderMap,
) -> Result<Body, RouteError> {
    let (first, last) = (range.start, range.end - 1);
    let request = Request::get("/").header(header::RANGE, format!("bytes={first}-{last}"));
    let mut request = request.body(provider::empty()).expect("digits are a header value");
    request.headers_mut().extend(client);
    let response = Box::pin(send(shared, block, Router::new(shared.clone(), block.clone(), request).await?)).await?;
    if response.headers().typed_get::<ContentRange>().and_then(|range| range.bytes_range()) == Some((first, last)) {
        return Ok(response.into_body());
    }
    let error = AttemptError::Refused(format!("got {} instead of the requested range", response.status()));
    let attempts = vec![Attempt::new(shared.context.name.clone(), error)];
    Err(RouteError::Failed { key: block.clone(), attempts, retry_after: Duration::from_secs(1) })
}

/// Reads from the origin, within its own rate limit and the operator's.
async fn from_origin(shared: &Shared, Segment { block, range }: &Segment) -> Option<Body> {
    let (origins, limit) = (&shared.routing.origins, shared.context.config.request_patience);
    let source = shared.context.provider.as_ref()?.block_source(block)?;
    if origins.rate_limit(block).is_some() {
        return None;
    }
    tokio::time::sleep(origins.reserve(block, limit)?).await;
    let result = timeout(limit, source.read_uncached(block, range.clone())).await.ok()?;
    if let Err(error @ UpdateError::Later { .. }) = &result {
        origins.record(block, Some(error));
    }
    result.inspect_err(|error| debug!(%block, %error, "cannot read a block directly from the origin")).ok()
}
