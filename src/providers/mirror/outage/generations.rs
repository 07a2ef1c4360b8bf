//! Stores the [`History`] of an index, and serves its substitute.
//!
//! A history is an immutable child key of its index, which names it in the header [`EARLIER`].

use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use headers::{ContentLength, ETag, HeaderMapExt, IfNoneMatch, LastModified};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header, response::Parts};

use super::{
    decide::Kind,
    driver::{Better, Fallback, staleness},
};
use crate::{
    key::Key,
    provider::{
        Body, empty, full,
        header_names::{AGE_MS, EARLIER},
    },
    providers::mirror::{
        choices::Question,
        exchange::{ALWAYS_VALIDATE, Exchange, Reply, select},
        history::{Generation, HashedIndex, History, Inventory, Substitute},
        site::{Site, short_hash},
    },
};

const HISTORY: &str = "/%23x-datad-history=";

pub(crate) fn is_history(key: &Key) -> bool {
    key.as_str().contains(HISTORY)
}

/// Adds the held copy of the index at `path` to its history, and returns the id of that.
pub(in crate::providers::mirror) async fn retire(
    site: &Site,
    path: &str,
    format: &'static dyn HashedIndex,
) -> Option<String> {
    let cluster = site.cluster()?;
    let (head, index) = site.open_held(path).await?.into_parts();
    let earlier = head.headers.get(EARLIER).and_then(|id| id.to_str().ok());
    let history = read(site, path, earlier.unwrap_or_default()).await.unwrap_or_default();
    let signature = match format.signature(path) {
        Some(path) => site.read_held(&path).await,
        None => None,
    };
    if !format.is_signed() {
        // Only held parts are kept, and the latest claims may still be on their way.
        cluster.sync().await;
    }
    let history = with_inventory(site, path, format, |it| it.retire(history, Generation { index, signature })).await?;
    let mut stored = Vec::new();
    ciborium::into_writer(&history, &mut stored).ok()?;
    let id = short_hash(&stored);
    let key = site.key(&format!("{path}{HISTORY}{id}")).ok()?;
    if cluster.is_held(&key) || cluster.store(&key, stored.into()).await {
        Some(id)
    } else {
        earlier.map(str::to_owned)
    }
}

async fn read(site: &Site, path: &str, id: &str) -> Option<History> {
    ciborium::from_reader(&*site.read_held(&format!("{path}{HISTORY}{id}")).await?).ok()
}

/// Runs `work` on the blocking pool, because an index may have tens of thousands of parts.
async fn with_inventory<T: Send + 'static>(
    site: &Site,
    path: &str,
    format: &'static dyn HashedIndex,
    work: impl FnOnce(Inventory<'_>) -> T + Send + 'static,
) -> Option<T> {
    let cluster = site.cluster()?;
    let prefix = site.prefix.clone();
    let is_held = move |part: &str| Key::new([&prefix, part].concat()).is_ok_and(|key| cluster.is_held(&key));
    let path = path.to_owned();
    let now = site.now();
    tokio::task::spawn_blocking(move || work(Inventory { format, path: &path, is_held: &is_held, now })).await.ok()
}

struct EarlierGeneration<'a> {
    exchange: &'a Exchange<'a>,
    key: &'a Key,
    format: &'static dyn HashedIndex,
    /// Of the current generation.
    head: Parts,
    has_changed: bool,
}

impl Exchange<'_> {
    /// Returns the index `key` as `open` gives it, or its substitute. That has its [`Generation`] as an extension.
    pub(crate) async fn open_generation<'a>(
        &self,
        key: &Key,
        format: &'static dyn HashedIndex,
        open: &(dyn Fn() -> BoxFuture<'a, Reply> + Sync),
    ) -> Reply {
        // The substitute of an unsigned index mixes generations.
        if !format.is_signed() && !self.may_serve_older() {
            return open().await;
        }
        let (head, content) = open().await?.into_parts();
        let mut earlier = EarlierGeneration { exchange: self, key, format, head: head.clone(), has_changed: false };
        let current = Box::pin(async { Ok(Response::from_parts(head, content)) });
        let reply = self.with_fallback(current, &mut earlier).await;
        // The client's next requests would get the parts of the new generation.
        if earlier.has_changed { open().await } else { reply }
    }

    /// Makes `content` the body of a substitute, with validators of its own.
    pub(crate) fn substitute(&self, mut head: Parts, content: Bytes) -> Response<Body> {
        let tag: ETag = format!("\"{}\"", short_hash(&content)).parse().expect("it is hexadecimal");
        let is_known =
            self.request.headers.typed_get::<IfNoneMatch>().is_some_and(|held| !held.precondition_passes(&tag));
        head.status = if is_known { StatusCode::NOT_MODIFIED } else { StatusCode::OK };
        head.headers = select(&head.headers, &[header::AGE, header::CACHE_CONTROL, header::CONTENT_TYPE, AGE_MS]);
        head.headers.typed_insert(tag);
        // Without a date, apt would ask for changes since its download, and keep the substitute.
        head.headers.typed_insert(LastModified::from(SystemTime::UNIX_EPOCH + Duration::from_secs(1)));
        head.headers.typed_insert(ContentLength(content.len() as u64));
        Response::from_parts(
            head,
            if is_known || self.request.method == Method::HEAD { empty() } else { full(content) },
        )
    }
}

impl EarlierGeneration<'_> {
    async fn choose(&self, in_outage: bool) -> Option<Substitute> {
        let site = self.exchange.site;
        let path = site.resource(self.key).path;
        let id = self.head.headers.get(EARLIER)?.to_str().ok()?;
        let choose = async {
            let history = read(site, path, id).await?;
            let current = site.read_held(path).await?;
            with_inventory(site, path, self.format, move |it| it.substitute(history, &current)).await?
        };
        let candidates = format!("{id} {:?}", self.head.headers.get(header::ETAG));
        site.substitutes.get(Question { index: self.key.clone(), candidates, in_outage }, Box::pin(choose)).await
    }
}

#[async_trait]
impl Fallback<Body> for EarlierGeneration<'_> {
    fn kind(&self) -> Kind {
        Kind::Earlier
    }

    fn index(&self) -> Option<&HeaderMap> {
        Some(&self.head.headers)
    }

    fn index_key(&self) -> Option<&Key> {
        Some(self.key)
    }

    fn is_for_content(&self) -> bool {
        false
    }

    async fn search(&mut self) -> Option<Better> {
        let substitute = self.choose(staleness(&self.head.headers).is_some()).await?;
        let missing = Vec::from_iter(substitute.missing.iter().filter_map(|path| self.exchange.site.key(path).ok()));
        Some(Better { missing: self.exchange.to_probe(&missing) })
    }

    async fn validate(&mut self) -> Option<HeaderValue> {
        let validated = self.exchange.whole(self.key, ALWAYS_VALIDATE).await.ok()?;
        self.has_changed = validated.headers().get(header::ETAG) != self.head.headers.get(header::ETAG);
        staleness(validated.headers())
    }

    async fn serve(&mut self) -> Option<Reply> {
        let Substitute { generation, .. } = self.choose(true).await?;
        self.has_changed = false;
        let mut response = self.exchange.substitute(self.head.clone(), generation.index.clone());
        response.extensions_mut().insert(generation);
        Some(Ok(response))
    }
}
