//! Compresses metadata for clients, once for each version, and decodes what an origin has compressed unasked.

use std::io::{self, Write};

use bytes::Bytes;
use flate2::write::MultiGzDecoder;
use futures::{StreamExt, TryStreamExt, stream};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use http_body_util::BodyExt;
use quick_cache::Weighter;
use tokio::sync::Semaphore;

use super::accept;
use crate::{
    fs::blocking,
    key::Key,
    provider::{Body, UpdateError, full},
    providers::parts::ByteStream,
    util::{
        deflate::{GzipEncoder, System},
        memory::SharedCache,
    },
};

/// Holds the largest conda index.
const CACHE_BYTES: u64 = 64 << 20;
const ENTRY_BYTES: usize = 256;
/// Ends the `ETag` of a compressed response.
const TAG_END: &str = "-gzip\"";
/// Input per step of decoding, which may yield a thousand times as much.
const DECODE_BYTES: usize = 4 << 10;

/// A key, its `ETag`, and the mirror's URL if the content has it.
type Version = (Key, HeaderValue, Option<RenderedFor>);

/// A response extension: the mirror's URL in the links of a document.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct RenderedFor(pub(super) String);

pub(super) struct Compressor {
    cache: SharedCache<Version, Bytes, ByBytes>,
    /// Each compression in progress buffers its output.
    permits: Semaphore,
}

#[derive(Clone)]
struct ByBytes;

impl Weighter<Version, Bytes> for ByBytes {
    fn weight(&self, (key, tag, url): &Version, content: &Bytes) -> u64 {
        (ENTRY_BYTES + key.as_str().len() + tag.len() + url.as_ref().map_or(0, |url| url.0.len()) + content.len())
            as u64
    }
}

impl Default for Compressor {
    fn default() -> Self {
        Self { cache: SharedCache::new(CACHE_BYTES, 1, ByBytes), permits: Semaphore::new(8) }
    }
}

impl Compressor {
    /// Compresses a complete response. A 304 gets the tag of the compressed form if the client `has_compressed` content.
    pub(super) async fn apply(
        &self,
        key: &Key,
        has_compressed: bool,
        response: Response<Body>,
    ) -> io::Result<Response<Body>> {
        let (mut head, mut body) = response.into_parts();
        let applies = head.status == StatusCode::OK || head.status == StatusCode::NOT_MODIFIED && has_compressed;
        let tag =
            head.headers.get(header::ETAG).filter(|_| applies && !head.headers.contains_key(header::CONTENT_ENCODING));
        let Some(tag) = tag.cloned() else { return Ok(Response::from_parts(head, body)) };
        let suffixed = [tag.as_bytes().strip_suffix(b"\"").unwrap_or_default(), TAG_END.as_bytes()].concat();
        head.headers.insert(header::ETAG, suffixed.try_into().map_err(io::Error::other)?);
        if head.status == StatusCode::OK {
            let version = (key.clone(), tag, head.extensions.remove());
            let content = self.cache.get_or_insert_async(&version, self.compress(body)).await?;
            head.headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
            head.headers.insert(header::CONTENT_LENGTH, content.len().into());
            head.headers.remove(header::ACCEPT_RANGES);
            body = full(content);
        }
        Ok(Response::from_parts(head, body))
    }

    async fn compress(&self, body: Body) -> io::Result<Bytes> {
        let _permit = self.permits.acquire().await;
        let mut chunks = body.into_data_stream();
        let mut encoder = GzipEncoder::new(Vec::new(), System::Unknown)?;
        while let Some(chunk) = chunks.try_next().await.map_err(io::Error::other)? {
            encoder = blocking(move || encoder.write_all(&chunk).map(|()| encoder)).await?;
        }
        Ok(encoder.finish()?.into_boxed_slice().into())
    }
}

/// Returns whether the client accepts gzip. Ranges refer to the plain content.
pub(super) fn is_accepted(request: &HeaderMap) -> bool {
    let mut values = request.get_all(header::ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
    !request.contains_key(header::RANGE) && values.any(|value| accept::allows(value, &["gzip", "x-gzip", "*"]))
}

/// Makes the conditions of a request refer to the stored content. Returns whether any named the compressed form.
pub(super) fn restore_tags(request: &mut HeaderMap) -> bool {
    let mut has_compressed = false;
    for (_, value) in request.iter_mut().filter(|(name, _)| [header::IF_MATCH, header::IF_NONE_MATCH].contains(name)) {
        if let Some(Ok(plain)) =
            value.to_str().ok().filter(|tags| tags.contains(TAG_END)).map(|tags| tags.replace(TAG_END, "\"").parse())
        {
            *value = plain;
            has_compressed = true;
        }
    }
    has_compressed
}

/// Decodes a download.
pub(super) fn decode(download: ByteStream<'static>) -> ByteStream<'static> {
    let start = Some((download, Bytes::new(), MultiGzDecoder::new(Vec::new())));
    let steps = stream::try_unfold(start, |state| async move {
        let Some((mut download, mut rest, mut decoder)) = state else { return Ok(None) };
        let invalid = |error| UpdateError::Unavailable(format!("cannot decompress the origin's response: {error}"));
        if rest.is_empty() {
            let Some(chunk) = download.try_next().await? else {
                return Ok(Some((decoder.finish().map_err(invalid)?.into(), None)));
            };
            rest = chunk;
        }
        decoder.write_all(&rest.split_to(rest.len().min(DECODE_BYTES))).map_err(invalid)?;
        Ok(Some((Bytes::from(std::mem::take(decoder.get_mut())), Some((download, rest, decoder)))))
    });
    steps.boxed()
}
