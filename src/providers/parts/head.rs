//! Builds response headers from a blob's validators. Pure.

use std::ops::Range;

use headers::{AcceptRanges, ContentLength, ContentRange, HeaderMapExt, LastModified};
use http::{HeaderName, HeaderValue, Method, Response, StatusCode, header, request::Parts};

use super::conditional::{Outcome, Validators, decide};
use crate::provider::{Body, empty, full};

/// Enough for the headers that all layers add, so that the map never grows.
const RESPONSE_HEADERS: usize = 16;

/// The request headers that select a part or a version.
pub(crate) static CONDITIONS: [HeaderName; 6] = [
    header::IF_MATCH,
    header::IF_MODIFIED_SINCE,
    header::IF_NONE_MATCH,
    header::IF_RANGE,
    header::IF_UNMODIFIED_SINCE,
    header::RANGE,
];

/// Returns the response without its body, and the byte range to send, if any.
pub(crate) fn head_of(request: &Parts, known: Validators) -> (Response<Body>, Option<Range<u64>>) {
    let (status, range) = match decide(&request.method, &request.headers, &known) {
        Outcome::Whole => (StatusCode::OK, 0..known.size),
        Outcome::Part(range) => (StatusCode::PARTIAL_CONTENT, range),
        Outcome::NotModified => (StatusCode::NOT_MODIFIED, 0..0),
        Outcome::PreconditionFailed => return (plain(StatusCode::PRECONDITION_FAILED, ""), None),
        Outcome::RangeNotSatisfiable => {
            let mut response = plain(StatusCode::RANGE_NOT_SATISFIABLE, "");
            response.headers_mut().typed_insert(ContentRange::unsatisfied_bytes(known.size));
            return (response, None);
        }
    };
    let mut response = Response::new(empty());
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.reserve(RESPONSE_HEADERS);
    headers.typed_insert(known.etag);
    headers.typed_insert(AcceptRanges::bytes());
    if let Some(modified) = known.modified {
        headers.typed_insert(LastModified::from(modified));
    }
    if status == StatusCode::NOT_MODIFIED {
        return (response, None);
    }
    headers.typed_insert(ContentLength(range.end - range.start));
    if status == StatusCode::PARTIAL_CONTENT {
        let part = ContentRange::bytes(range.clone(), known.size);
        headers.typed_insert(part.expect("a part is within its content"));
    }
    (response, (request.method == Method::GET).then_some(range))
}

/// Builds a plain text response.
pub(crate) fn plain(status: StatusCode, text: impl Into<bytes::Bytes>) -> Response<Body> {
    let mut response = Response::new(full(text));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}
