//! Requests a range from the origin if a running download is still far from it, such as the footer of a Parquet file.
//!
//! Such a range is downloaded twice. Clients do not share it, and the operator's `origin_limits` do not apply to it.

use futures::TryStreamExt;
use headers::{HeaderMapExt, LastModified};
use http::{HeaderMap, Method, Response, header, request::Parts};
use http_body::Frame;
use http_body_util::StreamBody;

use crate::{
    key::Key,
    provider::{Block, Body, body, is_resumption},
    providers::{
        files::setup::Files,
        parts::{ByteStream, Validators, head_of},
    },
    util::body::guarded,
};

impl Files {
    /// Serves a late range of `name` from the origin, or returns `None` if the request should wait for the download.
    pub(in crate::providers::files) async fn serve_late_range(
        &self,
        name: &Key,
        request: &Parts,
    ) -> Option<Response<Body>> {
        request.headers.get(header::RANGE)?;
        let Some(download) = self.downloads.find(name) else {
            return Box::pin(self.serve_first_range(name, request)).await;
        };
        // Only the download can tell whether the start that the client already has is corrupt.
        if download.has_digest && is_resumption(&request.headers) {
            return None;
        }
        let Block { version, range: extent } = &download.extent;
        let mut headers = self.incoming_headers(name, request).await?;
        let size = extent.end - extent.start;
        let modified = headers.typed_get::<LastModified>().map(Into::into);
        let (mut response, range) = head_of(request, Validators { size, etag: version.etag.parse().ok()?, modified });
        let permit = self.downloads.try_acquire()?;
        let range = range.filter(|range| download.try_overtake(range))?;
        let bytes = self.source.read_range(version, extent.start + range.start..extent.start + range.end).await;
        let bytes = bytes.inspect_err(|error| {
            tracing::debug!(%name, %error, "cannot read a range ahead of the download");
            download.record_failed_range();
        });
        *response.body_mut() = guarded(into_body(bytes.ok()?), permit);
        headers.extend(std::mem::take(response.headers_mut()));
        *response.headers_mut() = headers;
        Some(response)
    }

    /// Returns the headers with which the object that is being downloaded will be served.
    async fn incoming_headers(&self, name: &Key, request: &Parts) -> Option<HeaderMap> {
        let mut head = request.clone();
        head.method = Method::HEAD;
        head.headers = HeaderMap::new();
        Some(self.incoming.respond(name, &head).await.ok()??.into_parts().0.headers)
    }
}

pub(super) fn into_body(bytes: ByteStream<'static>) -> Body {
    body(StreamBody::new(bytes.map_ok(Frame::data)))
}
