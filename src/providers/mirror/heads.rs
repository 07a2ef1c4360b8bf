//! Keeps the successful HEADs of immutable content that no client has downloaded.
//!
//! Clients of registries and hubs send HEAD for what they already have. Its headers are stored as the reason of an [`Answer`].

use http::{HeaderMap, HeaderName, Method, Response, StatusCode};

use super::exchange::{Exchange, Reply, select};
use crate::{
    key::Key,
    provider::{Answer, Body, CacheOutcome, ServedBy, empty},
    providers::parts::CONDITIONS,
    util::header::header_value,
};

const KEPT: [&str; 8] = [
    "accept-ranges",
    "content-length",
    "content-type",
    "docker-content-digest",
    "etag",
    "x-linked-etag",
    "x-linked-size",
    "x-repo-commit",
];

impl Exchange<'_> {
    /// Like [`serve`](Self::serve), for a `key` that is named by its digest or commit.
    pub(super) async fn serve_immutable(&self, key: &Key) -> Reply {
        let is_conditional = || CONDITIONS.iter().any(|name| self.request.headers.contains_key(name));
        if self.request.method != Method::HEAD || is_conditional() || self.cluster.is_held(key) {
            return self.serve(key).await;
        }
        if let Some(known) = self.site.recall_here(key).filter(is_kept) {
            let mut response = response(&known);
            response
                .extensions_mut()
                .insert(ServedBy { node: self.cluster.node().clone(), outcome: CacheOutcome::Hit });
            return Ok(response);
        }
        let response = self.serve(key).await?;
        if response.status() == StatusCode::OK {
            self.site.remember(
                key,
                Some((StatusCode::OK, encode(&select(response.headers(), &KEPT.map(HeaderName::from_static))))),
            );
        }
        Ok(response)
    }
}

/// Returns whether `answer` has the headers of a HEAD.
pub(super) fn is_kept(answer: &Answer) -> bool {
    answer.status == StatusCode::OK && !answer.reason.is_empty()
}

/// Repeats a successful HEAD.
pub(super) fn response(answer: &Answer) -> Response<Body> {
    let mut response = Response::new(empty());
    *response.headers_mut() = decode(&answer.reason);
    response
}

pub(super) fn decode(text: &str) -> HeaderMap {
    let decode = |line: &str| {
        let (name, value) = line.split_once(':')?;
        Some((name.parse().ok()?, header_value(value).ok()?))
    };
    text.lines().filter_map(decode).collect()
}

pub(super) fn encode(headers: &HeaderMap) -> String {
    headers.iter().filter_map(|(name, value)| Some(format!("{name}:{}\n", value.to_str().ok()?))).collect()
}
