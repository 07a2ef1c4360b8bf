//! Reads the start of a body into memory, so that it can be inspected, replayed or shared.

use std::{
    collections::VecDeque,
    pin::Pin,
    task::{Context, Poll},
};

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use http_body_util::BodyExt;

use crate::provider::{self, Body, BodyError};

/// Reads `body` until it ends or more than `bytes_max` bytes are buffered.
///
/// # Errors
/// The body failed before that.
pub(crate) async fn buffer_prefix(body: Body, bytes_max: usize) -> Result<BufferedBody, BodyError> {
    let mut buffered = BufferedBody::new(body);
    buffered.fill(bytes_max).await?;
    Ok(buffered)
}

/// A body whose start is in memory.
pub(crate) struct BufferedBody {
    start: VecDeque<Bytes>,
    /// `None` once the source has ended.
    rest: Option<Body>,
}

impl BufferedBody {
    pub(crate) fn new(body: Body) -> Self {
        Self { start: VecDeque::new(), rest: Some(body) }
    }

    /// Reads until the body ends or more than `bytes_max` bytes are buffered. Cancel safe, so a timeout loses no data.
    ///
    /// # Errors
    /// The body failed. Do not use it any further.
    pub(crate) async fn fill(&mut self, bytes_max: usize) -> Result<(), BodyError> {
        let mut bytes = self.buffered_bytes();
        while bytes <= bytes_max
            && let Some(rest) = &mut self.rest
        {
            match rest.frame().await.transpose()?.map(Frame::into_data) {
                // Empty frames do not count towards the limit, so they must not be stored.
                Some(Ok(data)) if !data.is_empty() => {
                    bytes += data.len();
                    self.start.push_back(data);
                }
                Some(_) => {}
                None => self.rest = None,
            }
        }
        Ok(())
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.start.iter().map(Bytes::len).sum()
    }

    /// Returns the whole body if it has ended.
    ///
    /// # Errors
    /// It continues. The error is the body, from its first byte.
    pub(crate) fn into_bytes(mut self) -> Result<Bytes, Body> {
        match self.start.make_contiguous() {
            _ if self.rest.is_some() => Err(provider::body(self)),
            [only] => Ok(std::mem::take(only)),
            chunks => Ok(chunks.concat().into()),
        }
    }

    /// Returns the body, from its first byte.
    pub(crate) fn into_body(self) -> Body {
        provider::body(self)
    }
}

impl http_body::Body for BufferedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        if let Some(data) = self.start.pop_front() {
            return Poll::Ready(Some(Ok(Frame::data(data))));
        }
        match &mut self.rest {
            Some(rest) => Pin::new(rest).poll_frame(context),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.start.is_empty() && self.rest.as_ref().is_none_or(http_body::Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.rest.as_ref().map_or(SizeHint::with_exact(0), http_body::Body::size_hint);
        SizeHint::with_exact(self.buffered_bytes() as u64) + rest
    }
}
