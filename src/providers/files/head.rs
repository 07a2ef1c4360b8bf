//! Builds response headers from an object's metadata. Pure.

use std::io;

use http::{HeaderName, HeaderValue, StatusCode, header, request::Parts};

use super::manifest::Object;
use crate::{
    provider::header_names::{REVISED, SHA256},
    providers::parts::{self, CONDITIONS, Head},
    util::header::header_value,
};

/// Returns the response without its body, and the byte range to send, if any.
pub(super) fn head_of(request: &Parts, object: &Object) -> io::Result<Head> {
    let (mut response, range) = parts::head_of(request, object.validators());
    let status = response.status();
    let headers = response.headers_mut();
    if status.is_success() || status == StatusCode::NOT_MODIFIED {
        for (name, value) in object.headers.iter().filter(|(name, _)| *name != REVISED.as_str()) {
            let name = HeaderName::from_bytes(name.as_bytes()).map_err(io::Error::other)?;
            headers.insert(name, header_value(value).map_err(io::Error::other)?);
        }
    }
    if request.headers.contains_key(SHA256) {
        headers.insert(SHA256, HeaderValue::from_str(&object.sha256).map_err(io::Error::other)?);
    }
    if status.is_success() {
        headers.insert(header::CONTENT_TYPE, header_value(&object.content_type).map_err(io::Error::other)?);
    }
    Ok((response, range))
}

/// Returns the head for an object that is still arriving, and whose hash is therefore unknown. Without its `size` and a strong
/// `ETag`, conditions and ranges cannot be evaluated, and the result for such a request is `None`.
pub(super) fn announced_head(request: &Parts, object: &Object, size: Option<u64>) -> io::Result<Option<Head>> {
    if !(size.is_some() && object.has_strong_tag()) && CONDITIONS.iter().any(|name| request.headers.contains_key(name))
    {
        return Ok(None);
    }
    let (mut response, mut range) = head_of(request, object)?;
    if !object.has_strong_tag() {
        response.headers_mut().remove(header::ETAG);
    }
    if size.is_none() {
        response.headers_mut().remove(header::CONTENT_LENGTH);
        range = range.map(|_| 0..u64::MAX);
    }
    Ok(Some((response, range)))
}
