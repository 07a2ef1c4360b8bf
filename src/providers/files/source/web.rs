//! A web server as a source.
//!
//! `object_store` requires a length, invents missing dates and hides the headers of errors, so it is used only for WebDAV
//! listings.

use std::sync::Arc;

use headers::{ContentLength, ContentRange, Header, HeaderMapExt, LastModified};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};
use url::Url;

use super::{prefix, store::Store};
use crate::{
    key::Key,
    provider::{Body, UpdateError, tier::OriginCall},
    providers::{
        files::{
            content::{Compared, Content, Metadata, Representation, seconds_of},
            upstream::{KeptHeaders, Upstream},
        },
        origin::{
            client::{OriginHttp, chunks, request},
            error::{OriginError, host, is_permanent},
            wrong_content::is_complete,
        },
    },
};

/// A folder on a web server.
pub(in crate::providers::files) struct Web {
    pub(in crate::providers::files) client: OriginHttp,
    pub(super) webdav: Store,
    /// Sends the requests instead of `client`, if this is the source of a mirror.
    pub(super) upstream: Option<Arc<dyn Upstream>>,
}

impl Web {
    pub(super) fn new(client: OriginHttp, upstream: Option<Arc<dyn Upstream>>) -> Result<Self, String> {
        let webdav = Store::webdav(client.clone()).map_err(|error| error.to_string())?;
        Ok(Self { client, webdav, upstream })
    }

    pub(super) fn sends_credentials(&self) -> bool {
        self.client.has_credentials(&self.client.origin)
    }

    pub(super) async fn head(&self, path: &Key) -> Result<(Metadata, Representation), UpdateError> {
        let (url, response) = self.send(Method::HEAD, path, Vec::new()).await?;
        complete(url, response).map(|content| (content.metadata, content.representation))
    }

    pub(super) async fn read(&self, path: &Key) -> Result<Content, UpdateError> {
        let (url, response) = self.send(Method::GET, path, Vec::new()).await?;
        complete(url, response)
    }

    /// Sends a conditional GET. Without an `ETag` it tries HEAD first, because `If-Modified-Since` misses a rollback to an older
    /// file and a change within one second.
    pub(super) async fn read_if_changed(&self, path: &Key, held: &Metadata) -> Result<Compared, UpdateError> {
        let validator = header_value(&held.validator)?;
        let is_date = LastModified::decode(&mut std::iter::once(&validator)).is_ok();
        if is_date {
            match self.head(path).await {
                Ok((current, _)) if current.matches(held) => return Ok(Compared::Unchanged(Representation::default())),
                Ok(_) => return self.read(path).await.map(Compared::Changed),
                Err(error @ UpdateError::Later { .. }) => return Err(error),
                Err(error) => tracing::debug!(%path, %error, "HEAD failed; trying a conditional GET"),
            }
        }
        let condition = if is_date { header::IF_MODIFIED_SINCE } else { header::IF_NONE_MATCH };
        let (url, response) = self.send(Method::GET, path, vec![(condition, validator)]).await?;
        match response.status() {
            StatusCode::NOT_MODIFIED => Ok(Compared::Unchanged(content_of(response).representation)),
            _ => complete(url, response).map(Compared::Changed),
        }
    }

    /// Reads the rest of an object, and fails with [`UpdateError::NotFound`] if it no longer has this `ETag`.
    pub(super) async fn read_from(&self, path: &Key, offset: u64, etag: &str) -> Result<Content, UpdateError> {
        let etag = header_value(etag)?;
        let range = header_value(&format!("bytes={offset}-"))?;
        let headers = vec![(header::IF_MATCH, etag.clone()), (header::IF_RANGE, etag.clone()), (header::RANGE, range)];
        let (url, response) = self.send(Method::GET, path, headers).await?;
        let cannot_resume = || UpdateError::Unavailable(format!("{} cannot resume the download", host(&url)));
        let is_same = response.headers().get(header::ETAG) == Some(&etag);
        let is_other = response.status().is_success() && response.headers().contains_key(header::ETAG) && !is_same;
        if is_other || response.status() == StatusCode::PRECONDITION_FAILED {
            return Err(UpdateError::NotFound);
        }
        // The server ignores ranges. A hedged attempt skips the bytes that were delivered, since the stalled download
        // has not failed yet. After an error, a new download costs no more than skipping.
        if response.status() == StatusCode::OK && is_same && OriginCall::is_attempt() {
            let content = content_of(response);
            let (_, bytes) = prefix::split_at(content.bytes, offset).await.ok_or_else(cannot_resume)?;
            return Ok(Content { bytes, ..content });
        }
        if response.status() != StatusCode::PARTIAL_CONTENT {
            return Err(OriginError::from_response(&url, response.status(), response.headers()).into());
        }
        let is_rest = response.headers().typed_get::<ContentRange>().is_some_and(|range| {
            let reaches_end = |last: u64| range.bytes_len().is_none_or(|length| last.checked_add(1) == Some(length));
            range.bytes_range().is_some_and(|(first, last)| first == offset && reaches_end(last))
        });
        if !is_rest || !is_same {
            return Err(cannot_resume());
        }
        Ok(content_of(response))
    }

