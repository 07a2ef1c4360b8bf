//! Parses and filters indexes on the blocking pool, once for each version.

use std::{io, sync::Arc};

use futures::TryStreamExt;
use http::{HeaderValue, header, response::Parts};
use http_body_util::BodyExt;
use quick_cache::Weighter;

use crate::{
    key::Key,
    provider::{Body, MountError, expiry::Lifetime, header_names::DOCUMENT},
    providers::{
        mirror::{
            document::{Editor, Stored},
            exchange::Exchange,
            releases::{IndexFormat, Refused, Release},
            site::short_hash,
        },
        parts::Spool,
    },
    util::memory::{Reservation, SharedCache},
};

/// The size of each of the two caches.
const CACHE_BYTES: u64 = 64 << 20;
const ENTRY_BYTES: usize = 128;
/// A larger filtered index goes to a file, because its clients would keep it in memory after its eviction.
const IN_MEMORY_BYTES_MAX: usize = 8 << 20;

/// The key of an index, and the tag of its content.
type Version = (Key, HeaderValue);
/// A version, the mirror's URL, and the file that is derived from the index, if that is wanted.
type Rendering = (Version, String, Option<String>);

pub(super) struct Listings {
    parsed: SharedCache<Version, Arc<[Release]>, ByBytes>,
    filtered: SharedCache<Rendering, Option<Spool>, ByBytes>,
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

impl Weighter<Rendering, Option<Spool>> for ByBytes {
    fn weight(&self, (_, url, file): &Rendering, content: &Option<Spool>) -> u64 {
        (ENTRY_BYTES + url.len() + file.as_ref().map_or(0, String::len) + content.as_ref().map_or(0, Spool::len)) as u64
    }
}

/// One version of an index. Its body is read only if a cache lacks what follows from it.
pub(super) struct Index<'a> {
    exchange: &'a Exchange<'a>,
    key: Key,
    package: String,
    format: &'static dyn IndexFormat,
    pub(super) head: Parts,
    body: Option<Body>,
    text: Spool,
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
        Ok(Self { exchange, key, package: package.to_owned(), format, head, body: Some(body), text: Spool::default() })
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
    ) -> Result<(T, Option<Reservation>), MountError> {
        let exchange = self.exchange;
        if let Some(body) = self.body.take() {
            let is_document = self.head.headers.contains_key(DOCUMENT);
            self.text = spool(exchange, body, is_document).await.map_err(|error| exchange.failure(error))?;
        }
        let package = self.package.clone();
        let task = exchange
            .site
            .spooler
            .parse(self.text.clone(), 1, move |text| work(&String::from_utf8_lossy(&text), &package));
        let (result, reservation) = task.await.map_err(|error| exchange.failure(error))?;
        Ok((result.map_err(|reason| exchange.failure(reason))?, reservation))
    }
}

/// Spools the text of an index, which may then have to wait for a memory reservation.
async fn spool(exchange: &Exchange<'_>, mut body: Body, is_document: bool) -> io::Result<Spool> {
    if is_document {
        (_, body) = Stored::open(body).await?.render(exchange.mirror_url().unwrap_or_default()).await?;
    }
    let mut chunks = body.into_data_stream();
    let mut writer = exchange.site.spooler.writer();
    while let Some(chunk) = chunks.try_next().await.map_err(io::Error::other)? {
        writer.write(&chunk).await;
    }
    Ok(writer.finish())
}

impl Listings {
    pub(super) fn new() -> Self {
        Self { parsed: SharedCache::new(CACHE_BYTES, 1, ByBytes), filtered: SharedCache::new(CACHE_BYTES, 1, ByBytes) }
    }

    pub(super) async fn releases(&self, index: &mut Index<'_>) -> Result<Arc<[Release]>, MountError> {
        let version = index.version();
        let format = index.format;
        let parse = async {
            let (releases, _) = index.run(move |text, package| format.list(text, package)).await?;
            Ok(Arc::from(releases))
        };
        if let Some(version) = version { self.parsed.get_or_insert_async(&version, parse).await } else { parse.await }
    }

    /// Returns the index without the `refused` releases. With `derived`, returns that file of the filtered index
    /// instead, if it exists. Call [`Index::retag`] with the same releases first.
    pub(super) async fn filtered(
        &self,
        index: &mut Index<'_>,
        refused: Refused,
        derived: Option<&str>,
    ) -> Result<Option<Spool>, MountError> {
        let url = index.exchange.mirror_url()?;
        let derived = derived.map(str::to_owned);
        let rendering = index.version().map(|version| (version, url, derived.clone()));
        let filter = filter(index, refused, derived);
        if let Some(rendering) = rendering {
            self.filtered.get_or_insert_async(&rendering, filter).await
        } else {
            filter.await
        }
    }
}

async fn filter(index: &mut Index<'_>, refused: Refused, derived: Option<String>) -> Result<Option<Spool>, MountError> {
    let format = index.format;
    let task = index.run(move |text, package| {
        let mut editor = Editor::new(text);
        if !refused.is_empty() {
            format.filter(&mut editor, package, &refused)?;
        }
        let content = editor.finish().body;
        Ok(match derived {
            Some(file) => format.derive(&content, &file).map(String::into_bytes),
            None => Some(content),
        })
    });
    let (content, _reservation) = Box::pin(task).await?;
    let Some(content) = content else { return Ok(None) };
    if content.len() <= IN_MEMORY_BYTES_MAX {
        return Ok(Some(Spool::in_memory(content)));
    }
    let mut writer = index.exchange.site.spooler.writer();
    Box::pin(writer.write(&content)).await;
    Ok(Some(writer.finish()))
}
