//! One request to the origin, and the ways in which a preset can make it: as a file, a document, a link or a pointer.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use headers::{ContentLength, HeaderMapExt};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header};
use url::Url;

use super::{
    document::Link,
    exchange::select,
    format::{self, Format},
    gzip,
    rewrite::{Parser, Rewriting, invalid},
    site::Site,
    spool::Spooler,
};
use crate::{
    key::Key,
    provider::{
        Body, Report, UpdateError,
        digest::Digest,
        full,
        header_names::{AGE_MS, DOCUMENT, MOVED_TO},
    },
    providers::{
        files::{Filter, KeptHeaders},
        origin::{
            client::{Redirects, Visited, read_body, request},
            error::OriginError,
            transport::Bulk,
        },
        parts::ByteStream,
    },
    util::header::header_value,
};

/// Precedes the origin's `ETag` in the validator of a document, so that clients get a tag of the rewritten content instead.
const ORIGIN_TAG: &str = "origin:";

/// A document that has links.
pub(super) struct Index {
    /// Its path below the mirror.
    pub(super) path: String,
    pub(super) url: Url,
    /// Its URL if the origin has another layout.
    pub(super) other_url: Option<Url>,
    /// The media type of its variant, if it has one, and the `Accept` header that requests it.
    pub(super) variant: Option<(&'static str, &'static str)>,
    /// The `Accept` header for the default form.
    pub(super) accept: &'static str,
    pub(super) parser: Parser,
}

/// The request for one key.
#[derive(Clone)]
pub(super) struct Fetch<'a> {
    pub(super) site: &'a Site,
    pub(super) path: &'a str,
    /// A POST sends it as a form.
    pub(super) query: Option<String>,
    pub(super) method: Method,
    pub(super) headers: HeaderMap,
    /// The scope of a bearer token, if the origin may demand one.
    pub(super) scope: Option<String>,
    /// Whether the response is probably large.
    pub(super) is_bulk: bool,
}

/// The origin's response, whatever its status.
pub(super) struct Fetched {
    /// After redirects.
    pub(super) url: Url,
    pub(super) response: Response<Body>,
}

/// A response extension: the object is a pointer to this target.
#[derive(Clone)]
pub(super) struct Target(pub(super) String);

impl Fetch<'_> {
    /// Returns the URL of a key-encoded path below the origin, with the key's query.
    pub(super) fn url(&self, path: &str) -> Url {
        let mut url = self.site.url(path);
        url.set_query(self.query.as_deref().filter(|_| self.method != Method::POST));
        url
    }

    /// Requests a path below the origin.
    pub(super) async fn file(&self, path: &str) -> Result<Fetched, UpdateError> {
        self.send(&self.url(path)).await
    }

    /// Requests a URL that the origin's metadata names, and verifies the content.
    pub(super) async fn follow(&self, link: &Link) -> Result<Fetched, UpdateError> {
        let mut url = Url::parse(&link.url).map_err(|error| invalid(&self.url(""), format!("bad link: {error}")))?;
        url.set_fragment(None);
        Ok(self.send(&url).await?.verified(link.digest.clone()))
    }

    /// Requests a document. It is rewritten only if its body is read, which a validation does not do.
    pub(super) async fn document(mut self, index: &Index) -> Result<Fetched, UpdateError> {
        let variant = index.variant.filter(|_| self.headers.contains_key(header::ACCEPT));
        self.set(header::ACCEPT, variant.map_or(index.accept, |(_, accept)| accept));
        self.set(header::ACCEPT_ENCODING, "gzip");
        self.headers.remove(header::RANGE);
        if let Some(held) = self.headers.remove(header::IF_NONE_MATCH)
            && let Some(tag) = held.to_str().ok().and_then(|held| held.strip_prefix(ORIGIN_TAG))
        {
            self.set(header::IF_NONE_MATCH, tag);
        }
        let (mut fetched, is_other) = self.find(index).await?;
        if fetched.response.status().is_success() {
            fetched.rewrite(index, self.site.spooler.clone());
            // Only a page that parses shows the layout, because some servers answer every path.
            if index.other_url.is_some() {
                let layout = self.site.has_other_layout.clone();
                fetched.wrap_filter(move |Filter(rewrite), download| {
                    let layout = layout.clone();
                    rewrite(download)
                        .inspect_ok(move |chunk| {
                            if !chunk.is_empty() {
                                let _ = layout.set(is_other);
                            }
                        })
                        .boxed()
                });
            }
        }
        Ok(fetched)
    }

    /// Requests an index, at both of its URLs until the origin's layout is known. Also returns whether it has the other one.
    async fn find(&self, index: &Index) -> Result<(Fetched, bool), UpdateError> {
        let other = match (&index.other_url, self.site.has_other_layout.get()) {
            (Some(other), Some(true)) => return Ok((self.send(other).await?, true)),
            (other, known) => other.as_ref().filter(|_| known.is_none()),
        };
        let first = self.send(&index.url).await?;
        let Some(other) = other.filter(|_| first.is_dead_link()) else { return Ok((first, false)) };
        let second = self.send(other).await?;
        let is_other = !second.is_dead_link()
            || second.response.status() == StatusCode::NOT_FOUND && !self.site.client.http.has_credentials(other);
        Ok((if is_other { second } else { first }, is_other))
    }

    /// Returns an unconditional request with the same `Accept` header and maximum age.
    pub(super) fn unconditional(&self, method: Method) -> Self {
        let copy = |name: HeaderName| self.headers.get(&name).cloned().map(|value| (name, value));
        Self {
            method,
            headers: [header::ACCEPT, header::CACHE_CONTROL].into_iter().filter_map(copy).collect(),
            ..self.clone()
        }
    }

    pub(super) fn set(&mut self, name: HeaderName, value: &str) {
        self.headers.extend(header_value(value).ok().map(|value| (name, value)));
    }

    pub(super) async fn send(&self, url: &Url) -> Result<Fetched, UpdateError> {
        let mut request = request(self.method.clone(), self.headers.clone());
        if self.is_bulk && self.method == Method::GET {
            request.extensions_mut().insert(Bulk);
        }
        if self.method == Method::POST {
            let form = HeaderValue::from_static("application/x-www-form-urlencoded");
            request.headers_mut().insert(header::CONTENT_TYPE, form);
            *request.body_mut() = self.query.clone().unwrap_or_default().into();
        }
        let (url, response) = Box::pin(self.site.client.send(url, request, self.scope.as_ref())).await?;
        self.site.note_response(&url, &response);
        Ok(Fetched { url, response })
    }
}

