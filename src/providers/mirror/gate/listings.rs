//! Parses and filters indexes on the blocking pool, once for each version.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderValue, header, response::Parts};
use http_body_util::BodyExt;
use quick_cache::Weighter;

use crate::{
    key::Key,
    provider::{MountError, expiry::Lifetime, header_names::DOCUMENT},
    providers::mirror::{
        document::{Editor, Stored},
        exchange::Exchange,
        releases::{IndexFormat, Refused, Release},
        rewrite::compute,
        site::short_hash,
    },
    util::memory::SharedCache,
};

/// The size of each of the two caches.
const CACHE_BYTES: u64 = 64 << 20;
const ENTRY_BYTES: usize = 128;

/// The key of an index, and the tag of its content.
type Version = (Key, HeaderValue);

pub(super) struct Listings {
    parsed: SharedCache<Version, Arc<[Release]>, ByBytes>,
    filtered: SharedCache<(Version, String), Bytes, ByBytes>,
}

#[derive(Clone)]
struct ByBytes;

impl Weighter<Version, Arc<[Release]>> for ByBytes {
    fn weight(&self, _: &Version, releases: &Arc<[Release]>) -> u64 {
        releases
            .iter()
            .map(|it| ENTRY_BYTES + it.file.len() + it.version.len())
            .fold(ENTRY_BYTES, usize::saturating_add) as u64
    }
}

impl Weighter<(Version, String), Bytes> for ByBytes {
    fn weight(&self, (_, url): &(Version, String), content: &Bytes) -> u64 {
        (ENTRY_BYTES + url.len() + content.len()) as u64
    }
}

/// One version of an index. Its body is read only if a cache lacks what follows from it.
pub(super) struct Index<'a> {
    exchange: &'a Exchange<'a>,
    key: Key,
    package: String,
    format: &'static dyn IndexFormat,
    pub(super) head: Parts,
    body: Option<crate::provider::Body>,
    text: Bytes,
}

impl<'a> Index<'a> {
    pub(super) async fn open(
        exchange: &'a Exchange<'a>,
        key: Key,
        package: &str,
        format: &'static dyn IndexFormat,
        lifetime: Lifetime,
    ) -> Result<Self, MountError> {
        let (head, body) = Box::pin(exchange.whole(&key, lifetime)).await?.into_parts();
        Ok(Self { exchange, key, package: package.to_owned(), format, head, body: Some(body), text: Bytes::new() })
    }

    /// Gives it an `ETag` that depends on the `refused` releases.
    pub(super) fn retag(&mut self, refused: &Refused) {
        if let Some(tag) = self.head.headers.get_mut(header::ETAG).filter(|_| !refused.is_empty()) {
            *tag = format!("\"{}\"", short_hash(&format!("{tag:?}{refused:?}"))).parse().expect("it is hexadecimal");
        }
    }

    fn version(&self) -> Option<Version> {
        Some((self.key.clone(), self.head.headers.get(header::ETAG)?.clone()))
    }

    /// Calls `work` with the text and the package.
    async fn run<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&str, &str) -> Result<T, String> + Send + 'static,
    ) -> Result<T, MountError> {
        let exchange = self.exchange;
        if let Some(mut body) = self.body.take() {
            let is_document = self.head.headers.contains_key(DOCUMENT);
            let read = async {
                if is_document {
                    (_, body) = Stored::open(body).await?.render(exchange.mirror_url().unwrap_or_default()).await?;
                }
                body.collect().await.map_err(std::io::Error::other)
            };
            self.text = read.await.map_err(|error| exchange.failure(error))?.to_bytes();
        }
        let permit = exchange.site.rewrites.clone().acquire_owned().await;
        let text = self.text.clone();
        let package = self.package.clone();
        let task = compute(text.len(), move || {
            let _permit = permit;
            work(&String::from_utf8_lossy(&text), &package)
        });
        task.await.unwrap_or_else(|error| Err(error.to_string())).map_err(|reason| exchange.failure(reason))
    }
}

impl Listings {
    pub(super) fn new() -> Self {
        Self { parsed: SharedCache::new(CACHE_BYTES, 1, ByBytes), filtered: SharedCache::new(CACHE_BYTES, 1, ByBytes) }
    }

    pub(super) async fn releases(&self, index: &mut Index<'_>) -> Result<Arc<[Release]>, MountError> {
        let version = index.version();
        let format = index.format;
        let parse = index.run(move |text, package| format.list(text, package).map(Arc::from));
        if let Some(version) = version { self.parsed.get_or_insert_async(&version, parse).await } else { parse.await }
    }

    /// Returns the index without the `refused` releases. It must have their [tag](Index::retag).
    pub(super) async fn filtered(&self, index: &mut Index<'_>, refused: Refused) -> Result<Bytes, MountError> {
        let version = index.version();
        let url = index.exchange.mirror_url()?;
        let format = index.format;
        let filter = index.run(move |text, package| {
            let mut editor = Editor::new(text);
            if !refused.is_empty() {
                format.filter(&mut editor, package, &refused)?;
            }
            Ok(Bytes::from(editor.finish().body))
        });
        if let Some(version) = version {
            self.filtered.get_or_insert_async(&(version, url), filter).await
        } else {
            filter.await
        }
    }
}