    /// Returns the final URL and its response.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &Key,
        headers: Vec<(HeaderName, HeaderValue)>,
    ) -> Result<(Url, Response<Body>), UpdateError> {
        if let Some(upstream) = &self.upstream {
            return upstream.send(method, path, headers.into_iter().collect()).await;
        }
        self.client.send(&self.url(path), request(method, headers.into_iter().collect())).await
    }

    fn url(&self, path: &Key) -> Url {
        let mut url = self.client.origin.clone();
        url.set_query(None);
        url.set_fragment(None);
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.pop_if_empty().extend(path.components());
        }
        // S3 reads a literal `+` as a space.
        url.set_path(&url.path().replace('+', "%2B"));
        url
    }
}

/// Returns the content of a response that has a whole object.
pub(super) fn complete(url: Url, response: Response<Body>) -> Result<Content, UpdateError> {
    match response.status() {
        status if is_complete(status, response.headers()) => Ok(content_of(response)),
        status if is_permanent(status) => {
            Err(UpdateError::Unusable(format!("{} responded with {status}, but not with the whole file", host(&url))))
        }
        status if status.is_success() => Err(UpdateError::Unavailable(format!(
            "{} responded with {status}, but not with the whole file",
            host(&url)
        ))),
        status => Err(OriginError::from_response(&url, status, response.headers()).into()),
    }
}

pub(super) fn content_of(response: Response<Body>) -> Content {
    let (mut head, body) = response.into_parts();
    let mut representation = Representation {
        filter: head.extensions.remove(),
        digest: head.extensions.remove(),
        supplier: head.extensions.remove(),
        ..representation_of(&head.headers)
    };
    representation.headers.extend(head.extensions.remove::<KeptHeaders>().unwrap_or_default().0);
    Content { metadata: metadata_of(&head.headers), representation, bytes: chunks(body) }
}

fn metadata_of(headers: &HeaderMap) -> Metadata {
    let text = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
    let modified = headers.typed_get::<LastModified>().map_or(0, |modified| seconds_of(modified.into()));
    let validator = text(header::ETAG).or_else(|| text(header::LAST_MODIFIED)).unwrap_or_default().to_owned();
    Metadata { size: headers.typed_get::<ContentLength>().map(|length| length.0), modified, validator }
}

fn representation_of(headers: &HeaderMap) -> Representation {
    let entry = |name: HeaderName| Some((name.as_str().to_owned(), headers.get(&name)?.to_str().ok()?.to_owned()));
    let content_type = entry(header::CONTENT_TYPE).map(|(_, value)| value);
    let kept = [header::CONTENT_ENCODING, header::CONTENT_LANGUAGE, header::CONTENT_DISPOSITION, header::CACHE_CONTROL];
    let accepts_ranges = entry(header::ACCEPT_RANGES).is_some_and(|(_, unit)| unit.eq_ignore_ascii_case("bytes"));
    Representation {
        content_type,
        is_exact: true,
        accepts_ranges,
        headers: kept.into_iter().filter_map(entry).collect(),
        ..Representation::default()
    }
}

pub(super) fn header_value(text: &str) -> Result<HeaderValue, UpdateError> {
    HeaderValue::from_str(text)
        .map_err(|_| UpdateError::Failed("the stored validator is not a valid header".to_owned()))
}
