//! Cargo's sparse index protocol.
//!
//! | request | key |
//! | --- | --- |
//! | `config.json` | the same, but clients get a generated one |
//! | `se/rd/serde` | `serde` |
//! | `crates/serde/1.0.0/download` | `serde/1.0.0` |

use async_trait::async_trait;
use http::{HeaderValue, Response, StatusCode, header};
use serde::Deserialize;
use serde_json::json;
use url::Url;

use crate::{
    provider::{Body, RequiresLogin, UpdateError, digest::Digest, tier::LowerTier},
    providers::mirror::{
        document::{Editor, Link},
        escape::to_url,
        exchange::{Exchange, Reply, copy_freshness},
        fetch::{Fetch, Fetched, Index},
        preset::{INDEX, Preset, is_name, json_response, segments},
        rewrite::{Parser, Rewrite, json},
        rules::Lifetime,
    },
};

const CONFIG: &str = "config.json";

pub(super) struct Cargo;

#[async_trait]
impl Preset for Cargo {
    fn lifetime(&self, path: &str) -> Lifetime {
        if path.contains('/') { Lifetime::Forever } else { INDEX }
    }

    fn resolve(&self, requested: &str) -> Option<String> {
        match segments(requested)[..] {
            [CONFIG] => Some(CONFIG.to_owned()),
            ["crates", name, version, "download"] if is_crate(name) => {
                Some(format!("{}/{version}", name.to_lowercase()))
            }
            [.., name] if is_crate(name) && to_url(requested) == format!("{}/{name}", prefix(name)) => {
                Some(name.to_lowercase())
            }
            _ => None,
        }
    }

    fn package<'p>(&self, path: &'p str) -> Option<&'p str> {
        path.split('/').next()
    }

    fn is_text(&self, _path: &str) -> bool {
        true
    }

    fn allows_leading_spaces(&self, path: &str) -> bool {
        is_crate(path)
    }

    fn lists_replaceable(&self, path: &str) -> bool {
        is_crate(path)
    }

    fn handshake(&self) -> Option<&'static str> {
        Some(CONFIG)
    }

    fn error(&self, _path: &str, status: StatusCode, message: &str) -> Option<Response<Body>> {
        Some(json_response(status, &json!({ "errors": [{ "detail": message }] })))
    }

    async fn fetch(&self, mut fetch: Fetch<'_>) -> Result<Fetched, UpdateError> {
        let config = index(CONFIG, fetch.url(CONFIG), read_config);
        let (name, version) = match segments(fetch.path)[..] {
            [CONFIG] => return fetch.document(&config).await,
            [name] if is_crate(name) => (name, None),
            [name, version] if is_crate(name) => (name, Some(version)),
            _ => return Err(UpdateError::NotFound),
        };
        let versions = index(name, fetch.url(&format!("{}/{name}", prefix(name))), list_versions);
        let Some(version) = version else { return fetch.document(&versions).await };
        let Link { url: spelling, digest } = match fetch.link(&versions, version).await {
            Err(UpdateError::NotFound | UpdateError::Unavailable(_) | UpdateError::Later { .. })
                if fetch.site.is_tier() == Some(true) =>
            {
                return fetch.unlisted(&fetch.url(&format!("crates/{name}/{version}/download"))).await;
            }
            link => link?,
        };
        let checksum = digest.as_ref().map_or("", |digest| &digest.hex);
        let url = download_url(&fetch.link(&config, "dl").await?.url, &spelling, version, checksum);
        // Unlike a link in a package's metadata, this host is the registry's own choice.
        if let Ok(url) = Url::parse(&url) {
            let credentials = fetch.site.client.http.authorization(&url).await?;
            fetch.headers.extend(credentials.map(|value| (header::AUTHORIZATION, value)));
        }
        fetch.follow(&Link { url, digest }).await
    }

    async fn respond(&self, exchange: &Exchange<'_>) -> Reply {
        match exchange.path {
            CONFIG => serve_config(exchange).await,
            path if path.contains('/') => exchange.serve(exchange.key).await,
            _ => exchange.serve_document().await,
        }
    }
}

async fn serve_config(exchange: &Exchange<'_>) -> Reply {
    // Keeps the origin's `dl` current for the downloads that follow.
    let stored = exchange.whole(exchange.key, exchange.policy.lifetime(exchange.key)).await?;
    let url = exchange.mirror_url()?;
    let requires_login = exchange.request.extensions.get::<RequiresLogin>().is_some();
    let config = json!({ "dl": format!("{url}/crates"), "api": url, "auth-required": requires_login });
    let mut response = json_response(StatusCode::OK, &config);
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    // A lower tier generates its own, and would otherwise cause a validation for each of its clients.
    if LowerTier::of(exchange.request).is_some() {
        copy_freshness(stored.headers(), response.headers_mut());
    }
    Ok(response)
}

fn index(path: &str, url: Url, rewrite: Rewrite) -> Index {
    Index { path: path.to_owned(), url, other_url: None, variant: None, accept: "*/*", parser: Parser::Text(rewrite) }
}

pub(in crate::providers::mirror) fn read_config(editor: &mut Editor<'_>, _: &str, _: &Url) -> Result<(), String> {
    #[derive(Deserialize)]
    struct Config {
        dl: String,
    }
    editor.link("dl", &json::<Config>(editor.text)?.dl, None);
    Ok(())
}

/// Records each version's checksum, and in place of a URL the crate's exact spelling.
pub(in crate::providers::mirror) fn list_versions(editor: &mut Editor<'_>, _: &str, _: &Url) -> Result<(), String> {
    #[derive(Deserialize)]
    struct Version {
        name: String,
        vers: String,
        cksum: String,
    }
    if editor.text.trim().is_empty() {
        return Err("the index file is empty".to_owned());
    }
    for line in editor.text.lines().filter(|line| !line.trim().is_empty()) {
        let Version { name, vers, cksum } = json(line)?;
        if is_crate(&name) && is_name(&vers, ".+-") {
            editor.link(&vers, &name, Digest::new("sha256", &cksum).as_ref());
        }
    }
    Ok(())
}

/// Expands the `dl` template.
fn download_url(template: &str, name: &str, version: &str, checksum: &str) -> String {
    let url = template
        .replace("{crate}", name)
        .replace("{version}", version)
        .replace("{prefix}", &prefix(name))
        .replace("{lowerprefix}", &prefix(name).to_lowercase())
        .replace("{sha256-checksum}", checksum);
    if url == template { format!("{template}/{name}/{version}/download") } else { url }
}

/// Returns the index folder of a crate.
fn prefix(name: &str) -> String {
    match name.len() {
        length @ ..=2 => length.to_string(),
        3 => format!("3/{}", &name[..1]),
        _ => format!("{}/{}", &name[..2], &name[2..4]),
    }
}

fn is_crate(name: &str) -> bool {
    is_name(name, "-_")
}
