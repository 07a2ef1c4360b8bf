//! The pull side of the OCI distribution specification.
//!
//! | request | key |
//! | --- | --- |
//! | `v2/REPOSITORY/tags/list` | `REPOSITORY` |
//! | `v2/REPOSITORY/manifests/TAG` | `REPOSITORY/@tags/TAG`, a pointer to a digest |
//! | `v2/REPOSITORY/SECTION/DIGEST` | `REPOSITORY/@SECTION/DIGEST`, for manifests, blobs and referrers |
//!
//! Tags are resolved by HEAD, which registries do not count as a pull. Blobs are stored once for all repositories.

mod manifests;
mod tags;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use http::{HeaderMap, HeaderValue, Method, Response, StatusCode, header};
use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::{
    provider::{Body, UpdateError, digest::Digest},
    providers::{
        mirror::{
            accept,
            escape::EMPTY,
            exchange::{Exchange, Reply},
            fetch::{Fetch, Fetched},
            format::{Format, json_with},
            holdings::Holdings,
            outage::{cold::Variant, driver::Equal},
            preset::{INDEX, Preset, is_name, json_response, segments},
            registries::namespace,
            rules::Lifetime,
            site::Site,
        },
        origin::{client::Redirects, tokens::SentToken},
    },
};

const PING: &str = "@ping";
const CONTENT_DIGEST: &str = "docker-content-digest";
const MANIFEST: Format = Format::Text(|text| json_with(text, "schemaVersion"));
const MANIFEST_BYTES_MAX: usize = 4 << 20;
const MANIFEST_TYPES: [&str; 4] = [
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
];

pub(super) struct Oci;

#[async_trait]
impl Preset for Oci {
    fn is_verbatim(&self, _path: &str, _lifetime: Lifetime) -> bool {
        false
    }

    fn lifetime(&self, path: &str) -> Lifetime {
        if matches!(split(path), (_, "manifests" | "blobs", _)) { Lifetime::Forever } else { INDEX }
    }

    fn resolve(&self, requested: &str) -> Option<String> {
        let (repository, section, reference) = match &segments(requested)[..] {
            ["v2"] | ["v2", EMPTY] => return Some(PING.to_owned()),
            ["v2", repository @ .., section, reference] => (repository.join("/"), *section, *reference),
            _ => return None,
        };
        match (section, Digest::parse(reference)) {
            _ if !is_repository(&repository) => None,
            ("tags", _) if reference == "list" => Some(repository),
            ("manifests" | "blobs" | "referrers", Some(digest)) => Some(format!("{repository}/@{section}/{digest}")),
            ("manifests", None) if is_name(reference, "._-") => Some(format!("{repository}/@tags/{reference}")),
            _ => None,
        }
    }

