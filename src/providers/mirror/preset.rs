//! What distinguishes one kind of mirror from another.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};

use super::{
    exchange::{Exchange, Reply},
    fetch::{Fetch, Fetched},
    format::Format,
    history::HashedIndex,
    holdings::Holdings,
    rules::Lifetime,
    site::Site,
};
use crate::{
    provider::{Body, UpdateError},
    providers::parts::plain,
    util::json::canonical,
};

/// The default lifetime of mutable metadata.
pub(super) const INDEX: Lifetime = Lifetime::AtMost(Duration::from_secs(60));

/// An ecosystem's protocol. All paths are relative to the mirror, and encoded as in keys.
///
/// Only [`lifetime`](Self::lifetime) is required. By default a path means the same at the origin, and is served unchanged.
#[async_trait]
pub(super) trait Preset: Send + Sync {
    /// Returns how long a copy is fresh. Rules override all but [`Lifetime::Forever`].
    fn lifetime(&self, path: &str) -> Lifetime;

    /// Maps a requested path to that of its key, or to `None` if it is not mirrored.
    fn resolve(&self, requested: &str) -> Option<String> {
        Some(requested.to_owned())
    }

    /// Returns the leading components of `path` that name its package. Rights, pins and forgets follow that key.
    fn package<'p>(&self, _path: &'p str) -> Option<&'p str> {
        None
    }

    /// Returns the leading components that `path` shares with all that would be removed together with it.
    fn family<'p>(&self, path: &'p str) -> &'p str {
        self.package(path).unwrap_or(path)
    }

    /// Returns whether a query parameter is forwarded.
    fn forwards_query(&self, _path: &str, _parameter: &str) -> bool {
        false
    }

    /// Maps an `Accept` header to one of a fixed list of values, where the empty one is the default form. Returns `None` if the
    /// path has no variants.
    fn variant(&self, _path: &str, _accept: &str) -> Option<String> {
        None
    }

    /// Returns the media type of the only variant of `path`, if in an outage the client can use it in place of the default
    /// form, or the other way round. `is_default` says which of the two it has requested.
    fn stand_in(&self, _path: &str, _is_default: bool, _accept: &str) -> Option<&'static str> {
        None
    }

    /// Returns whether mutable metadata at `path` is text, which is compressed for clients.
    fn is_text(&self, path: &str) -> bool {
        matches!(self.format(path), Format::Text(_))
    }

    /// Returns whether clients ignore spaces before the mutable metadata at `path`, and need no header but its content type.
    /// Spaces then [keep them waiting](super::keep_alive) for a slow download.
    fn allows_leading_spaces(&self, _path: &str) -> bool {
        false
    }

    /// Returns whether clients test for `path` by HEAD, and may never download it.
    fn is_probed(&self, _path: &str) -> bool {
        false
    }

    /// Returns whether `path` is an index whose artifacts keep their keys if their digests change.
    fn lists_replaceable(&self, _path: &str) -> bool {
        false
    }

    /// Returns the path that clients request before any package.
    fn handshake(&self) -> Option<&'static str> {
        None
    }

    /// Returns what a download must look like, unless it has a digest or is rewritten.
    fn format(&self, path: &str) -> Format {
        Format::by_extension(path)
    }

    /// Returns whether a POST to this path is a query, which [`respond`](Self::respond) answers.
    fn reads_by_post(&self, _path: &str) -> bool {
        false
    }

    /// Returns whether [`respond`](Self::respond) serves a held `path` as it is stored, so that a hit can skip it.
    fn is_verbatim(&self, _path: &str, lifetime: Lifetime) -> bool {
        lifetime == Lifetime::Forever
    }

    /// Returns whether `path` is one generation of an index, which the origin soon drops, and which an update leaves alone.
    fn is_generation(&self, _path: &str) -> bool {
        false
    }

    /// Returns whether clients may read a download before it is verified.
    fn streams(&self, _path: &str) -> bool {
        true
    }

    /// Builds an error in the format that the ecosystem's clients display. With `None`, they get problem details.
    fn error(&self, _path: &str, _status: StatusCode, _message: &str) -> Option<Response<Body>> {
        None
    }

    /// Returns the status and the reason to remember for an absence or a denial, if the protocol says that it concerns only the
    /// requested name.
    fn refusal(&self, _response: &Response<Body>, _has_credentials: bool) -> Option<(StatusCode, String)> {
        None
    }

    /// Builds the response for a remembered status and reason.
    fn repeat(&self, status: StatusCode, reason: &str) -> Response<Body> {
        plain(status, format!("{reason}\n"))
    }

    /// Returns the id of the [content](crate::provider::content) at `path`, by the path or by the origin's headers. Up to a
    /// dot, it is also the `ETag`.
    fn content_id(&self, _path: &str, _headers: &HeaderMap) -> Option<String> {
        None
    }

    /// Returns the id of the content at `path`, if a held manifest or listing of its repository has it.
    async fn listed_id(&self, _site: &Site, _path: &str) -> Option<String> {
        None
    }

    /// Returns the path and the id of each content that the manifest at `path` uses.
    async fn links_of(&self, _path: &str, _content: BoxFuture<'_, Option<Bytes>>) -> Vec<(String, String)> {
        Vec::new()
    }

    /// Returns the format of `path`, if it is an index that names its parts by hash.
    fn hashed_index(&self, _path: &str) -> Option<&'static dyn HashedIndex> {
        None
    }

    /// Returns small files that earlier clients will need because `path` has new content. Each has alternative paths.
    async fn companions(&self, _site: &Site, _path: &str, _content: BoxFuture<'_, Option<Bytes>>) -> Vec<Vec<String>> {
        Vec::new()
    }

    /// Returns what is held of one target of the pointer at `path`.
    async fn holdings(&self, _site: &Site, _path: &str, _target: &str, _older: &Holdings) -> Holdings {
        Holdings::default()
    }

    /// Returns the path of something that clients of the `older` target will request of this one, and that is not held.
    async fn missing_part(&self, _site: &Site, _path: &str, _target: &str, _older: &str) -> Option<String> {
        None
    }

    /// Returns the targets that release 0.3.0 has stored elsewhere for the pointer at `path`.
    async fn former_targets(&self, _site: &Site, _path: &str) -> Vec<String> {
        Vec::new()
    }

    /// Requests a key from the origin. Its path may come from a pin, so it need not be one that `resolve` returns.
    async fn fetch(&self, fetch: Fetch<'_>) -> Result<Fetched, UpdateError> {
        fetch.file(fetch.path).await
    }

    /// Responds to a read.
    async fn respond(&self, exchange: &Exchange<'_>) -> Reply {
        exchange.serve(exchange.key).await
    }
}

pub(super) fn json_response(status: StatusCode, value: &serde_json::Value) -> Response<Body> {
    let mut response = plain(status, canonical(value.clone()));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

pub(super) fn segments(path: &str) -> Vec<&str> {
    path.split('/').collect()
}

pub(super) fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Returns whether `text` consists of ASCII letters, digits and these other characters.
pub(super) fn is_name(text: &str, others: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
}
