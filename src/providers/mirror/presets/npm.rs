//! The npm registry protocol.
//!
//! | request | key |
//! | --- | --- |
//! | `@scope%2fname`, `@scope/name` | `@scope/name`, with a variant for abbreviated metadata |
//! | `name/latest` | the same |
//! | `name/-/name-1.0.0.tgz` | `name/name-1.0.0.tgz` |
//!
//! Of the endpoints below `-/`, only those that say nothing about the node's own account are mirrored.

use std::collections::BTreeMap;

use async_trait::async_trait;
use http::{Response, StatusCode};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{json, value::RawValue};
use url::Url;

use crate::{
    provider::{Body, UpdateError},
    providers::mirror::{
        accept,
        digest::Digest,
        document::Editor,
        escape::{EMPTY, escape, to_url},
        exchange::{Exchange, Reply},
        fetch::{Fetch, Fetched, Index},
        format::Format,
        preset::{INDEX, Preset, file_name, json_response, segments},
        rewrite::{Parser, json},
        rules::Lifetime,
    },
};

const FULL: &str = "application/json";
const ABBREVIATED: &str = "application/vnd.npm.install-v1+json";
const PREFER_ABBREVIATED: &str = "application/vnd.npm.install-v1+json; q=1.0, application/json; q=0.8, */*";
/// The component `-`.
const DASH: &str = "%2D";
const SEARCH: &str = "%2D/v1/search";
const ENDPOINTS: [&str; 3] = ["%2D/ping", "%2D/npm/v1/keys", SEARCH];

pub(super) struct Npm;

#[async_trait]
impl Preset for Npm {
    fn lifetime(&self, path: &str) -> Lifetime {
        if is_tarball(path) { Lifetime::Forever } else { INDEX }
    }

    fn resolve(&self, requested: &str) -> Option<String> {
        if ENDPOINTS.contains(&requested) {
            return Some(requested.to_owned());
        }
        let requested = requested.replace("%2F-", "/%2D").replace("%2F", "/");
        let (package, rest) = split(&requested)?;
        match segments(rest)[..] {
            ["" | EMPTY] => Some(package.to_owned()),
            // Some registries repeat the scope.
            [DASH, file] | [DASH, _, file] if file.ends_with(".tgz") => Some(format!("{package}/{file}")),
            [version] => Some(format!("{package}/{version}")),
            _ => None,
        }
    }

    fn package<'p>(&self, path: &'p str) -> Option<&'p str> {
        split(path).map(|(package, _)| package)
    }

    fn forwards_query(&self, path: &str, _parameter: &str) -> bool {
        path == SEARCH
    }

    fn variant(&self, path: &str, accept: &str) -> Option<String> {
        split(path).filter(|(_, rest)| rest.is_empty())?;
        Some(accept::best(accept, [ABBREVIATED, FULL]).filter(|best| *best != FULL).unwrap_or_default().to_owned())
    }

    fn format(&self, _path: &str) -> Format {
        Format::NotHtml
    }

    fn unsupported(&self, url_path: &str) -> Option<&'static str> {
        url_path.contains("/-/npm/v1/security/").then_some("audit requests")
    }

    fn error(&self, _path: &str, status: StatusCode, message: &str) -> Option<Response<Body>> {
        Some(json_response(status, &json!({ "error": message })))
    }

    async fn fetch(&self, fetch: Fetch<'_>) -> Result<Fetched, UpdateError> {
        if ENDPOINTS.contains(&fetch.path) {
            return fetch.file(fetch.path).await;
        }
        let (package, rest) = split(fetch.path).filter(|(_, rest)| !rest.contains('/')).ok_or(UpdateError::NotFound)?;
        let version = if is_tarball(fetch.path) { "" } else { &fetch.path[package.len()..] };
        let index = Index {
            path: package.to_owned(),
            url: fetch.url(&(package.replace('/', "%2F") + version)),
            variant: Some((ABBREVIATED, PREFER_ABBREVIATED)),
            accept: FULL,
            parser: Parser::Text(rewrite),
        };
        if is_tarball(fetch.path) { fetch.artifact(&index, rest).await } else { fetch.document(&index).await }
    }

    async fn respond(&self, exchange: &Exchange<'_>) -> Reply {
        match split(exchange.path) {
            Some((package, _)) if is_tarball(exchange.path) => exchange.serve_artifact(package, ABBREVIATED).await,
            _ => exchange.serve_document().await,
        }
    }
}

/// Splits a path after its package name.
fn split(path: &str) -> Option<(&str, &str)> {
    let slashes = usize::from(path.starts_with('@'));
    let (package, rest) =
        path.match_indices('/').nth(slashes).map_or((path, ""), |(at, _)| (&path[..at], &path[at + 1..]));
    let is_valid = package.matches('/').count() == slashes && package != DASH && !package.starts_with('_');
    let has_escapes = || path.contains("%2F") || package.split(DASH).any(|part| part.contains('%'));
    (is_valid && !(path.contains('%') && has_escapes())).then_some((package, rest))
}

fn is_tarball(path: &str) -> bool {
    split(path).is_some_and(|(_, rest)| rest.ends_with(".tgz"))
}

/// The metadata of a package, or of one version.
#[derive(Deserialize)]
struct Metadata<'a> {
    name: Option<IgnoredAny>,
    /// An unpublished package has only this and its name.
    time: Option<IgnoredAny>,
    #[serde(borrow)]
    versions: Option<&'a RawValue>,
    version: Option<&'a RawValue>,
    dist: Option<Dist<'a>>,
}

#[derive(Deserialize)]
struct Version<'a> {
    #[serde(borrow)]
    dist: Option<Dist<'a>>,
}

#[derive(Deserialize)]
struct Dist<'a> {
    #[serde(borrow)]
    tarball: Option<&'a RawValue>,
    integrity: Option<String>,
    shasum: Option<String>,
}

/// Points each tarball at its conventional path, which `npm ci` requests whatever registry wrote the lock file.
pub(in crate::providers::mirror) fn rewrite(editor: &mut Editor<'_>, package: &str, url: &Url) -> Result<(), String> {
    let metadata: Metadata<'_> = json(editor.text)?;
    if metadata.versions.or(metadata.version).is_none() && metadata.name.and(metadata.time).is_none() {
        return Err("the JSON has no `versions`".to_owned());
    }
    let single = metadata.version.zip(metadata.dist);
    let mut versions = match metadata.versions.map(|raw| json::<BTreeMap<String, Version<'_>>>(raw.get())) {
        // In the metadata of one version, `versions` is whatever the author wrote.
        Some(Err(error)) if single.is_none() => return Err(error),
        versions => Vec::from_iter(versions.and_then(Result::ok).unwrap_or_default()),
    };
    if let Some((version, dist)) = single {
        versions.push((json(version.get())?, Version { dist: Some(dist) }));
    }
    for (version, Version { dist }) in versions {
        let Some(Dist { tarball: Some(tarball), integrity, shasum }) = dist else { continue };
        let file = format!("{}-{}.tgz", file_name(package), escape(&version));
        editor.replace_with_url(tarball.get(), &to_url(&format!("{package}/{DASH}/{file}")));
        let digest = integrity.as_deref().and_then(Digest::from_integrity).or_else(|| Digest::new("sha1", &shasum?));
        if let Ok(target) = url.join(&json::<String>(tarball.get())?) {
            editor.link(&file, target.as_str(), digest.as_ref());
        }
    }
    Ok(())
}