    fn package<'p>(&self, path: &'p str) -> Option<&'p str> {
        Some(split(path).0)
    }

    fn forwards_query(&self, path: &str, parameter: &str) -> bool {
        matches!(split(path).1, "" | "referrers") && parameter != "ns"
    }

    /// Current clients accept all types, and share the default form.
    fn variant(&self, path: &str, accept: &str) -> Option<String> {
        (split(path).1 == "tags").then(|| {
            let types: Vec<_> = MANIFEST_TYPES.into_iter().filter(|name| accept::quality(accept, name) > 0.0).collect();
            if types == MANIFEST_TYPES { String::new() } else { types.join(",") }
        })
    }

    fn format(&self, path: &str) -> Format {
        match split(path).1 {
            "" => Format::Text(|text| json_with(text, "tags")),
            "referrers" => MANIFEST,
            _ => Format::Any,
        }
    }

    fn handshake(&self) -> Option<&'static str> {
        Some(PING)
    }

    fn error(&self, path: &str, status: StatusCode, message: &str) -> Option<Response<Body>> {
        let code = match status.as_u16() {
            404 if split(path).1 == "blobs" => "BLOB_UNKNOWN",
            404 if !split(path).1.is_empty() => "MANIFEST_UNKNOWN",
            404 => "NAME_UNKNOWN",
            403 => "DENIED",
            405 => "UNSUPPORTED",
            _ => "UNAVAILABLE",
        };
        Some(json_response(status, &json!({ "errors": [{ "code": code, "message": message }] })))
    }

    /// A registry issues a token for any name, and denies its use if the image is private or does not exist.
    fn refusal(&self, response: &Response<Body>, _has_credentials: bool) -> Option<(StatusCode, String)> {
        let challenge = response.headers().get(header::WWW_AUTHENTICATE).and_then(|value| value.to_str().ok());
        let is_denied =
            response.status() == StatusCode::FORBIDDEN || challenge.is_some_and(|it| it.contains("insufficient_scope"));
        (is_denied && response.extensions().get::<SentToken>().is_some())
            .then(|| (StatusCode::FORBIDDEN, String::new()))
    }

    fn content_id(&self, path: &str, _headers: &HeaderMap) -> Option<String> {
        let (_, "blobs", digest) = split(path) else { return None };
        manifests::is_strong(digest).then(|| digest.to_owned())
    }

    async fn listed_id(&self, site: &Site, path: &str) -> Option<String> {
        let (repository, _, digest) = split(path);
        manifests::lists(site, repository, digest).await.then(|| digest.to_owned())
    }

    async fn links_of(&self, path: &str, content: BoxFuture<'_, Option<Bytes>>) -> Vec<(String, String)> {
        let (repository, "manifests", _) = split(path) else { return Vec::new() };
        let manifest = content.await.and_then(|bytes| manifests::Manifest::parse(&bytes)).unwrap_or_default();
        manifest.blobs().map(|digest| (format!("{repository}/@blobs/{digest}"), digest.to_owned())).collect()
    }

    async fn holdings(&self, site: &Site, path: &str, target: &str, older: &Holdings) -> Holdings {
        manifests::holdings(site, split(path).0, target, older).await.unwrap_or_default()
    }

    async fn missing_part(&self, site: &Site, path: &str, target: &str, older: &str) -> Option<String> {
        manifests::missing_part(site, split(path).0, target, older).await
    }

    async fn fetch(&self, mut fetch: Fetch<'_>) -> Result<Fetched, UpdateError> {
        let (repository, section, reference) = split(fetch.path);
        fetch.is_bulk = section == "blobs";
        fetch.scope = Some(format!("repository:{repository}:pull"));
        if matches!(section, "tags" | "manifests") && !fetch.headers.contains_key(header::ACCEPT) {
            fetch.set(header::ACCEPT, &MANIFEST_TYPES.join(", "));
        }
        let has_root = segments(fetch.site.client.http.origin.path()).contains(&"v2");
        let base = if has_root { repository.to_owned() } else { format!("v2/{repository}") };
        match (section, Digest::parse(reference)) {
            _ if !is_repository(repository) => Err(UpdateError::NotFound),
            ("", _) => Ok(fetch.file(&format!("{base}/tags/list")).await?.paged()),
            ("tags", _) if is_name(reference, "._-") => {
                resolve_tag(&fetch, &format!("{base}/manifests/{reference}")).await
            }
            ("referrers", Some(digest)) => {
                let mut fetched = fetch.file(&format!("{base}/referrers/{digest}")).await?.paged();
                fetched.keep("oci-filters-applied");
                Ok(fetched)
            }
            ("manifests" | "blobs", Some(digest)) => {
                let mut fetched = request_content(&fetch, &format!("{base}/{section}/{digest}")).await?;
                fetched.store(CONTENT_DIGEST, digest.to_string());
                Ok(fetched.verified(Some(digest)))
            }
            _ => Err(UpdateError::NotFound),
        }
    }

    async fn respond(&self, exchange: &Exchange<'_>) -> Reply {
        let mut response = match split(exchange.path) {
            (PING, ..) => json_response(StatusCode::OK, &json!({})),
            (_, "tags", _) if !exchange.cluster.is_held(exchange.key) => {
                let current = Box::pin(tags::serve(self, exchange, exchange.policy.lifetime(exchange.key)));
                let open = |lifetime| tags::serve_other_variant(self, exchange, lifetime).boxed();
                exchange.with_fallback(current, &mut Variant::new(exchange, &open)).await?
            }
            (_, "tags", _) => Box::pin(tags::serve_held(self, exchange)).await?,
            (_, "blobs", _) => Box::pin(exchange.serve_shared(self)).await?,
            (_, "manifests", _) => exchange.serve_immutable(exchange.key).await?,
            (_, "referrers", _) => {
                // Clients filter the list themselves unless the response says that it is filtered.
                let all = exchange.site.key(exchange.path)?;
                let unfiltered =
                    async { if exchange.cluster.is_held(&all) { Some(exchange.serve(&all).await) } else { None } };
                exchange.with_fallback(Box::pin(exchange.serve(exchange.key)), &mut Equal(Box::pin(unfiltered))).await?
            }
            _ => exchange.serve(exchange.key).await?,
        };
        let headers = response.headers_mut();
        headers.insert("docker-distribution-api-version", HeaderValue::from_static("registry/2.0"));
        if let Some(namespace) = namespace(&exchange.request.uri).and_then(|name| name.parse().ok()) {
            headers.insert("oci-namespace", namespace);
        }
        Ok(response)
    }
}

/// Repeats a refused HEAD as GET, because some registries and their storage support nothing else.
async fn request_content(fetch: &Fetch<'_>, path: &str) -> Result<Fetched, UpdateError> {
    let fetched = fetch.file(path).await?;
    let is_refused = matches!(fetched.response.status().as_u16(), 400 | 403 | 405 | 501)
        && !fetched.response.headers().contains_key(header::RETRY_AFTER);
    if fetch.method == Method::HEAD && is_refused {
        return fetch.unconditional(Method::GET).file(path).await;
    }
    Ok(fetched)
}

async fn resolve_tag(fetch: &Fetch<'_>, path: &str) -> Result<Fetched, UpdateError> {
    let head = request_content(&fetch.unconditional(Method::HEAD), path).await?;
    if !head.response.status().is_success() {
        return Ok(head);
    }
    let digest = match head.header(CONTENT_DIGEST).and_then(Digest::parse) {
        Some(digest) => digest.to_string(),
        None => {
            let manifest = fetch.unconditional(Method::GET).file(path).await?.bytes(MANIFEST_BYTES_MAX).await?;
            MANIFEST.check(&head.url, &manifest)?;
            format!("sha256:{}", hex::encode(Sha256::digest(manifest)))
        }
    };
    let mut pointer = head.pointer(&digest)?;
    // A registry's redirect describes the tag, so it limits the lifetime.
    if let Some(redirects) = head.response.extensions().get::<Redirects>() {
        pointer.response.extensions_mut().insert(redirects.clone());
    }
    Ok(pointer)
}

/// Splits a key's path into repository, section and reference.
fn split(path: &str) -> (&str, &str, &str) {
    let (repository, rest) = path.split_once("/@").unwrap_or((path, ""));
    let (section, reference) = rest.split_once('/').unwrap_or((rest, ""));
    (repository, section, reference)
}

fn is_repository(name: &str) -> bool {
    is_name(name, "._-/") && !name.contains(char::is_uppercase)
}
