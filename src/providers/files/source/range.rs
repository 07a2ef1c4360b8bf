//! Reads a byte range of a file, usually of exactly one version.
//!
//! Servers may ignore `If-Match` or `Range`, so each response is checked as well.

use std::ops::Range;

use futures::FutureExt;
use headers::{ContentRange, HeaderMapExt};
use http::{Method, Response, StatusCode, header};
use object_store::{GetOptions, GetRange};

use super::{
    Source,
    web::{Web, complete, content_of, header_value},
};
use crate::{
    key::Key,
    provider::{Body, FileVersion, UpdateError},
    providers::{
        files::content::Content,
        origin::error::OriginError,
        parts::{ByteStream, resumable},
    },
};

type Opened = Result<ByteStream<'static>, UpdateError>;

/// The response to a request for the first bytes of a file.
pub(in crate::providers::files) enum Start {
    Whole(Content),
    /// Its metadata describes the whole file.
    Part(Content),
}

impl Source {
    /// Streams a range that is not empty, and resumes it after an interruption.
    ///
    /// # Errors
    /// [`UpdateError::NotFound`] if the origin has another version or none, or does not serve this range.
    pub(in crate::providers::files) async fn read_range(&self, version: &FileVersion, range: Range<u64>) -> Opened {
        let bytes = self.request_range(version, range.clone()).await?;
        let source = self.clone();
        let version = version.clone();
        let name = version.file.to_string();
        let rest = move |offset| {
            let source = source.clone();
            let version = version.clone();
            let rest = range.start + offset..range.end;
            async move { source.request_range(&version, rest).await }.boxed()
        };
        Ok(resumable(name, bytes, rest))
    }

    /// Reads a range of whichever version is current. The metadata describes the whole file.
    pub(in crate::providers::files) async fn read_current_range(
        &self,
        path: &Key,
        range: &GetRange,
    ) -> Option<Content> {
        match self {
            Self::Web(web) => web.read_current_range(path, range).await,
            Self::Store(store) => store.get(path, GetOptions::new().with_range(Some(range.clone()))).await.ok(),
            Self::Directory(_) | Self::Code(_) => None,
        }
    }

    /// Requests the first `bytes` of a plain file. Returns `None` if it has to be requested whole.
    pub(in crate::providers::files) async fn read_start(
        &self,
        path: &Key,
        bytes: u64,
    ) -> Result<Option<Start>, UpdateError> {
        let range = GetRange::Bounded(0..bytes);
        let whole = |content| Start::Whole(self.resumable(path, content).filtered());
        let content = match self {
            Self::Web(web) if web.upstream.as_ref().is_none_or(|upstream| upstream.has_plain_files()) => {
                let headers = vec![(header::RANGE, header_value(&range.to_string())?)];
                let (url, response) = web.send(Method::GET, path, headers).await?;
                match response.status() {
                    StatusCode::PARTIAL_CONTENT | StatusCode::RANGE_NOT_SATISFIABLE => {
                        content_of_range(response, &range)
                    }
                    _ => return complete(url, response).map(whole).map(Some),
                }
            }
            Self::Store(store) => match store.get(path, GetOptions::new().with_range(Some(range))).await {
                // The object may only be empty.
                Err(UpdateError::NotFound) => None,
                result => Some(result?),
            },
            _ => None,
        };
        Ok(content
            .map(|content| if content.metadata.size > Some(bytes) { Start::Part(content) } else { whole(content) }))
    }

    async fn request_range(&self, version: &FileVersion, range: Range<u64>) -> Opened {
        match self {
            Self::Web(web) if !range.is_empty() => web.read_range(version, range).await,
            Self::Store(store) if !range.is_empty() => store.read_range(version, range).await,
            _ => Err(UpdateError::NotFound),
        }
    }
}

impl Web {
    async fn read_current_range(&self, path: &Key, range: &GetRange) -> Option<Content> {
        let headers = vec![(header::RANGE, header_value(&range.to_string()).ok()?)];
        let (_, response) = self.send(Method::GET, path, headers).await.ok()?;
        content_of_range(response, range)
    }

    async fn read_range(&self, version: &FileVersion, range: Range<u64>) -> Opened {
        let etag = header_value(&version.etag)?;
        let bytes = format!("bytes={}-{}", range.start, range.end - 1);
        let conditions = vec![(header::IF_MATCH, etag.clone()), (header::RANGE, header_value(&bytes)?)];
        let (mut url, mut response) = self.send(Method::GET, &version.file, conditions.clone()).await?;
        // A CDN may ignore a range while it fills its cache, or reject a link that it has just signed.
        let is_ignored = response.status() == StatusCode::OK && response.headers().get(header::ETAG) == Some(&etag);
        let is_denied = response.status() == StatusCode::FORBIDDEN
            && matches!(
                OriginError::from_response(&url, response.status(), response.headers()),
                OriginError::Denied(_)
            );
        if is_ignored || is_denied {
            drop(response);
            (url, response) = self.send(Method::GET, &version.file, conditions).await?;
        }
        let headers = response.headers();
        let is_requested = headers.get(header::ETAG) == Some(&etag)
            && headers.typed_get::<ContentRange>() == ContentRange::bytes(range, version.size).ok();
        match response.status() {
            StatusCode::PARTIAL_CONTENT if is_requested => Ok(content_of(response).bytes),
            StatusCode::OK
            | StatusCode::PARTIAL_CONTENT
            | StatusCode::PRECONDITION_FAILED
            | StatusCode::RANGE_NOT_SATISFIABLE => Err(UpdateError::NotFound),
            status => Err(OriginError::from_response(&url, status, headers).into()),
        }
    }
}

/// Returns the content of a response that has exactly `range`. The metadata describes the whole file.
fn content_of_range(response: Response<Body>, range: &GetRange) -> Option<Content> {
    let served = response.headers().typed_get::<ContentRange>()?;
    let size = served.bytes_len()?;
    let expected = range.as_range(size).ok().filter(|range| !range.is_empty())?;
    if response.status() != StatusCode::PARTIAL_CONTENT || served != ContentRange::bytes(expected, size).ok()? {
        return None;
    }
    let mut content = content_of(response);
    content.metadata.size = Some(size);
    Some(content)
}
