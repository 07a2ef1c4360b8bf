//! Builds responses, links to further pages, and the JSON forms of git's byte strings. Pure.

use bytes::Bytes;
use headers::ETag;
use http::{HeaderValue, Response, header, request::Parts};
use serde::Serialize;
use sha2::{Digest, Sha256};
use time::OffsetDateTime;

use super::query::{encode, pairs};
use crate::{
    key::Key,
    provider::{Body, full, repository::FilePath},
    providers::{
        git::protocol::object::number,
        parts::{Validators, head_of},
    },
    util::header::header_value,
};

pub(super) const TEXT: &str = "text/plain; charset=utf-8";
pub(super) const BINARY: &str = "application/octet-stream";
/// A page ends early once its paths, messages or lines reach this size.
pub(super) const PAGE_BYTES_MAX: usize = 2 << 20;

/// Builds a JSON response, with a `Link` header if there is a next page.
pub(super) fn json(document: &impl Serialize, next: Option<&str>) -> Response<Bytes> {
    json_response(json_line(document), next)
}

/// Like [`json`], with `items` inserted into the first array of `document`, which must be empty.
pub(super) fn json_page(document: &impl Serialize, items: &[u8], next: Option<&str>) -> Response<Bytes> {
    let outline = json_line(document);
    let (before, after) = outline.split_at(memchr::memchr(b']', &outline).expect("a page has an array"));
    json_response([before, items, after].concat().into(), next)
}

fn json_response(content: Bytes, next: Option<&str>) -> Response<Bytes> {
    let mut response = typed(Response::new(content), "application/json");
    let link = next.and_then(|url| header_value(&format!("<{url}>; rel=\"next\"")).ok());
    response.headers_mut().extend(link.map(|link| (header::LINK, link)));
    response
}

pub(super) fn json_line(document: &impl Serialize) -> Bytes {
    let mut bytes = to_json(document);
    bytes.push(b'\n');
    bytes.into()
}

pub(super) fn to_json(document: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(document).expect("documents have only string keys")
}

/// Sets the media type of a successful response.
pub(super) fn typed<B>(mut response: Response<B>, media_type: &'static str) -> Response<B> {
    if response.status().is_success() {
        response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(media_type));
    }
    response
}

/// Applies the conditions and the range of `request` to a response in memory.
pub(super) fn conditional(request: &Parts, complete: Response<Bytes>, etag: ETag) -> Response<Body> {
    let (head, content) = complete.into_parts();
    let (mut response, range) = head_of(request, Validators { size: content.len() as u64, etag, modified: None });
    if response.status().is_success() {
        response.headers_mut().extend(head.headers);
    }
    if let Some(range) = range {
        *response.body_mut() = full(content.slice(range.start as usize..range.end as usize));
    }
    response
}

/// Derives an entity tag from everything that determines a response.
pub(super) fn etag_of(input: &[u8]) -> ETag {
    format!("\"{}\"", hex::encode(&Sha256::digest(input)[..20]))
        .parse()
        .expect("hexadecimal digits in quotes are a tag")
}

/// Returns the URL of `route`, with the parameters of `request` and the encoded values of `changed`.
pub(super) fn link(key: &Key, request: &Parts, route: &str, changed: &[(&str, String)]) -> String {
    let kept = pairs(request.uri.query().unwrap_or_default())
        .filter(|(name, _)| changed.iter().all(|(other, _)| other != name));
    let all = kept.chain(changed.iter().map(|(name, value)| (*name, value.as_str())));
    let query: Vec<String> = all.map(|(name, value)| format!("{name}={value}")).collect();
    format!("/{}/-/{}?{}", encode(key.as_str().as_bytes()), route.trim_end_matches('/'), query.join("&"))
}

pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Returns the percent-encoded form of a name that JSON cannot represent.
pub(super) fn encoded_if_lossy(name: &[u8]) -> Option<String> {
    str::from_utf8(name).is_err().then(|| encode(name))
}

pub(super) fn file_path(path: &[u8]) -> FilePath {
    FilePath { path: text(path), path_encoded: encoded_if_lossy(path) }
}

/// Formats Unix seconds and a zone such as `-0330` as RFC 3339.
pub(super) fn date(seconds: &[u8], zone: &[u8]) -> Option<String> {
    let zone = number::<i64>(zone).filter(|zone| (-2359..=2359).contains(zone) && zone.abs() % 100 < 60).unwrap_or(0);
    let hours = zone / 100;
    let minutes = zone % 100;
    let sign = if zone < 0 { '-' } else { '+' };
    let local =
        OffsetDateTime::from_unix_timestamp(number::<i64>(seconds)?.checked_add(hours * 3_600 + minutes * 60)?).ok()?;
    // The feature `time/large-dates` accepts more digits.
    if local.year().abs() > 9_999 {
        return None;
    }
    let (hour, minute, second) = local.to_hms();
    Some(format!("{}T{hour:02}:{minute:02}:{second:02}{sign}{:02}:{:02}", local.date(), hours.abs(), minutes.abs()))
}
