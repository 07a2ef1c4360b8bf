//! Opens one segment of a split file. The cluster and the origin are each other's fallback.

use std::{sync::Arc, time::Duration};

use headers::{ContentRange, HeaderMapExt};
use http::{HeaderMap, HeaderValue, Request, header};
use http_body_util::BodyExt;
use ring::digest;
use tokio::time::{Instant, timeout};
use tracing::debug;

use super::{
    checksums::{Checksums, report_mismatch},
    completeness::is_cold,
};
use crate::{
    key::Key,
    provider::{
        self, Block, Body, Segment, UpdateError,
        header_names::SHA256,
        tier::{OriginCall, UpstreamAge, is_confirmed_within},
        version_in,
    },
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

/// The bytes of a segment.
pub(super) struct Opened {
    pub(super) body: Body,
    /// Whether the origin has sent them for this request, and so still has their version. The copy of an upstream tier does not count.
    pub(super) is_confirmed: bool,
}

/// Why a segment cannot be read directly from the origin.
enum DirectFailure {
    /// The origin no longer has its version.
    Outdated,
    Other,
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
    let mut direct = None;
    if preference == Preference::Origin && is_cold(&shared, &segment.block) {
        match checked_from_origin(&shared, &segment, expected).await {
            Ok(opened) => return Ok(opened),
            // Another node may reach the origin. If not, the leader classifies and caches the failure.
            Err(failure) => direct = Some(failure),
        }
    }
    let error = match from_cluster(&shared, &segment, client, expected).await {
        Err(error @ (RouteError::Failed { .. } | RouteError::Pending { .. })) => error,
        result => return result,
    };
    let direct = match direct {
        Some(failure) => Err(failure),
        None => checked_from_origin(&shared, &segment, expected).await,
    };
    direct.map_err(|failure| match failure {
        // A full leader declines the fetch, so it cannot find that out.
        DirectFailure::Outdated => RouteError::NotFound { key: segment.block },
        DirectFailure::Other => error,
    })
}

/// Starts the fetch of a cold block in the background. A failure surfaces when the block is read.
pub(super) fn prefetch(shared: &Arc<Shared>, block: Key) {
    if !is_cold(shared, &block) || !shared.routing.blocks.start_prefetch(&block) {
        return;
    }
    let node = shared.clone();
    let deadline = Instant::now() + shared.context.config.request_timeout;
    shared.context.spawn(async move {
        let _ =
            ensure(&node, &Wanted { deadline, interest: Interest::BACKGROUND, ..Wanted::for_request(&block, 0) }).await;
        node.routing.blocks.finish_prefetch(&block);
    });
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
        let is_confirmed = match version_in(response.headers()) {
            Some(version) => version.age(now_ms).is_some_and(|age| is_confirmed_within(age, began.elapsed())),
            None => UpstreamAge::of(response.headers()).is_current(began.elapsed()),
        };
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
) -> Result<Opened, DirectFailure> {
    let Some((checksums, block)) = expected else { return from_origin(shared, segment).await };
    let _permit = shared.routing.blocks.buffers.acquire().await.map_err(|_| DirectFailure::Other)?;
    let whole = Segment { block: segment.block.clone(), range: 0..block.range.end - block.range.start };
    let Opened { mut body, is_confirmed } = from_origin(shared, &whole).await?;
    let mut hasher = digest::Context::new(&digest::SHA256);
    let mut offset = 0;
    let mut wanted = Vec::new();
    while let Some(frame) = body.frame().await {
        let chunk = frame.map_err(|_| DirectFailure::Other)?.into_data().unwrap_or_default();
        let [start, end] = [segment.range.start, segment.range.end]
            .map(|at| at.saturating_sub(offset).min(chunk.len() as u64) as usize);
        wanted.extend_from_slice(&chunk[start..end]);
        hasher.update(&chunk);
        offset += chunk.len() as u64;
    }
    if !checksums.matches(block, hasher.finish().as_ref()) {
        return Err(DirectFailure::Other);
    }
    Ok(Opened { body: provider::full(wanted), is_confirmed })
}

/// Reads from the origin, within its own rate limit and the operator's. The limit on concurrent updates does not apply.
async fn from_origin(shared: &Shared, Segment { block, range }: &Segment) -> Result<Opened, DirectFailure> {
    let origins = &shared.routing.origins;
    let limit = shared.context.config.request_timeout;
    let source = shared.context.provider.as_ref().and_then(|provider| provider.block_source(block));
    let source = source.filter(|_| origins.rate_limit(block).is_none()).ok_or(DirectFailure::Other)?;
    tokio::time::sleep(origins.reserve(block, limit).ok_or(DirectFailure::Other)?).await;
    let began = Instant::now();
    let read = OriginCall::for_part().run(source.read_uncached(block, range.clone()));
    let (result, upstream) = timeout(limit, read).await.map_err(|_| DirectFailure::Other)?;
    let error = match result {
        Ok(body) => return Ok(Opened { body, is_confirmed: upstream.is_current(began.elapsed()) }),
        Err(error) => error,
    };
    debug!(%block, %error, "cannot read a block directly from the origin");
    if matches!(error, UpdateError::Later { .. }) {
        origins.record(block, Some(&error));
    }
    Err(if matches!(error, UpdateError::NotFound) { DirectFailure::Outdated } else { DirectFailure::Other })
}
