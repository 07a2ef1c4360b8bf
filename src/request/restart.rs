//! Continues a response from a running update after that update has failed.
//!
//! What the client has received was not verified, and may be the reason for the failure. A range request for the rest could
//! therefore complete corrupt content. So the request is repeated, and continues only if it begins with the same bytes.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use http::{Request, Response, header};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};

use super::route::Router;
use crate::{
    key::Key,
    provider::{self, Body, Spooled},
    runtime::Shared,
    util::body::restarting,
};

pub(super) fn restartable(
    shared: &Arc<Shared>,
    key: &Key,
    request: &Request<Bytes>,
    response: Response<Body>,
) -> Response<Body> {
    let (head, body) = response.into_parts();
    let seed = shared.context.world.seed();
    let shared = shared.clone();
    let key = key.clone();
    let request = request.clone();
    let first = head.clone();
    let again = async move {
        let again = Router::new(shared, key, Spooled::restore(request)).await.ok()?.run().await.ok()?;
        let is_same = |name| first.headers.get(&name).is_none_or(|value| again.headers().get(name) == Some(value));
        let identity = [header::ETAG, header::CONTENT_LENGTH, header::CONTENT_RANGE];
        (again.status() == first.status && identity.into_iter().all(is_same)).then_some(())?;
        Some(again.into_body().into_data_stream().boxed())
    };
    let chunks = restarting(body.into_data_stream().boxed(), Box::pin(again), seed);
    Response::from_parts(head, provider::body(StreamBody::new(chunks.map_ok(Frame::data))))
}
