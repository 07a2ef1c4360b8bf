//! The structure of a mirror's keys: `[NAME/]PATH[/%3FQUERY][/%23HEADER=VALUE]...`. Pure.
//!
//! Everything that is forwarded to the origin is part of the key. `escape` never writes `%3F` or `%23`, so no path can imitate
//! a query or a header.

use http::{HeaderName, HeaderValue};

use super::escape::{escape, is_canonical, unescape};
use crate::provider::{HEADER, QUERY};

/// A key without the mirror's name.
#[derive(Debug, Clone, Copy)]
pub(super) struct Resource<'a> {
    pub(super) path: &'a str,
    query: Option<&'a str>,
    headers: &'a str,
}

impl<'a> Resource<'a> {
    pub(super) fn parse(text: &'a str) -> Self {
        if !text.contains('%') {
            return Self { path: text, query: None, headers: "" };
        }
        let (rest, headers) = text.split_once(HEADER).unwrap_or((text, ""));
        let (path, query) = rest.split_once(QUERY).map_or((rest, None), |(path, query)| (path, Some(query)));
        Self { path, query, headers }
    }

    pub(super) fn is_canonical(&self) -> bool {
        is_canonical(self.path) && self.query.is_none_or(|query| !query.contains('/'))
    }

    pub(super) fn query(&self) -> Option<String> {
        String::from_utf8(unescape(self.query?)).ok()
    }

    pub(super) fn headers(&self) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
        self.headers.split(HEADER).filter_map(|header| {
            let (name, value) = header.split_once('=')?;
            Some((name.parse().ok()?, HeaderValue::from_bytes(&unescape(value)).ok()?))
        })
    }
}

/// Appends a query to a path.
pub(super) fn with_query(path: String, query: &str) -> String {
    if query.is_empty() { path } else { format!("{path}{QUERY}{}", escape(query)) }
}

/// Appends a forwarded header.
pub(super) fn with_header(text: &str, name: &HeaderName, value: impl AsRef<[u8]>) -> String {
    format!("{text}{HEADER}{name}={}", escape(value))
}
