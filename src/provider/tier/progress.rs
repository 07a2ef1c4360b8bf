//! How a lower tier learns whether its upstream still waits for a working origin. Pure.
//!
//! An upstream may be silent for much longer than its origin: it downloads a whole index before it responds, and one request may
//! need several of its own. So the lower tier asks, with a HEAD request for the same URL.

use http::{HeaderMap, HeaderValue, Response, StatusCode, header};

use super::mark::is_marked;
use crate::provider::header_names::PROGRESS;

const WORKING: HeaderValue = HeaderValue::from_static("working");
const FAILED: HeaderValue = HeaderValue::from_static("failed");

/// The state of a request that an upstream tier has not answered yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Progress {
    Working,
    /// The origin is silent too, and the upstream has no copy to fall back on.
    Failed,
}

impl Progress {
    /// Turns the headers of a request into those of the query.
    pub(crate) fn ask(request: &mut HeaderMap) {
        for name in [header::CONTENT_LENGTH, header::CONTENT_TYPE, header::CONTENT_ENCODING] {
            request.remove(name);
        }
        request.insert(PROGRESS, HeaderValue::from_static("1"));
    }

    pub(crate) fn to_response<B: Default>(self) -> Response<B> {
        let mut response = Response::default();
        *response.status_mut() = StatusCode::NO_CONTENT;
        response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
        response.headers_mut().insert(PROGRESS, if self == Self::Working { WORKING } else { FAILED });
        response
    }

    /// Reads what [`Self::to_response`] has written.
    pub(crate) fn of(response: &HeaderMap) -> Option<Self> {
        let state = response.get(PROGRESS).filter(|_| is_marked(response))?;
        Some(if state == WORKING { Self::Working } else { Self::Failed })
    }
}
