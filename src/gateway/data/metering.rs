//! Counts data requests and their bytes for the usage figures.

use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::body::Body;
use bytes::Bytes;
use http::{Response, StatusCode};
use http_body::{Frame, SizeHint};

use crate::{
    gateway::problem::Problem,
    provider::{self, BodyError, CacheOutcome, ServedBy},
    runtime::usage::{Meter, Outcome},
};

/// Counts a result, and converts its body for the server. That boxes it anyway, so metering adds no allocation.
pub(super) fn metered(
    meter: &Arc<Meter>,
    latency: Duration,
    result: Result<Response<provider::Body>, Problem>,
) -> Result<Response<Body>, Problem> {
    let count_failure = |status: StatusCode, cause: &str| {
        if status.is_server_error() {
            meter.note_failure(cause);
        }
        meter.count_request(Outcome::of(status, None), latency);
    };
    let response = result.inspect_err(|problem| count_failure(problem.status(), problem.detail()))?;
    if response.status() >= StatusCode::BAD_REQUEST {
        count_failure(response.status(), response.status().canonical_reason().unwrap_or("a server error"));
        return Ok(response.map(Body::new));
    }
    let served_by = response.extensions().get::<ServedBy>();
    let is_bypass = matches!(served_by.map(|it| it.outcome), Some(CacheOutcome::NotStored | CacheOutcome::Bypass));
    meter.count_request(Outcome::of(response.status(), served_by), latency);
    Ok(response.map(|inner| Body::new(MeteredBody { inner, meter: meter.clone(), is_bypass })))
}

/// Counts bytes as they are sent, so that streamed and aborted responses count correctly.
struct MeteredBody {
    inner: provider::Body,
    meter: Arc<Meter>,
    /// Whether it streams from the origin without being cached.
    is_bypass: bool,
}

impl http_body::Body for MeteredBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let frame = ready!(Pin::new(&mut self.inner).poll_frame(context));
        if let Some(Ok(frame)) = &frame {
            let bytes = frame.data_ref().map_or(0, Bytes::len) as u64;
            self.meter.count_served(bytes);
            if self.is_bypass {
                self.meter.count_fetched(bytes);
            }
        }
        if let Some(Err(error)) = &frame {
            self.meter.note_failure(&format!("the response broke off: {error}"));
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}
