//! The `GOPROXY` protocol, including the checksum database if the origin proxies it.
//!
//! Keys are the paths, except that a module's version list has the module's own key. Go's hashes cover the files in a zip, not
//! the zip, so verification is left to the client.

mod tiles;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Response, StatusCode};

use self::tiles::Tile;
use crate::{
    provider::{Body, UpdateError},
    providers::{
        mirror::{
            exchange::{Exchange, Reply},
            fetch::{Fetch, Fetched},
            format::{Format, json_with},
            outage::driver::Equal,
            preset::{INDEX, Preset},
            rules::Lifetime,
            site::Site,
        },
        parts::plain,
    },
};

const LIST: &str = "/@v/list";
/// How many tiles are extended after one lookup.
const EXTENSIONS_MAX: usize = 128;
const SUMDB: &str = "sumdb/";

pub(super) struct Go;

#[async_trait]
impl Preset for Go {
    fn lifetime(&self, path: &str) -> Lifetime {
        let is_immutable = match path.strip_prefix(SUMDB) {
            Some(rest) => rest.split('/').nth(1) == Some("tile"),
            None => {
                path.split_once("/@v/").and_then(|(_, file)| file.rsplit_once('.')).is_some_and(|(v, _)| is_version(v))
            }
        };
        if is_immutable { Lifetime::Forever } else { INDEX }
    }

    fn resolve(&self, requested: &str) -> Option<String> {
        (!is_module(requested)).then(|| requested.strip_suffix(LIST).unwrap_or(requested).to_owned())
    }

    fn package<'p>(&self, path: &'p str) -> Option<&'p str> {
        path.split("/@").next()
    }

    /// The lookups and tiles of a checksum database would otherwise outnumber the modules.
    fn family<'p>(&self, path: &'p str) -> &'p str {
        match path.strip_prefix(SUMDB) {
            Some(rest) => &path[..SUMDB.len() + rest.find('/').unwrap_or(rest.len())],
            None => self.package(path).unwrap_or(path),
        }
    }

    fn format(&self, path: &str) -> Format {
        if is_module(path) {
            Format::Text(check_list)
        } else if path.ends_with(".info") || path.ends_with("/@latest") {
            Format::Text(|text| json_with(text, "Version"))
        } else {
            Format::NotHtml
        }
    }

    fn error(&self, _path: &str, status: StatusCode, message: &str) -> Option<Response<Body>> {
        Some(plain(status, format!("{message}\n")))
    }

    async fn companions(&self, site: &Site, path: &str, content: BoxFuture<'_, Option<Bytes>>) -> Vec<Vec<String>> {
        let Some((log, _)) = path.split_once("/lookup/").filter(|_| path.starts_with(SUMDB)) else { return Vec::new() };
        let size = content.await.and_then(|lookup| tiles::tree_size(&lookup));
        let Some(size) = size.filter(|size| Some(*size) > site.logs.get(log)) else { return Vec::new() };
        site.logs.insert(log.to_owned(), size);
        let held = site.held_paths(&[log, tiles::FOLDER].concat()).await;
        let missing = tiles::extensions(held.iter().filter_map(|path| Some(Tile::parse(path)?.1)), size);
        // An origin may delete a partial tile once it is full.
        missing.iter().rev().take(EXTENSIONS_MAX).map(|tile| vec![tile.path(log), tile.full().path(log)]).collect()
    }

    async fn respond(&self, exchange: &Exchange<'_>) -> Reply {
        let current = Box::pin(exchange.serve(exchange.key));
        exchange.with_fallback(current, &mut Equal(Box::pin(cut_from_wider_tile(exchange)))).await
    }

    async fn fetch(&self, fetch: Fetch<'_>) -> Result<Fetched, UpdateError> {
        fetch.file(&[fetch.path, if is_module(fetch.path) { LIST } else { "" }].concat()).await
    }
}

async fn cut_from_wider_tile(exchange: &Exchange<'_>) -> Option<Reply> {
    let (log, tile) = Tile::parse(exchange.path).filter(|(log, _)| log.starts_with(SUMDB))?;
    let wider = tile.wider().map(|wider| wider.path(log)).find(|path| exchange.site.holds(path))?;
    let (head, hashes) = exchange.site.open_held(&wider).await?.into_parts();
    Some(Ok(exchange.substitute(head, hashes.get(..tile.bytes())?.to_vec().into())))
}

/// A module without tags has an empty list. Clients skip the lines that they do not understand.
fn check_list(text: &str) -> Result<(), String> {
    let is_list =
        text.trim().is_empty() || text.lines().filter_map(|line| line.split_whitespace().next()).any(is_version);
    if is_list { Ok(()) } else { Err("it is not a list of versions".to_owned()) }
}

fn is_module(path: &str) -> bool {
    !path.contains("/@") && !path.starts_with(SUMDB)
}

/// Distinguishes a canonical version from a query, such as a branch or `v1.2`.
fn is_version(text: &str) -> bool {
    let core = text.strip_prefix('v').and_then(|rest| rest.split(['-', '+']).next()).unwrap_or_default();
    core.split('.').count() == 3 && core.split('.').all(|number| number.parse::<u64>().is_ok())
}
