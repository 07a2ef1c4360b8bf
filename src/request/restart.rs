//! Continues a response from a running update after that update has failed.
//!
//! What the client has received was not verified, and may be the reason for the failure. A range request for the rest could
//! therefore complete corrupt content. So the request is repeated, and continues only if it begins with the same bytes.

use std::{hash::Hasher, sync::Arc};

use bytes::Bytes;
use futures::stream;
use http::{Request, Response, header, response};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use siphasher::sip::SipHasher13;

use super::route::Router;
use crate::{
    key::Key,
    provider::{self, Body, BodyError},
    runtime::Shared,
};

struct Download {
    body: Body,
    /// The length and a keyed hash of what the client has received.
    sent: (usize, SipHasher13),
    /// Taken by the one restart. The new response resumes by itself.
    retry: Option<(Arc<Shared>, Key, Request<Bytes>, response::Parts)>,
}

pub(super) fn restartable(
    shared: &Arc<Shared>,
    key: &Key,
    request: &Request<Bytes>,
    response: Response<Body>,
) -> Response<Body> {
    let ((head, body), seed) = (response.into_parts(), shared.context.world.seed());
    let retry = Some((shared.clone(), key.clone(), request.clone(), head.clone()));
    let download = Download { body, sent: (0, SipHasher13::new_with_keys(seed, !seed)), retry };
    let frames = stream::try_unfold(download, |mut download| async move {
        let frame = match download.body.frame().await {
            None => return Ok::<_, BodyError>(None),
            Some(Ok(frame)) => frame,
            Some(Err(error)) => Frame::data(Box::pin(download.restart()).await.ok_or(error)?),
        };
        if let Some(chunk) = frame.data_ref() {
            download.sent.0 += chunk.len();
            download.sent.1.write(chunk);
        }
        Ok(Some((frame, download)))
    });
    Response::from_parts(head, provider::body(StreamBody::new(frames)))
}

impl Download {
    /// Repeats the request, skips what was sent, and returns the rest of the chunk in which that ends.
    async fn restart(&mut self) -> Option<Bytes> {
        let (shared, key, request, first) = self.retry.take()?;
        let again = Router::new(shared, key, request.map(provider::full)).await.ok()?.run().await.ok()?;
        let is_same = |name| first.headers.get(&name).is_none_or(|value| again.headers().get(name) == Some(value));
        let identity = [header::ETAG, header::CONTENT_LENGTH, header::CONTENT_RANGE];
        (again.status() == first.status && identity.into_iter().all(is_same)).then_some(())?;
        self.body = again.into_body();
        let (mut left, mut hash, mut chunk) =
            (self.sent.0, SipHasher13::new_with_key(&self.sent.1.key()), Bytes::new());
        while left > 0 {
            chunk = self.body.frame().await?.ok()?.into_data().ok()?;
            let known = chunk.split_to(left.min(chunk.len()));
            hash.write(&known);
            left -= known.len();
        }
        (hash.finish() == self.sent.1.finish()).then_some(chunk)
    }
}
