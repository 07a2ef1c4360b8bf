//! The npm registry protocol.
//!
//! | request | key |
//! | --- | --- |
//! | `@scope%2fname`, `@scope/name` | `@scope/name`, with a variant for abbreviated metadata |
//! | `name/latest` | the same |
//! | `name/-/name-1.0.0.tgz` | `name/name-1.0.0.tgz` |
//! | `-/package/name/dist-tags` | `name/@dist-tags` |
//! | `-/npm/v1/attestations/name@1.0.0` | `name/@attestations@1.0.0` |
//!
//! Of the endpoints below `-/`, only those that say nothing about the node's own account are mirrored.

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use http::{Method, Response, StatusCode, header};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{json, value::RawValue};
use url::Url;

use crate::{
    provider::{Body, UpdateError, digest::Digest},
    providers::{
        mirror::{
            accept,
            document::Editor,
            escape::{EMPTY, from_url, to_url},
            exchange::{Exchange, Reply, select},
            fetch::{Fetch, Fetched, Index},
            format::Format,
            preset::{INDEX, Preset, file_name, json_response, segments},
            releases::npm::{self, DIST_TAGS},
            rewrite::{Parser, json},
            rules::Lifetime,
        },
        origin::client::request,
    },
};

const FULL: &str = "application/json";
const ABBREVIATED: &str = "application/vnd.npm.install-v1+json";
const PREFER_ABBREVIATED: &str = "application/vnd.npm.install-v1+json; q=1.0, application/json; q=0.8, */*";
/// The component `-`.
const DASH: &str = "%2D";
const SEARCH: &str = "%2D/v1/search";
const PING: &str = "%2D/ping";
const ENDPOINTS: [&str; 3] = [PING, "%2D/npm/v1/keys", SEARCH];
const AUDITS: [&str; 3] =
    ["%2D/npm/v1/security/advisories/bulk", "%2D/npm/v1/security/audits", "%2D/npm/v1/security/audits/quick"];
/// An install waits for its audit, and succeeds without it.
const AUDIT_TIMEOUT: Duration = Duration::from_secs(20);
const ATTESTATIONS: &str = "@attestations@";

pub(super) struct Npm;

#[async_trait]
impl Preset for Npm {
    fn lifetime(&self, path: &str) -> Lifetime {
        if is_tarball(path) { Lifetime::Forever } else { INDEX }
    }

    fn resolve(&self, requested: &str) -> Option<String> {
        if ENDPOINTS.contains(&requested) || AUDITS.contains(&requested) {
            return Some(requested.to_owned());
        }
        let requested = requested.replace("%2F-", "/%2D").replace("%2F", "/");
        if let Some(endpoint) = requested.strip_prefix("%2D/") {
            return resolve_endpoint(endpoint).filter(|path| split(path).is_some_and(|(_, rest)| !rest.contains('/')));
        }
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

    fn stand_in(&self, path: &str, _is_default: bool, accept: &str) -> Option<&'static str> {
        self.variant(path, accept).map(|_| ABBREVIATED)
    }

    fn is_text(&self, _path: &str) -> bool {
        true
    }

    fn allows_leading_spaces(&self, path: &str) -> bool {
        !ENDPOINTS.contains(&path)
    }

    fn lists_replaceable(&self, path: &str) -> bool {
        self.package(path) == Some(path)
    }

    fn reads_by_post(&self, path: &str) -> bool {
        AUDITS.contains(&path)
    }

    fn error(&self, _path: &str, status: StatusCode, message: &str) -> Option<Response<Body>> {
        Some(json_response(status, &json!({ "error": message })))
    }

    async fn fetch(&self, fetch: Fetch<'_>) -> Result<Fetched, UpdateError> {
        if ENDPOINTS.contains(&fetch.path) {
            return fetch.file(fetch.path).await;
        }
        let (package, rest) = split(fetch.path).filter(|(_, rest)| !rest.contains('/')).ok_or(UpdateError::NotFound)?;
        let name = package.replace('/', "%2F");
        if rest == DIST_TAGS {
            return fetch.file(&format!("{DASH}/package/{name}/dist-tags")).await;
        }
        if let Some(version) = rest.strip_prefix(ATTESTATIONS) {
            return fetch.file(&format!("{DASH}/npm/v1/attestations/{name}@{version}")).await;
        }
        let version = if is_tarball(fetch.path) { "" } else { &fetch.path[package.len()..] };
        let index = Index {
            path: package.to_owned(),
            url: fetch.url(&(name + version)),
            other_url: None,
            variant: Some((ABBREVIATED, PREFER_ABBREVIATED)),
            accept: FULL,
            parser: Parser::Text(rewrite),
        };
        if !is_tarball(fetch.path) {
            return fetch.document(&index).await;
        }
        let usual = fetch.url(&format!("{package}/{DASH}/{rest}"));
        match fetch.artifact(&index, rest, &usual).await? {
            Some(fetched) => Ok(fetched),
            // A registry's CDN serves a new tarball before it lists it.
            None => fetch.send(&usual).await,
        }
    }

