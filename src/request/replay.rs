//! Keeps request bodies, so that requests can be retried and hedged.

use bytes::Bytes;
use http::request::Parts;
use http_body::Body as _;

use super::scoped_update;
use crate::{
    key::Key,
    net::wire::Rejection,
    provider::{self, Body, BodyError, BoxError, ServeError, Spooled},
    runtime::Shared,
    util::body::buffer_prefix,
};

/// The largest body that is kept in memory.
const REPLAY_BYTES_MAX: usize = 256 << 10;

/// A request body, for one attempt or several.
pub(super) enum Replay {
    /// The whole body.
    Kept(Bytes),
    /// A long git request.
    Spooled(Spooled),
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

    /// Has the provider spool a long body, if it does that for `request`.
    ///
    /// # Errors
    /// [`Rejection::Malformed`] if the body fails or is too long, and [`Rejection::Overloaded`] if there is no space for it.
    pub(super) async fn spooled(self, shared: &Shared, key: &Key, request: &mut Parts) -> Result<Self, Rejection> {
        if let Some(spooled) = request.extensions.get::<Spooled>() {
            return Ok(Self::Spooled(spooled.clone()));
        }
        let Self::Once(Some(body)) = self else { return Ok(self) };
        let Some(scoped) = scoped_update::provider(shared, key).filter(|scoped| scoped.spools(request)) else {
            return Ok(Self::Once(Some(body)));
        };
        let spooled = scoped.spool(request, body).await.map_err(|error| match error {
            ServeError::Failed(reason) => Rejection::Malformed(reason.to_string()),
            _ => Rejection::Overloaded,
        })?;
        request.extensions.insert(spooled.clone());
        Ok(Self::Spooled(spooled))
    }

    /// The body for one more attempt, if there can be one.
    pub(super) fn take(&mut self) -> Option<Body> {
        match self {
            Self::Kept(bytes) if bytes.is_empty() => Some(provider::empty()),
            Self::Kept(bytes) => Some(provider::full(bytes.clone())),
            Self::Spooled(spooled) => Some((spooled.whole)()),
            Self::Once(body) => body.take(),
        }
    }

    /// Whether [`Replay::take`] has a body to give.
    pub(super) fn is_there(&self) -> bool {
        !matches!(self, Self::Once(None))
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
        self.kept().is_some()
    }

    /// The whole body if it is short, or the outline of a spooled one. Send it only through [`Spooled::restore`].
    pub(super) fn kept(&self) -> Option<&Bytes> {
        match self {
            Self::Kept(bytes) => Some(bytes),
            Self::Spooled(spooled) => Some(&spooled.outline),
            Self::Once(_) => None,
        }
    }
}

/// Reads the body of a peer's request, and keeps it if `keep` is set and that is possible.
///
/// # Errors
/// See [`Replay::spooled`].
pub(super) async fn receive(
    shared: &Shared,
    key: &Key,
    request: &mut Parts,
    body: Body,
    keep: bool,
) -> Result<Replay, Rejection> {
    let body = Replay::new(body, keep).await.map_err(|error| Rejection::Malformed(error.to_string()))?;
    body.spooled(shared, key, request).await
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
