//! Streams a range of a split file, one segment after the other.
//!
//! All block keys come from one map, so versions cannot mix. A body that cannot continue fails; it never ends early.

use std::{ops::Range, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::stream;
use http::{HeaderMap, request::Parts};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use ring::digest::{SHA256, digest};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::{Instrument, info, warn};

use super::{
    admission::{fits_in_cache, has_space},
    checksums::Checksums,
    completeness::is_cold,
    segment::{self, Opened, Preference},
};
use crate::{
    provider::{self, AtLeast, BlockMap, Body, BodyError, CLIENT, Segment, header_names::SEC_PURPOSE},
    request::{
        fetch_missing::renew,
        fetch_on_miss::{Wanted, ensure},
    },
    route_error::RouteError,
    runtime::Shared,
};

/// The blocks that are fetched in parallel for one download, including the one that it reads.
const PREFETCH_BLOCKS: u64 = 8;
/// Of small blocks, as many as have this size.
const SPARSE_PREFETCH_BYTES: u64 = 32 << 20;
/// A range that follows this many cached small blocks is part of a sequential read.
const SEQUENTIAL_BLOCKS: u64 = 4;
/// The next segment is requested when this much of the current one is left, which hides a round trip.
const READ_AHEAD_BYTES: u64 = 4 << 20;
/// A cold range up to this size does not wait for an updater.
const SMALL_RANGE_BYTES: u64 = 256 << 10;
/// The number of retries without progress, and the initial backoff, which doubles each time.
const RETRIES_MAX: u32 = 4;
const BACKOFF: Duration = Duration::from_millis(250);

/// The state of one response body.
pub(super) struct Reader {
    shared: Arc<Shared>,
    map: BlockMap,
    /// The headers by which the scheduler knows the client.
    client: HeaderMap,
    checksums: Option<Checksums>,
    fits_in_cache: bool,
    /// The bytes of the file that are still to be sent.
    rest: Range<u64>,
    /// The bytes after those that a sequential reader will probably ask for.
    expected_bytes: u64,
    /// The current segment, and the offset in the file at which it ends.
    body: Body,
    body_end: u64,
    /// The request for the segment at `body_end`.
    next: Option<AbortOnDropHandle<Result<Opened, RouteError>>>,
}

impl Reader {
    /// Returns the body for `range` once its first segment is available.
    ///
    /// # Errors
    /// [`RouteError::NotFound`] if the origin no longer has this version. The file has then been refreshed.
    pub(super) async fn start(
        shared: Arc<Shared>,
        map: BlockMap,
        range: Range<u64>,
        request: &Parts,
        checksums: Option<Checksums>,
    ) -> Result<Opened, RouteError> {
        let header = |name| request.headers.get(&name).map(|value| (name, value.clone()));
        let client = [CLIENT, SEC_PURPOSE].into_iter().filter_map(header).collect();
        let fits_in_cache = fits_in_cache(&shared, &map);
        let body = provider::empty();
        let body_end = range.start;
        let is_small = range.end - range.start <= SMALL_RANGE_BYTES;
        let expected_bytes = sequential_bytes(&shared, &map, range.start);
        let mut reader = Self {
            expected_bytes,
            shared,
            map,
            client,
            checksums,
            fits_in_cache,
            rest: range,
            body,
            body_end,
            next: None,
        };
        // Only the first range of a block skips its leader, which limits how much the origin sends twice.
        let skips_leader = reader.segment_at(body_end).is_some_and(|first| {
            (is_small || first.range.start > SMALL_RANGE_BYTES)
                && reader.checksums.is_none()
                && !reader.shared.routing.blocks.is_prefetching(&first.block)
        });
        let is_confirmed = reader.open(if skips_leader { Preference::Origin } else { reader.preference() }).await?;
        let frames = stream::try_unfold(reader, |mut reader| async move {
            let chunk = reader.next_chunk().await.inspect_err(|error| {
                warn!(key = %reader.map.version().file, offset = reader.rest.start, %error, "aborting a download");
            })?;
            Ok::<_, BodyError>(chunk.map(|chunk| (Frame::data(chunk), reader)))
        });
        Ok(Opened { body: provider::body(StreamBody::new(frames)), is_confirmed })
    }

    async fn next_chunk(&mut self) -> Result<Option<Bytes>, BodyError> {
        let mut retries = 0;
        while !self.rest.is_empty() {
            let error = if self.rest.start < self.body_end {
                match self.read().await {
                    Ok(chunk) => return Ok(Some(chunk)),
                    Err(error) => error,
                }
            } else {
                match Box::pin(self.open(self.preference())).await {
                    Ok(_) => continue,
                    Err(RouteError::NotFound { .. }) => {
                        return Err(BodyError::new("the origin changed or deleted the file during the download"));
                    }
                    Err(error) => BodyError::new(error),
                }
            };
            if retries == RETRIES_MAX {
                return Err(error);
            }
            info!(key = %self.map.version().file, offset = self.rest.start, %error, "cannot read a block; retrying");
            self.body = provider::empty();
            self.body_end = self.rest.start;
            self.next = None;
            tokio::time::sleep(BACKOFF * 2u32.pow(retries)).await;
            retries += 1;
        }
        Ok(None)
    }

    /// Reads from the current segment, and requests the next one near its end.
    async fn read(&mut self) -> Result<Bytes, BodyError> {
        let left = self.body_end - self.rest.start;
        if left <= READ_AHEAD_BYTES
            && self.next.is_none()
            && let Some(next) = self.segment_at(self.body_end)
        {
            let opening = segment::open(
                self.shared.clone(),
                next,
                self.preference(),
                self.client.clone(),
                self.checksums.clone(),
            );
            self.next = Some(AbortOnDropHandle::new(tokio::spawn(opening.in_current_span())));
        }
        let frame = self.body.frame().await.ok_or_else(|| BodyError::new("a block is shorter than expected"))??;
        let chunk = frame.into_data().unwrap_or_default();
        if chunk.len() as u64 > left {
            return Err(BodyError::new("a block is longer than expected"));
        }
        self.rest.start += chunk.len() as u64;
        Ok(chunk)
    }

    /// Opens the segment at the current position, and moves the prefetch window there. Returns [`Opened::is_confirmed`].
    async fn open(&mut self, preference: Preference) -> Result<bool, RouteError> {
        let outside = || RouteError::Request("its range is outside of the file".into());
        let segment = self.segment_at(self.rest.start).ok_or_else(outside)?;
        if self.preference() == Preference::Cluster {
            let window = self.map.segments(self.prefetch_window());
            for ahead in window {
                segment::prefetch(&self.shared, ahead.block);
            }
        }
        let end = self.rest.start + segment.bytes();
        let opened = if let Some(next) = self.next.take()
            && let Ok(opened) = next.await
        {
            opened
        } else {
            segment::open(self.shared.clone(), segment, preference, self.client.clone(), self.checksums.clone()).await
        };
        if matches!(opened, Err(RouteError::NotFound { .. })) {
            refresh(&self.shared, &self.map).await?;
        }
        let opened = opened.map_err(|error| for_file(error, &self.map))?;
        self.body = opened.body;
        self.body_end = end;
        Ok(opened.is_confirmed)
    }

    fn prefetch_window(&self) -> Range<u64> {
        let block_bytes = self.map.block_bytes();
        let least = if self.map.is_sparse() { SPARSE_PREFETCH_BYTES } else { 0 };
        let start = self.rest.start - self.rest.start % block_bytes;
        let end = start.saturating_add(block_bytes.saturating_mul(PREFETCH_BLOCKS).max(least));
        start..end.min(self.rest.end.saturating_add(self.expected_bytes))
    }

    fn segment_at(&self, offset: u64) -> Option<Segment> {
        self.map.segments(offset..self.rest.end).next()
    }

    fn preference(&self) -> Preference {
        if self.fits_in_cache && has_space(&self.shared) { Preference::Cluster } else { Preference::Origin }
    }
}

/// Returns how much has been read in small blocks directly before `offset`, so that the read-ahead grows with a sequential read.
fn sequential_bytes(shared: &Shared, map: &BlockMap, offset: u64) -> u64 {
    if !map.is_sparse() {
        return 0;
    }
    let block_bytes = map.block_bytes();
    let before = (1..=SPARSE_PREFETCH_BYTES / block_bytes).map_while(|blocks| offset.checked_sub(blocks * block_bytes));
    let segments = before.flat_map(|start| map.segments(start..start + 1));
    let cached = segments.take_while(|segment| !is_cold(shared, &segment.block)).count() as u64;
    if cached < SEQUENTIAL_BLOCKS { 0 } else { cached * block_bytes }
}

/// Makes the error of a block name its file, which is the key that the client knows.
fn for_file(mut error: RouteError, map: &BlockMap) -> RouteError {
    use RouteError::{Failed, Forbidden, NotFound, Pending};
    if let Failed { key, .. } | Forbidden { key, .. } | NotFound { key } | Pending { key, .. } = &mut error {
        key.clone_from(&map.version().file);
    }
    error
}

/// Refreshes the file of an outdated map. As a search for a missing part that is named after the map, the refresh is shared
/// by all downloads and rate-limited.
async fn refresh(shared: &Arc<Shared>, outdated: &BlockMap) -> Result<(), RouteError> {
    let file = &outdated.version().file;
    let part = AtLeast::Part(hex::encode(digest(&SHA256, outdated.to_string().as_bytes())));
    // The map may have come from a fetch that has not been claimed yet.
    let deadline = Instant::now() + shared.context.config.request_timeout;
    let _ = Box::pin(ensure(shared, &Wanted { deadline, ..Wanted::for_request(file, 0) })).await;
    let holders = shared.lookup.holders_by_preference(file);
    Box::pin(renew(shared, file, &part, holders, shared.context.config.request_timeout)).await?;
    shared.lookup.index.count_change(file);
    Ok(())
}