    async fn respond(&self, exchange: &Exchange<'_>) -> Reply {
        match split(exchange.path) {
            Some((package, _)) if is_tarball(exchange.path) => exchange.serve_artifact(package, ABBREVIATED).await,
            _ if exchange.request.method == Method::POST => Box::pin(forward_audit(exchange)).await,
            _ => exchange.serve_document().await,
        }
    }
}

/// Resolves a path below `-/`.
fn resolve_endpoint(path: &str) -> Option<String> {
    if let Some(package) = path.strip_prefix("package/").and_then(|rest| rest.strip_suffix("/dist-tags")) {
        return Some(format!("{package}/{DIST_TAGS}"));
    }
    if let Some((package, version)) = path.strip_prefix("npm/v1/attestations/").and_then(|rest| rest.rsplit_once('@')) {
        return Some(format!("{package}/{ATTESTATIONS}{version}"));
    }
    path.strip_suffix(".tgz")?;
    match segments(path)[..] {
        [DASH, file] => Some(format!("{DASH}/{file}")),
        // npm 11 omits a package's name if the mirror has the same one.
        [file] => {
            let (end, _) = file[..file.find('.')?].rmatch_indices('-').next()?;
            Some(format!("{}/{file}", &file[..end]))
        }
        _ => None,
    }
}

/// Sends an audit to the origin. Its response is not cached. While the origin is down, it fails within a second.
async fn forward_audit(exchange: &Exchange<'_>) -> Reply {
    let Exchange { site, cluster, key, .. } = exchange;
    let content = [header::CONTENT_TYPE, header::CONTENT_ENCODING];
    let mut audit = request(Method::POST, select(&exchange.request.headers, &content));
    *audit.body_mut() = exchange.body.to_vec().into();
    let sent = async {
        cluster.pace(key).await?;
        site.client.http.send(&site.url(exchange.path), audit).await
    };
    // The audit's own silence is no failure of the origin: that service can hang while the registry works.
    let ping = site.key(PING).map_err(|error| exchange.failure(error))?;
    let sent = tokio::select! {
        biased;
        sent = tokio::time::timeout(AUDIT_TIMEOUT, sent) => sent.map_err(|_| exchange.failure("the audit timed out"))?,
        () = cluster.until_relay_fails(&ping) => return Err(exchange.failure(format!("{} does not respond", site.origin()))),
    };
    let (_, mut response) = sent.map_err(|error| error.at(cluster.node().clone(), (*key).clone()))?;
    let message = format!("{} responded with {}", site.origin(), response.status());
    match response.status().as_u16() {
        200..300 => *response.headers_mut() = select(response.headers(), &content),
        // Clients then try another endpoint.
        400 | 404 | 405 | 410 => response = json_response(response.status(), &json!({ "error": message })),
        _ => return Err(exchange.failure(message)),
    }
    *response.version_mut() = exchange.request.version;
    Ok(response)
}

/// Splits a path after its package name.
fn split(path: &str) -> Option<(&str, &str)> {
    let slashes = usize::from(path.starts_with('@'));
    let (package, rest) =
        path.match_indices('/').nth(slashes).map_or((path, ""), |(at, _)| (&path[..at], &path[at + 1..]));
    let is_endpoint = package == DASH && !rest.is_empty() && !rest.starts_with("%2D-");
    let is_valid = package.matches('/').count() == slashes && !is_endpoint && !package.starts_with('_');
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
    let mut aliases = Vec::new();
    for (version, Version { dist }) in versions {
        let Some(Dist { tarball: Some(tarball), integrity, shasum }) = dist else { continue };
        let file = npm::tarball(package, &version);
        editor.replace_with_url(tarball.get(), &to_url(&format!("{package}/{DASH}/{file}")));
        let digest = integrity.as_deref().and_then(Digest::from_integrity).or_else(|| Digest::new("sha1", &shasum?));
        if let Ok(target) = url.join(&json::<String>(tarball.get())?) {
            editor.link(&file, target.as_str(), digest.as_ref());
            // A lock file from the origin has this name.
            let original =
                from_url(file_name(target.path())).ok().filter(|name| *name != file && name.ends_with(".tgz"));
            aliases.extend(original.map(|name| (name, target, digest)));
        }
    }
    // The first link with a name counts, so an alias cannot hide another version.
    for (name, target, digest) in aliases {
        editor.link(&name, target.as_str(), digest.as_ref());
    }
    Ok(())
}
