//! The body of a response that comes straight from the origin.

use bytes::Bytes;
use futures::{TryStreamExt, stream};
use http::Response;
use http_body::Frame;
use http_body_util::StreamBody;

use super::{incoming::Head, resume::ByteStream};
use crate::provider::{Body, PassThrough, UpdateError, body};

/// Gives a response its range of `bytes`. The chunk that reaches `size` waits for the end of the stream, where a digest is
/// checked, so that wrong content never arrives complete.
pub(crate) fn passed_through(
    (mut response, range): Head,
    size: Option<u64>,
    bytes: ByteStream<'static>,
) -> Response<Body> {
    response.extensions_mut().insert(PassThrough);
    let Some(std::ops::Range { start, end }) = range else { return response };
    let chunks = stream::try_unfold((bytes, 0), move |(mut bytes, offset)| async move {
        let chunk: Option<Bytes> = if offset < end { bytes.try_next().await? } else { None };
        let Some(chunk) = chunk else { return Ok::<_, UpdateError>(None) };
        let next = offset + chunk.len() as u64;
        while size.is_some_and(|size| next >= size) && bytes.try_next().await?.is_some() {}
        let within = |position: u64| (position.clamp(offset, next) - offset) as usize;
        Ok(Some((Frame::data(chunk.slice(within(start)..within(end))), (bytes, next))))
    });
    response.map(|_| body(StreamBody::new(chunks)))
}
