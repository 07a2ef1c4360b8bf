//! Opens one segment of a split file. The cluster and the origin are each other's fallback.

use std::{sync::Arc, time::Duration};

use headers::{ContentRange, HeaderMapExt};
use http::{HeaderMap, HeaderValue, Request, header};
use http_body_util::BodyExt;
use ring::digest;
use tokio::time::{Instant, timeout};
use tracing::debug;

use super::checksums::{Checksums, report_mismatch};
use crate::{
    core::registry::HolderState,
    key::Key,
    provider::{self, Block, Body, DataVersion, Segment, UpdateError, header_names::SHA256, version_in},
    request::{
        early_response::send,
        fetch_on_miss::{Wanted, ensure},
        route::Router,
    },
    route_error::{Attempt, AttemptError, RouteError},
    runtime::{Shared, ports::updater::Interest},
};

/// The resolution of the time in a version.
const CLOCK_TICK: Duration = Duration::from_millis(1);

/// Where to read a block that no node holds or fetches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Preference {
    /// From its leader, which fetches and stores it.
    Cluster,
    /// Directly from the origin.
    Origin,
}

/// The bytes of a segment.
pub(super) struct Opened {
    pub(super) body: Body,
    /// Whether the origin has sent them for this request, and so still has their version.
    pub(super) is_confirmed: bool,
}

impl Opened {
    fn from_origin(body: Body) -> Self {
        Self { body, is_confirmed: true }
    }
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
    checksums: Option<Checksums>,
) -> Result<Opened, RouteError> {
    let expected = checksums.zip(Block::parse(&segment.block));
    let expected = expected.as_ref();
    if preference == Preference::Origin && is_cold(&shared, &segment.block) {
        return match checked_from_origin(&shared, &segment, expected).await {
            Some(body) => Ok(Opened::from_origin(body)),
            // Another node may reach the origin. If not, the leader classifies and caches the failure.
            None => from_cluster(&shared, &segment, client, expected).await,
        };
    }
    match from_cluster(&shared, &segment, client, expected).await {
        Err(error @ (RouteError::Failed { .. } | RouteError::Pending { .. })) => {
            checked_from_origin(&shared, &segment, expected).await.map(Opened::from_origin).ok_or(error)
        }
        result => result,
    }
}

/// Starts the fetch of a cold block in the background. A failure surfaces when the block is read.
pub(super) fn prefetch(shared: &Arc<Shared>, block: Key) {
    if !is_cold(shared, &block) || !shared.routing.blocks.start_prefetch(&block) {
        return;
    }
    let node = shared.clone();
    let deadline = Instant::now() + shared.context.config.request_patience;
    shared.context.spawn(async move {
        let _ =
            ensure(&node, &Wanted { deadline, interest: Interest::BACKGROUND, ..Wanted::for_request(&block, 0) }).await;
        node.routing.blocks.finish_prefetch(&block);
    });
}

pub(crate) fn is_cold(shared: &Shared, block: &Key) -> bool {
    !shared.lookup.live_holders(block).iter().any(|(_, state)| state.is_there() || *state == HolderState::Fetching)
}

async fn from_cluster(
    shared: &Arc<Shared>,
    Segment { block, range }: &Segment,
    client: HeaderMap,
    expected: Option<&(Checksums, Block)>,
) -> Result<Opened, RouteError> {
    let began = Instant::now();
    let first = range.start;
    let last = range.end - 1;
    let request = Request::get("/").header(header::RANGE, format!("bytes={first}-{last}"));
    let mut request = request.body(provider::empty()).expect("digits are a header value");
    request.headers_mut().extend(client);
    request.headers_mut().extend(expected.map(|_| (SHA256, HeaderValue::from_static("?1"))));
    let response = Box::pin(send(shared, block, Router::new(shared.clone(), block.clone(), request).await?)).await?;
    let sha256 = response.headers().get(SHA256).and_then(|hex| hex::decode(hex).ok()).unwrap_or_default();
    let error = if response.headers().typed_get::<ContentRange>().and_then(|range| range.bytes_range())
        != Some((first, last))
    {
        AttemptError::Refused(format!("got {} instead of the requested range", response.status()))
    } else if let Some((_, Block { version, .. })) =
        expected.filter(|(checksums, block)| !checksums.matches(block, &sha256))
    {
        report_mismatch(shared, &version.file);
        shared.routing.blocks.discard(version.file.clone(), vec![block.clone()]).await;
        AttemptError::FetchFailed("a block does not match its checksum".to_owned())
    } else {
        // A response from a running download has no version yet.
        let now_ms = shared.context.world.unix_ms();
        let is_new = |version: DataVersion| version.age(now_ms).is_some_and(|age| age <= began.elapsed() + CLOCK_TICK);
        let is_confirmed = version_in(response.headers()).is_none_or(is_new);
        return Ok(Opened { body: response.into_body(), is_confirmed });
    };
    let attempts = vec![Attempt::new(shared.context.name.clone(), error)];
    Err(RouteError::Failed { key: block.clone(), attempts, retry_after: Duration::from_secs(1) })
}

/// Reads from the origin. A block with a checksum is read whole, and checked first.
async fn checked_from_origin(
    shared: &Shared,
    segment: &Segment,
    expected: Option<&(Checksums, Block)>,
) -> Option<Body> {
    let Some((checksums, block)) = expected else { return from_origin(shared, segment).await };
    let _permit = shared.routing.blocks.buffers.acquire().await.ok()?;
    let mut body =
        from_origin(shared, &Segment { block: segment.block.clone(), range: 0..block.range.end - block.range.start })
            .await?;
    let mut hasher = digest::Context::new(&digest::SHA256);
    let mut offset = 0;
    let mut wanted = Vec::new();
    while let Some(frame) = body.frame().await {
        let chunk = frame.ok()?.into_data().unwrap_or_default();
        let [start, end] = [segment.range.start, segment.range.end]
            .map(|at| at.saturating_sub(offset).min(chunk.len() as u64) as usize);
        wanted.extend_from_slice(&chunk[start..end]);
        hasher.update(&chunk);
        offset += chunk.len() as u64;
    }
    checksums.matches(block, hasher.finish().as_ref()).then(|| provider::full(wanted))
}

/// Reads from the origin, within its own rate limit and the operator's.
async fn from_origin(shared: &Shared, Segment { block, range }: &Segment) -> Option<Body> {
    let origins = &shared.routing.origins;
    let limit = shared.context.config.request_patience;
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
