//! Counts data requests and their bytes for the usage figures.

use std::{sync::Arc, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use http::{Response, StatusCode};
use http_body_util::BodyExt;

use crate::{
    gateway::problem::Problem,
    provider::{self, CacheOutcome, ServedBy},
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
    let bytes_meter = meter.clone();
    let error_meter = meter.clone();
    Ok(response.map(|body| {
        // Bytes count as they are sent, so that streamed and aborted responses count correctly.
        let body = body.inspect_frame(move |frame| {
            let bytes = frame.data_ref().map_or(0, Bytes::len) as u64;
            bytes_meter.count_served(bytes);
            if is_bypass {
                bytes_meter.count_fetched(bytes);
            }
        });
        Body::new(body.inspect_err(move |error| error_meter.note_failure(&format!("the response broke off: {error}"))))
    }))
}
