//! Builds response headers from an object's metadata. Pure.

use std::{io, ops::Range};

use http::{HeaderName, HeaderValue, Response, StatusCode, header, request::Parts};

use super::manifest::Object;
use crate::{provider::Body, providers::parts};

/// Returns the response without its body, and the byte range to send, if any.
pub(super) fn head_of(request: &Parts, object: &Object) -> io::Result<(Response<Body>, Option<Range<u64>>)> {
    let (mut response, range) = parts::head_of(request, object.validators());
    let (status, headers) = (response.status(), response.headers_mut());
    if status.is_success() || status == StatusCode::NOT_MODIFIED {
        for (name, value) in &object.headers {
            let name = HeaderName::from_bytes(name.as_bytes()).map_err(io::Error::other)?;
            headers.insert(name, HeaderValue::from_str(value).map_err(io::Error::other)?);
        }
    }
    if status.is_success() {
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_str(&object.content_type).map_err(io::Error::other)?);
    }
    Ok((response, range))
}
