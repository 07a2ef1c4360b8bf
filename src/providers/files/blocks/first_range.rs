//! Requests the first range of an unknown file in parallel with its download, which saves a round trip to a slow origin.

use http::{Response, header, request::Parts};
use object_store::GetRange;
use tokio::time::Instant;

use super::late_range::into_body;
use crate::{
    key::Key,
    provider::{BLOCK_MAP, Body, tier::OriginCall},
    providers::files::{content::Content, head::head_of, manifest::Object, setup::Files},
    util::body::guarded,
};

/// For a larger range, the transfer matters more than the round trip.
const BYTES_MAX: u64 = 1 << 20;

impl Files {
    /// Serves a small range of `name` from the origin, or returns `None` if the request should wait for the download.
    pub(super) async fn serve_first_range(&self, name: &Key, request: &Parts) -> Option<Response<Body>> {
        let wanted = small_range(request.headers.get(header::RANGE)?.to_str().ok()?)?;
        let permit = self.downloads.try_acquire_first(name)?;
        let began = Instant::now();
        let (content, upstream) = OriginCall::default().run(self.source.read_current_range(name, &wanted)).await;
        // The file may turn out to be split, and the next range would then be checked with the real origin.
        let Content { metadata, representation, bytes } = content.filter(|_| upstream.is_current(began.elapsed()))?;
        let object = Object::announced(name, metadata, representation);
        let (mut response, range) = head_of(request, &object).ok()?;
        // The client's conditions may select something else.
        if !object.has_strong_tag() || range? != wanted.as_range(object.size).ok()? {
            return None;
        }
        response.headers_mut().remove(BLOCK_MAP);
        Some(response.map(|_| guarded(into_body(bytes), permit)))
    }
}

fn small_range(header: &str) -> Option<GetRange> {
    let (first, last) = header.strip_prefix("bytes=")?.split_once('-')?;
    let last: u64 = last.parse().ok()?;
    if first.is_empty() {
        return (last <= BYTES_MAX).then_some(GetRange::Suffix(last));
    }
    let first = first.parse().ok()?;
    (last.checked_sub(first)? < BYTES_MAX).then_some(GetRange::Bounded(first..last.checked_add(1)?))
}