impl Fetched {
    /// Returns a header of the first response in the chain of redirects that has it.
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        let redirects = self.response.extensions().get::<Redirects>().map_or(&[][..], |redirects| &redirects.0);
        redirects.iter().chain([self.response.headers()]).find_map(|headers| headers.get(name)?.to_str().ok())
    }

    /// Turns an error status into an error.
    pub(super) fn successful(self) -> Result<Self, UpdateError> {
        match self.response.status() {
            status if status.is_success() => Ok(self),
            status => Err(OriginError::from_response(&self.url, status, self.response.headers()).into()),
        }
    }

    /// Returns whether the file may be at another URL.
    pub(super) fn is_dead_link(&self) -> bool {
        matches!(self.response.status().as_u16(), 400..=404 | 410)
    }

    /// Reads a body of at most `limit` bytes.
    pub(super) async fn bytes(self, limit: usize) -> Result<Bytes, UpdateError> {
        let Self { url, response } = self.successful()?;
        read_body(&url, response.into_body(), limit).await
    }

    /// Stores a header with the object.
    pub(super) fn store(&mut self, name: &str, value: String) {
        self.response.extensions_mut().get_or_insert_default::<KeptHeaders>().0.insert(name.to_owned(), value);
    }

    /// Stores a header of the origin with the object.
    pub(super) fn keep(&mut self, name: &str) {
        if let Some(value) = self.header(name) {
            self.store(name, value.to_owned());
        }
    }

    /// Stores the query of the next page, as a relative link.
    pub(super) fn paged(mut self) -> Self {
        let values = self.response.headers().get_all(header::LINK).iter().filter_map(|value| value.to_str().ok());
        let mut links = values.flat_map(|value| value.split('<')).filter_map(|link| link.split_once('>'));
        let next = links.find(|(_, parameters)| parameters.replace('"', "").contains("rel=next"));
        if let Some((_, query)) = next.and_then(|(target, _)| target.split_once('?')) {
            self.store("link", format!("<?{query}>; rel=\"next\""));
        }
        self
    }

    /// Makes the download fail unless it has this digest.
    pub(super) fn verified(mut self, digest: Option<Digest>) -> Self {
        if let Some(digest) = digest {
            self.response.extensions_mut().insert(digest);
        }
        self
    }

    /// Installs the check of the digest, which reports a mismatch for `key`.
    pub(super) fn checking(mut self, site: &Site, key: &Key) -> Self {
        if let Some(digest) = self.response.extensions().get::<Digest>().cloned() {
            let cluster = site.cluster();
            let key = key.clone();
            let report = move || {
                if let Some(cluster) = cluster {
                    cluster.report(&key, Report::Corrupt);
                }
            };
            self.response.extensions_mut().insert(Filter(Arc::new(move |bytes| digest.verify(bytes, report.clone()))));
        }
        self
    }

    /// Returns the headers that were chosen to be stored.
    pub(super) fn kept(&self) -> HeaderMap {
        let kept = self.response.extensions().get().into_iter().flat_map(|KeptHeaders(kept)| kept);
        kept.filter_map(|(name, value)| Some((name.parse().ok()?, header_value(value).ok()?))).collect()
    }

    /// Makes the download fail unless it has this format.
    fn expecting(self, format: Format, spooler: &Spooler) -> Self {
        match format {
            Format::Any => self,
            Format::NotHtml => self.expecting_no_html(),
            Format::Text(_) => {
                let spooler = spooler.clone();
                self.checked_by(move |url, download| format.verify_whole(url, download, &spooler))
            }
        }
    }

    /// Makes the download fail if it is an HTML page.
    pub(super) fn expecting_no_html(self) -> Self {
        self.checked_by(format::refuse_html)
    }

    /// Installs a check of the plain content. A download that is verified or rewritten needs no further one.
    fn checked_by(
        mut self,
        check: impl Fn(Url, ByteStream<'static>) -> ByteStream<'static> + Send + Sync + 'static,
    ) -> Self {
        if !self.response.headers().contains_key(header::CONTENT_ENCODING) {
            let url = self.url.clone();
            self.response.extensions_mut().get_or_insert(Filter(Arc::new(move |bytes| check(url.clone(), bytes))));
        }
        self
    }

    /// Checks the format, and with `may_decode` first removes a gzip encoding, which digests do not cover.
    pub(super) fn decoded(mut self, may_decode: bool, format: Format, spooler: &Spooler) -> Self {
        let is_whole = self.response.status() == StatusCode::OK;
        let headers = self.response.headers_mut();
        let is_gzip =
            headers.get(header::CONTENT_ENCODING).is_some_and(|it| it.as_bytes().eq_ignore_ascii_case(b"gzip"));
        if !(may_decode && is_whole && is_gzip) {
            return self.expecting(format, spooler);
        }
        for name in [header::CONTENT_ENCODING, header::CONTENT_LENGTH, header::ACCEPT_RANGES] {
            headers.remove(name);
        }
        self = self.expecting(format, spooler);
        self.wrap_filter(|Filter(check), download| check(gzip::decode(download)));
        self
    }

    fn wrap_filter(
        &mut self,
        wrap: impl Fn(&Filter, ByteStream<'static>) -> ByteStream<'static> + Send + Sync + 'static,
    ) {
        let extensions = self.response.extensions_mut();
        let inner = extensions.remove().unwrap_or_else(|| Filter(Arc::new(|download| download)));
        extensions.insert(Filter(Arc::new(move |download| wrap(&inner, download))));
    }

    /// Creates the object for a mutable name, such as a tag, that stands for the immutable `target`.
    pub(super) fn pointer(&self, target: &str) -> Result<Self, UpdateError> {
        let url = self.url.clone();
        let headers = self.response.headers();
        let mut response = Response::builder().status(StatusCode::OK).extension(Target(target.to_owned()));
        // After a redirect, the lifetime describes the target. Only an upstream tier states that of the name in an error.
        let is_direct = self.response.extensions().get::<Redirects>().is_none_or(|redirects| redirects.0.is_empty());
        if is_direct && self.response.status().is_success() || headers.contains_key(AGE_MS) {
            for (name, value) in &select(headers, &[header::CACHE_CONTROL, header::DATE, header::EXPIRES]) {
                response = response.header(name, value);
            }
        }
        if let Some(visited) = self.response.extensions().get::<Visited>() {
            response = response.extension(visited.clone());
        }
        if let Some(package) = headers.get(MOVED_TO) {
            response = response.header(MOVED_TO, package);
        }
        let response = response.body(full(target.to_owned())).map_err(|error| invalid(&url, error))?;
        Ok(Self { url, response })
    }

    /// Makes the headers and the body those of the stored form of a document.
    fn rewrite(&mut self, index: &Index, spooler: Spooler) {
        let headers = self.response.headers_mut();
        let announced = headers.typed_get().map_or(0, |ContentLength(length)| length);
        let mut take =
            |name| headers.remove(name).and_then(|value: HeaderValue| value.to_str().map(str::to_owned).ok());
        let is_gzip = take(header::CONTENT_ENCODING).is_some_and(|encoding| encoding.eq_ignore_ascii_case("gzip"));
        let validator = match [header::ETAG, header::LAST_MODIFIED, header::CONTENT_LENGTH].map(&mut take) {
            [Some(tag), ..] => Some(format!("{ORIGIN_TAG}{tag}")),
            [None, Some(date), Some(length)] => Some(format!("{length} bytes of {date}")),
            _ => None,
        };
        headers.remove(header::ACCEPT_RANGES);
        headers.extend(validator.and_then(|text| text.parse().ok()).map(|value: HeaderValue| (header::ETAG, value)));
        self.store(DOCUMENT.as_str(), "1".to_owned());
        let job = Rewriting {
            path: index.path.clone(),
            requested: index.url.clone(),
            url: self.url.clone(),
            parser: index.parser,
            is_gzip,
            announced_bytes: usize::try_from(announced).unwrap_or(usize::MAX),
            spooler,
        };
        self.response.extensions_mut().insert(Filter(Arc::new(move |bytes| job.clone().apply(bytes))));
    }
}
