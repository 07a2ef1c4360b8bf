//! Watches a local response body, to record its use and to detect damage.

use std::{
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use http::Response;
use http_body::{Frame, SizeHint};

use super::correct_claim::correct_claim;
use crate::{
    core::scrub::Why,
    key::Key,
    net::wire::Rejection,
    provider::{self, Body, BodyError, Damaged, Unchecked},
    runtime::Shared,
};

/// How often a long response is recorded as a use of its key.
const USE_INTERVAL: Duration = Duration::from_secs(1);

/// A body that keeps its key recently used while a client reads it. If it fails, the key is checked for damage.
struct ServedBody {
    body: Body,
    shared: Arc<Shared>,
    key: Key,
    noted: Option<Duration>,
    is_unchecked: bool,
}

/// Wraps the body of `response`. `is_use` is true for a client, and false for a peer that copies.
pub(super) fn observed(shared: &Arc<Shared>, key: &Key, response: Response<Body>, is_use: bool) -> Response<Body> {
    let is_unchecked = response.extensions().get::<Unchecked>().is_some();
    let noted = is_use.then(|| shared.context.uptime());
    let (shared, key) = (shared.clone(), key.clone());
    response.map(|body| provider::body(ServedBody { body, shared, key, noted, is_unchecked }))
}

impl http_body::Body for ServedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let this = &mut *self;
        let frame = ready!(Pin::new(&mut this.body).poll_frame(context));
        let now = this.shared.context.uptime();
        match &frame {
            Some(Err(error)) if error.0.is::<Damaged>() => {
                let (shared, key, why) = (this.shared.clone(), this.key.clone(), error.to_string());
                this.shared.context.spawn(async move {
                    correct_claim(&shared, &key, &Rejection::Failed(why)).await;
                });
            }
            Some(Err(_)) => this.shared.disk.integrity.suspect(now, &this.key, Why::Failed),
            Some(Ok(frame)) if this.noted.is_none() => {
                let bytes = frame.data_ref().map_or(0, Bytes::len) as u64;
                this.shared.traffic.copied.fetch_add(bytes, Ordering::Relaxed);
            }
            Some(Ok(_)) if this.noted.is_some_and(|noted| now >= noted + USE_INTERVAL) => {
                this.noted = Some(now);
                this.shared.traffic.last_access.renew(&this.key, now);
            }
            _ => {}
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for ServedBody {
    fn drop(&mut self) {
        if self.is_unchecked {
            self.shared.disk.integrity.suspect(self.shared.context.uptime(), &self.key, Why::Read);
        }
    }
}
