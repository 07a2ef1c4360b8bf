//! conda channels. Packages and the shards of an index are immutable.
//!
//! Clients request both beside the index, wherever the origin has them; see `repodata`.

use async_trait::async_trait;
use http::{Method, header};

use crate::{
    provider::{MountError, UpdateError, digest::is_hex, header_names::DOCUMENT},
    providers::mirror::{
        document::Link,
        escape::to_url,
        exchange::{Exchange, Reply},
        fetch::{Fetch, Fetched, Index},
        history::HashedIndex,
        preset::{INDEX, Preset, file_name},
        repodata::{self, JSON_BYTES_MAX, PACKAGES, SHARD_INDEX_BYTES_MAX, SHARDS},
        rewrite::Parser,
        rules::Lifetime,
    },
    route_error::RouteError,
};

/// The indexes of a folder, the smallest first.
const INDEXES: [&str; 3] = ["repodata_shards.msgpack.zst", "repodata.json.zst", "repodata.json"];

pub(super) struct Conda;

#[async_trait]
impl Preset for Conda {
    fn lifetime(&self, path: &str) -> Lifetime {
        if base_field(path).is_some() { Lifetime::Forever } else { INDEX }
    }

    fn is_text(&self, path: &str) -> bool {
        path.ends_with(".json")
    }

    fn hashed_index(&self, path: &str) -> Option<&'static dyn HashedIndex> {
        (file_name(path) == INDEXES[0]).then_some(&repodata::Shards)
    }

    fn is_probed(&self, path: &str) -> bool {
        parser(path).is_some()
    }

    async fn fetch(&self, fetch: Fetch<'_>) -> Result<Fetched, UpdateError> {
        match (index(&fetch, fetch.path.to_owned()), base_field(fetch.path)) {
            (Some(index), _) => fetch.document(&index).await,
            (_, Some(field)) => fetch_artifact(&fetch, field).await,
            _ => fetch.file(fetch.path).await,
        }
    }

    async fn respond(&self, exchange: &Exchange<'_>) -> Reply {
        if self.is_probed(exchange.path)
            && exchange.request.method == Method::HEAD
            && !exchange.cluster.is_held(exchange.key)
        {
            let mut response = exchange.serve(exchange.key).await?;
            // These would describe the stored form.
            for name in [DOCUMENT, header::CONTENT_LENGTH, header::ACCEPT_RANGES].iter() {
                response.headers_mut().remove(name);
            }
            return Ok(response);
        }
        if let Some(format) = self.hashed_index(exchange.path) {
            return Box::pin(exchange.open_generation(exchange.key, format, &|| Box::pin(exchange.serve_document())))
                .await;
        }
        if parser(exchange.path).is_some() {
            return exchange.serve_document().await;
        }
        if base_field(exchange.path).is_some() && !exchange.cluster.is_held_or_fetching(exchange.key) {
            Box::pin(cache_index(exchange)).await;
        }
        exchange.serve(exchange.key).await
    }
}

/// Caches an index for clients with a lock file, which request none. The fetch of the artifact reports a failure.
async fn cache_index(exchange: &Exchange<'_>) {
    let keys: Vec<_> = indexes_beside(exchange.path).filter_map(|path| exchange.site.key(&path).ok()).collect();
    if keys.iter().any(|key| exchange.cluster.is_held(key)) {
        return;
    }
    for key in keys {
        if !matches!(
            exchange.whole(&key, Lifetime::Forever).await,
            Err(MountError::Route(RouteError::NotFound { .. } | RouteError::Forbidden { .. }))
        ) {
            return;
        }
    }
}

/// Requests a package or a shard from the folder that `field` of its index names, or else from beside the index.
async fn fetch_artifact(fetch: &Fetch<'_>, field: &str) -> Result<Fetched, UpdateError> {
    let indexes: Vec<_> = indexes_beside(fetch.path).filter_map(|path| index(fetch, path)).collect();
    for index in &indexes {
        if let Some(base) = fetch.cached_link(index, field).await {
            return fetch_below(fetch, &base.url).await;
        }
    }
    // Indexes are large, and few name another folder.
    let fetched = fetch.file(fetch.path).await?;
    if fetched.is_dead_link() {
        for index in &indexes {
            match fetch.current_link(index, field).await {
                Err(UpdateError::NotFound | UpdateError::Denied(_)) => {}
                base => return fetch_below(fetch, &base?.url).await,
            }
        }
    }
    Ok(fetched)
}

async fn fetch_below(fetch: &Fetch<'_>, folder: &str) -> Result<Fetched, UpdateError> {
    if folder.is_empty() {
        return fetch.file(fetch.path).await;
    }
    fetch.follow(&Link { url: format!("{folder}{}", to_url(file_name(fetch.path))), digest: None }).await
}

/// Returns the field of an index that may name the folder of `path`, if that is a package or a shard.
fn base_field(path: &str) -> Option<&'static str> {
    let is_shard = file_name(path).strip_suffix(".msgpack.zst").is_some_and(|hash| is_hex(hash, 64));
    if is_shard { Some(SHARDS) } else { (path.ends_with(".conda") || path.ends_with(".tar.bz2")).then_some(PACKAGES) }
}

fn indexes_beside(path: &str) -> impl Iterator<Item = String> {
    let names = if base_field(path) == Some(SHARDS) { &INDEXES[..1] } else { &INDEXES[..] };
    names.iter().filter_map(|name| Some(format!("{}/{name}", path.rsplit_once('/')?.0)))
}

fn index(fetch: &Fetch<'_>, path: String) -> Option<Index> {
    Some(Index { parser: parser(&path)?, url: fetch.url(&path), path, other_url: None, variant: None, accept: "*/*" })
}

fn parser(path: &str) -> Option<Parser> {
    let (name, extension) = file_name(path).split_once('.')?;
    let is_json = matches!(name, "repodata" | "current_repodata" | "repodata_from_packages");
    Some(match (name, extension) {
        ("repodata_shards", "msgpack.zst") => {
            Parser::Binary { parse: repodata::sharded, bytes_max: SHARD_INDEX_BYTES_MAX, is_compressed: true }
        }
        (_, "json") if is_json => {
            Parser::Binary { parse: repodata::plain, bytes_max: JSON_BYTES_MAX, is_compressed: false }
        }
        (_, "json.zst") if is_json => {
            Parser::Binary { parse: repodata::compressed, bytes_max: JSON_BYTES_MAX, is_compressed: true }
        }
        _ => return None,
    })
}
