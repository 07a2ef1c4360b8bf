//! Buffers small request bodies, so that requests can be retried and hedged.

use bytes::Bytes;
use http_body::Body as _;

use crate::{
    provider::{self, Body, BodyError, BoxError},
    util::body::buffer_prefix,
};

/// The largest buffered body: ample for a git client's negotiation.
const REPLAY_BYTES_MAX: usize = 256 << 10;

/// A request body, for one attempt or several.
pub(super) enum Replay {
    /// The whole body.
    Kept(Bytes),
    /// A streamed body, for a single attempt.
    Once(Option<Body>),
}

impl Replay {
    /// Buffers `body` if `keep` is set and it is small.
    pub(super) async fn new(body: Body, keep: bool) -> Result<Self, BoxError> {
        if body.is_end_stream() {
            return Ok(Self::Kept(Bytes::new()));
        }
        if !keep || body.size_hint().lower() > REPLAY_BYTES_MAX as u64 {
            return Ok(Self::Once(Some(body)));
        }
        let buffered = buffer_prefix(body, REPLAY_BYTES_MAX).await?;
        Ok(buffered.into_bytes().map_or_else(|long| Self::Once(Some(long)), Self::Kept))
    }

    /// The body for one more attempt, if there can be one.
    pub(super) fn take(&mut self) -> Option<Body> {
        match self {
            Self::Kept(bytes) if bytes.is_empty() => Some(provider::empty()),
            Self::Kept(bytes) => Some(provider::full(bytes.clone())),
            Self::Once(body) => body.take(),
        }
    }

    /// Whether [`Replay::take`] has a body to give.
    pub(super) fn is_there(&self) -> bool {
        matches!(self, Self::Kept(_) | Self::Once(Some(_)))
    }

    /// Takes back a body that was not sent.
    pub(super) fn put_back(&mut self, body: Body) {
        if let Self::Once(gone @ None) = self {
            *gone = Some(body);
        }
    }

    /// Prevents any further attempt.
    pub(super) fn discard(&mut self) {
        *self = Self::Once(None);
    }

    pub(super) fn can_repeat(&self) -> bool {
        matches!(self, Self::Kept(_))
    }

    /// The whole body, if it is kept.
    pub(super) fn kept(&self) -> Option<&Bytes> {
        match self {
            Self::Kept(bytes) => Some(bytes),
            Self::Once(_) => None,
        }
    }
}

/// Reads a small request body to its end.
///
/// # Errors
/// The body fails or is too large.
pub(crate) async fn all_of(body: Body) -> Result<Bytes, BodyError> {
    let buffered = buffer_prefix(body, REPLAY_BYTES_MAX).await?;
    buffered.into_bytes().map_err(|_| BodyError::new(format!("its body has more than {REPLAY_BYTES_MAX} bytes")))
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use http_body::Frame;
    use http_body_util::BodyExt;

    use super::*;

    async fn text(body: Body) -> String {
        String::from_utf8(body.collect().await.unwrap().to_bytes().to_vec()).unwrap()
    }

    #[tokio::test]
    async fn a_short_request_body_can_be_sent_again_and_a_long_one_once() {
        let mut short = Replay::new(provider::full("abc"), true).await.unwrap();
        for _ in 0..2 {
            assert_eq!(text(short.take().unwrap()).await, "abc");
        }
        let chunks = (0..9).map(|_| Ok::<_, std::io::Error>(Frame::data(Bytes::from(vec![b'x'; 50_000]))));
        let long = provider::body(http_body_util::StreamBody::new(stream::iter(chunks.collect::<Vec<_>>())));
        let mut long = Replay::new(long, true).await.unwrap();
        assert!(!long.can_repeat());
        assert_eq!(text(long.take().unwrap()).await.len(), 450_000);
        assert!(long.take().is_none());
    }

    #[tokio::test]
    async fn frames_without_data_are_not_kept() {
        let chunks = [0; 1_000].into_iter().chain([REPLAY_BYTES_MAX + 1]);
        let frames = chunks.map(|bytes| Ok::<_, std::io::Error>(Frame::data(Bytes::from(vec![b'x'; bytes]))));
        let body = provider::body(http_body_util::StreamBody::new(stream::iter(frames)));
        let mut request = Replay::new(body, true).await.unwrap().take().unwrap();
        assert!(!request.frame().await.unwrap().unwrap().into_data().unwrap().is_empty());
    }
}
