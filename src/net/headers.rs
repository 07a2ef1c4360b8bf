//! The wire form of HTTP headers.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue};

/// Names and values.
pub(super) type HeaderList = Vec<(String, Vec<u8>)>;

pub(super) fn list(headers: &HeaderMap) -> HeaderList {
    headers.iter().map(|(name, value)| (name.as_str().to_owned(), value.as_bytes().to_vec())).collect()
}

pub(super) fn map(list: HeaderList) -> Result<HeaderMap, String> {
    list.into_iter()
        .map(|(name, value)| {
            let name: HeaderName = name.parse().map_err(|error: http::header::InvalidHeaderName| error.to_string())?;
            let value = HeaderValue::from_maybe_shared(Bytes::from(value)).map_err(|error| error.to_string())?;
            Ok((name, value))
        })
        .collect()
}
