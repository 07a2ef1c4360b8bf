//! Replaces the block map in a response with the content that it describes.

use std::sync::Arc;

use bytes::Bytes;
use headers::{ContentLength, ContentRange, HeaderMapExt};
use http::{Request, Response, request::Parts};

use super::{
    admission::{fits_in_cache, has_space},
    reader::Reader,
    verify::File,
};
use crate::{
    key::Key,
    provider::{self, BLOCK_MAP, BlockMap, Body, CacheOutcome, ServedBy, digest::Digest},
    request::{early_response::send, fetch_on_miss::RETRY, pass_through, replay::Replay, route::Router},
    route_error::RouteError,
    runtime::Shared,
};

/// How often a request starts over while the new version of its file reaches the holders.
const RESTARTS_MAX: u32 = 5;

/// A response extension: its first block was fetched with `If-Match` for this request, which is as good as a validation.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Confirmed;

/// Returns whether `response` has a block map in place of its body.
pub(crate) fn needs_assembly(response: &Response<Body>) -> bool {
    response.headers().contains_key(BLOCK_MAP)
}

/// Gives `response` its body. It waits for the first block, so that an early failure keeps its status, and so that
/// `request` can start over if the map is outdated.
pub(crate) async fn assemble(
    shared: &Arc<Shared>,
    file: &Key,
    request: Parts,
    mut response: Response<Body>,
) -> Result<Response<Body>, RouteError> {
    let mut restarts = 0;
    while let Some(map) = BlockMap::from_headers(file, response.headers()) {
        match with_body(shared, map, &request, response).await {
            Err(RouteError::NotFound { .. }) if restarts < RESTARTS_MAX => tokio::time::sleep(RETRY * restarts).await,
            // The map may be outdated, and there is no space for the new one.
            Err(error) => {
                let body = &mut Replay::Kept(Bytes::new());
                return Box::pin(pass_through::after(&error, shared, file, request, body)).await?.ok_or(error);
            }
            Ok(response) => return Ok(response),
        }
        restarts += 1;
        let request = Request::from_parts(request.clone(), provider::empty());
        response = send(shared, file, Router::new(shared.clone(), file.clone(), request).await?).await?;
    }
    Ok(response)
}

async fn with_body(
    shared: &Arc<Shared>,
    map: BlockMap,
    request: &Parts,
    response: Response<Body>,
) -> Result<Response<Body>, RouteError> {
    let (mut head, _) = response.into_parts();
    let requested = head.headers.typed_get::<ContentRange>().and_then(|range| range.bytes_range());
    let range = requested.map_or(0..map.version().size, |(first, last)| first..last.saturating_add(1));
    head.headers.remove(BLOCK_MAP);
    head.headers.typed_insert(ContentLength(range.end - range.start));
    // The first block decides the outcome, because the headers are sent before the others are read.
    if let Some(served_by) = head.extensions.get_mut::<ServedBy>()
        && served_by.outcome != CacheOutcome::Stale
        && map.segments(range.clone()).take(1).any(|segment| shared.lookup.ready_holders(&segment.block).is_empty())
    {
        let is_stored = fits_in_cache(shared, &map) && has_space(shared);
        served_by.outcome = if is_stored { CacheOutcome::Miss } else { CacheOutcome::NotStored };
    }
    let body = match Digest::of_file(&head.headers, map.version().size) {
        Some(digest) => Box::pin(File { shared: shared.clone(), map, digest }.read(range, request)).await?,
        None => {
            let opened = Reader::start(shared.clone(), map, range, request, None).await?;
            if opened.is_confirmed {
                head.extensions.insert(Confirmed);
            }
            opened.body
        }
    };
    Ok(Response::from_parts(head, body))
}
