//! Files that no index lists, but that an upstream tier may still hold.
//!
//! A lock file outlives the listing of its releases. So a lower tier asks for such a file by its URL, and verifies it by the digest
//! of the upstream's copy. A real origin has no such URLs, so this needs the upstream's [mark](crate::provider::tier::is_marked).
//!
//! Such a file has no publication time. So a minimum age refuses it, unless its copy is at least that old.

use std::sync::MutexGuard;

use http::{Method, Response, StatusCode, header};
use url::Url;

use super::{
    fetch::{Fetch, Fetched},
    rewrite::invalid,
    site::Site,
};
use crate::{
    provider::{
        Body, UpdateError,
        digest::Digest,
        header_names::{DIGEST, WANT_DIGEST},
        tier::is_marked,
    },
    providers::origin::egress::is_same_host,
};

impl Site {
    /// Returns whether the origin is an upstream tier, if this node has had an answer from it.
    pub(super) fn is_tier(&self) -> Option<bool> {
        *self.tier_state()
    }

    /// Learns what the origin is. A failure may come from a proxy in front of it.
    pub(super) fn note_response(&self, url: &Url, response: &Response<Body>) {
        let is_marked = is_marked(response.headers());
        let is_answer = response.status().is_success() || matches!(response.status().as_u16(), 304 | 404 | 410);
        if (is_marked || is_answer) && is_same_host(&self.client.http.origin, url) {
            *self.tier_state() = Some(is_marked);
        }
    }

    fn tier_state(&self) -> MutexGuard<'_, Option<bool>> {
        self.is_tier.lock().expect("no panic under this lock")
    }
}

impl Fetch<'_> {
    /// Requests a file from an upstream tier, and verifies it by the digest that it states.
    pub(super) async fn unlisted(&self, url: &Url) -> Result<Fetched, UpdateError> {
        // The blocks of a split file are verified together, by the digest in its stub.
        if self.method != Method::GET || self.headers.contains_key(header::RANGE) {
            return self.send(url).await;
        }
        let mut fetch = self.clone();
        fetch.set(WANT_DIGEST, "1");
        let fetched = fetch.send(url).await?;
        let digest = fetched.header(DIGEST.as_str()).and_then(Digest::parse);
        if fetched.response.status() == StatusCode::OK && digest.is_none() {
            return Err(invalid(url, "no index lists the file, and the upstream cache has no digest for it"));
        }
        Ok(fetched.verified(digest))
    }
}
