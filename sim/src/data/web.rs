//! Values as a web server sends them.

use std::{collections::BTreeMap, io, ops::Range, time::Duration};

use bytes::Bytes;
use datad_gossip::{
    key::Key,
    provider::{Body, body, empty},
};
use futures::{StreamExt, stream};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use http_body::Frame;
use http_body_util::StreamBody;

use crate::script::OTHER_KEYS;

/// Largest piece of a value that a node sends at once.
const PIECE_BYTES: usize = 10_000;
/// How long a read takes to fail: the first pieces arrive before that.
const FAILING: Duration = Duration::from_millis(50);

/// The value as a web server sends it: with a strong `tag`, whole, in part or not at all, in pieces. `breaks`: the disk fails
/// after half of them. The last one comes after `pause`.
pub(super) fn respond(value: &Bytes, tag: &str, wanted: &HeaderMap, breaks: bool, pause: Duration) -> Response<Body> {
    if wanted.get(header::IF_NONE_MATCH).is_some_and(|known| known == tag) {
        let response = Response::builder().status(StatusCode::NOT_MODIFIED).header(header::ETAG, tag);
        return response.body(empty()).expect("a valid header field");
    }
    let same_version = wanted.get(header::IF_RANGE).is_none_or(|expected| expected == tag);
    let part = wanted.get(header::RANGE).and_then(|range| part(range, value.len())).filter(|_| same_version);
    let sent = value.slice(part.clone().unwrap_or(0..value.len()));
    let mut response = Response::builder().header(header::ETAG, tag).header(header::CONTENT_LENGTH, sent.len());
    if let Some(part) = part {
        let range = format!("bytes {}-{}/{}", part.start, part.end - 1, value.len());
        response = response.status(StatusCode::PARTIAL_CONTENT).header(header::CONTENT_RANGE, range);
    }
    // With a pause, there are two at least.
    let each = if pause.is_zero() { PIECE_BYTES } else { PIECE_BYTES.min(sent.len().div_ceil(2)) };
    let mut pieces: Vec<_> =
        (0..sent.len()).step_by(each).map(|at| Ok(Frame::data(sent.slice(at..sent.len().min(at + each))))).collect();
    if breaks {
        pieces.truncate(pieces.len() / 2);
        pieces.push(Err(io::Error::other("the disk cannot be read")));
    }
    let pause = if breaks { pause.max(FAILING) } else { pause };
    let last = pieces.len().saturating_sub(1);
    let pieces = stream::iter(pieces).enumerate().then(move |(number, piece)| async move {
        if number == last && !pause.is_zero() {
            tokio::time::sleep(pause).await;
        }
        piece
    });
    response.body(body(StreamBody::new(pieces.boxed()))).expect("these are valid header fields")
}

/// The bytes that a range names, of a value with this length.
fn part(range: &HeaderValue, length: usize) -> Option<Range<usize>> {
    let (first, last) = range.to_str().ok()?.strip_prefix("bytes=")?.split_once('-')?;
    let first: usize = first.parse().ok().filter(|first| *first < length)?;
    let end = last.parse().map_or(length, |last: usize| length.min(last + 1));
    (first < end).then_some(first..end)
}

/// Returns the lifetime that the web server states for `key`, if the script has a mirror.
pub(crate) fn lifetime(ages_ms: &BTreeMap<String, u64>, key: &Key) -> Option<Duration> {
    Some(Duration::from_secs(ages_ms.get(key.as_str()).unwrap_or(ages_ms.get(OTHER_KEYS)?) / 1_000))
}
