//! Streamed bodies, as providers receive and return them.

use bytes::Bytes;
use http_body_util::{BodyExt, combinators::UnsyncBoxBody};

/// Any error, boxed.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A streamed body. Make one with [`body`], [`empty`] or [`full`].
pub type Body = UnsyncBoxBody<Bytes, BodyError>;

/// The error of a body. It wraps [`BoxError`] because, with the bare type, the compiler cannot prove that a future
/// holding a body is `Send`.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct BodyError(pub BoxError);

impl BodyError {
    /// Wraps an error or a message.
    pub fn new(reason: impl Into<BoxError>) -> Self {
        Self(reason.into())
    }
}

/// Boxes any body of bytes.
pub fn body<B>(inner: B) -> Body
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    inner.map_err(BodyError::new).boxed_unsync()
}

/// The empty body.
#[must_use]
pub fn empty() -> Body {
    body(http_body_util::Empty::new())
}

/// Creates a body from bytes in memory.
pub fn full(bytes: impl Into<Bytes>) -> Body {
    body(http_body_util::Full::new(bytes.into()))
}
