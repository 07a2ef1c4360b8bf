//! Fetches the deny rules of an upstream tier, and translates them to this cluster's keys.
//!
//! ```text
//!   https://cache.example/behind/proxy/pypi/simple/     the origin's URL
//!                        \____________/\___/            the upstream's root, which has `-/deny`; the prefix of its keys
//! ```

use std::sync::Arc;

use async_trait::async_trait;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use percent_encoding::percent_decode_str;
use serde::{Deserialize, de::DeserializeOwned};
use url::Url;

use super::{
    client::{OriginHttp, Target, read_body, request},
    error::{OriginError, host, successful},
    identity,
};
use crate::provider::{
    STALE_PREFIX, UpdateError,
    deny::{
        glob::after_prefix,
        inherited::{UpstreamRule, UpstreamRules},
    },
    tier::{HostKind, HttpOrigin, Progress, is_marked},
};

/// The size limit of a deny list. It allows for a full catalog with the longest patterns and reasons.
const LIST_BYTES_MAX: usize = 128 << 20;

/// How the path of an origin's URL relates to the upstream's keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum KeyLayout {
    /// The path is the prefix of the keys.
    Paths,
    /// The path may end with `simple/`.
    Python,
    /// A rule without a folder names a package in all folders of its mirror.
    NamesInFiles,
    /// The path may contain `v2/`, and may leave the choice of the mirror to the upstream.
    Registry,
}

/// An origin whose keys have `prefix` in this cluster. The rest of a key is appended to the path of its URL.
pub(crate) struct TierOrigin {
    pub(crate) http: OriginHttp,
    pub(crate) prefix: String,
    pub(crate) layout: KeyLayout,
}

impl TierOrigin {
    /// Describes a web server, whose URL is a folder with or without its final slash.
    #[cfg(feature = "files")]
    pub(crate) fn at_folder(http: &OriginHttp, prefix: &str, layout: KeyLayout) -> Arc<Self> {
        let mut http = http.clone();
        http.origin.set_path(&format!("{}/", http.origin.path().trim_end_matches('/')));
        Arc::new(Self { http, prefix: prefix.to_owned(), layout })
    }
}

#[derive(Deserialize)]
struct ListedRule {
    pattern: String,
    #[serde(default)]
    reason: String,
    /// Marks a pattern that is no rule, but one that this tier may read.
    #[serde(default)]
    readable: bool,
}

#[derive(Deserialize)]
struct ListedMirror {
    name: String,
    kind: String,
}

/// Maps the upstream's keys with the prefix `there` to those with `here` below the origin's prefix.
#[derive(Debug, PartialEq, Eq)]
struct Mapping {
    there: String,
    here: String,
    is_for_names_only: bool,
}

#[async_trait]
impl HttpOrigin for TierOrigin {
    fn fingerprint(&self) -> String {
        identity::fingerprint(&self.http.origin)
    }

    fn kind(&self) -> Option<HostKind> {
        self.http.hosts.kind_of(&self.http.origin)
    }

    async fn until_tier(&self) {
        self.http.hosts.until_tier(&self.http.origin).await;
    }

    async fn probe(&self) -> Result<HostKind, UpdateError> {
        let url = &self.http.origin;
        let response = self.http.send_once(url, request(Method::HEAD, headers())).await?;
        match response.status() {
            _ if is_marked(response.headers()) => Ok(HostKind::Tier),
            status @ (StatusCode::BAD_GATEWAY | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT) => {
                Err(OriginError::from_response(url, status, response.headers()).into())
            }
            _ => Ok(HostKind::Plain),
        }
    }

    async fn deny_rules(&self) -> Result<UpstreamRules, UpdateError> {
        // The prefix is no part of the upstream's keys.
        let path = self.http.origin.path().replacen(&format!("{STALE_PREFIX}/"), "/", 1);
        let mut refusal = UpdateError::NotFound;
        for (slash, _) in path.match_indices('/') {
            let (root, below) = path.split_at(slash + 1);
            match self.list(root, "deny").await {
                Ok(rules) => return self.translate(root, &percent_decode_str(below).decode_utf8_lossy(), rules).await,
                // A proxy may have the upstream further down.
                Err(UpdateError::NotFound) => {}
                Err(error @ (UpdateError::Denied(_) | UpdateError::Forbidden(_) | UpdateError::Unusable(_))) => {
                    refusal = error
                }
                Err(error) => return Err(error),
            }
        }
        Err(refusal)
    }
}

impl TierOrigin {
    /// Reads the admin route `name` below `root`.
    async fn list<T: DeserializeOwned>(&self, root: &str, name: &str) -> Result<Vec<T>, UpdateError> {
        let mut url: Url = self.http.origin.clone();
        url.set_path(&format!("{root}-/{name}"));
        url.set_query(None);
        // Admin responses lack the header that marks a tier. Use an empty `hosts`, so that the host is not recorded as a plain origin.
        let http = OriginHttp { hosts: Arc::default(), target: Target::File, ..self.http.clone() };
        let (responder, response) = http.send(&url, request(Method::GET, headers())).await?;
        if is_marked(response.headers()) {
            // The upstream has taken the path for a key.
            return Err(UpdateError::NotFound);
        }
        let body = read_body(&url, successful((responder, response))?.into_body(), LIST_BYTES_MAX).await?;
        serde_json::from_slice(&body)
            .map_err(|_| UpdateError::Unusable(format!("{} sent no valid /-/{name}", host(&url))))
    }

    async fn translate(&self, root: &str, below: &str, listed: Vec<ListedRule>) -> Result<UpstreamRules, UpdateError> {
        let mut registries = Vec::new();
        if self.layout == KeyLayout::Registry && default_registry_path(below).is_some() && !listed.is_empty() {
            let mirrors: Vec<ListedMirror> = self.list(root, "mirrors").await?;
            registries.extend(mirrors.into_iter().filter(|mirror| mirror.kind == "oci").map(|mirror| mirror.name));
        }
        let mappings = mappings(self.layout, below, &registries);
        let readable = listed.iter().any(|listed| listed.readable).then(Vec::new);
        let mut shown = UpstreamRules { rules: Vec::new(), readable };
        for ListedRule { pattern, reason, readable } in listed {
            for here in mappings.iter().flat_map(|mapping| mapping.apply(&pattern)) {
                let pattern = format!("{}{here}", self.prefix);
                match &mut shown.readable {
                    Some(patterns) if readable => patterns.push(pattern),
                    _ => shown.rules.push(UpstreamRule { pattern, reason: reason.clone() }),
                }
            }
        }
        Ok(shown)
    }
}

/// Returns headers that keep a tier from fetching anything, in case it takes the path for a key.
fn headers() -> HeaderMap {
    let mut headers = HeaderMap::from_iter([(header::PRAGMA, HeaderValue::from_static("no-cache"))]);
    Progress::ask(&mut headers);
    headers
}

impl Mapping {
    fn new(there: impl Into<String>, here: impl Into<String>) -> Self {
        Self { there: there.into(), here: here.into(), is_for_names_only: false }
    }

    fn apply(&self, pattern: &str) -> Vec<String> {
        let mut rests = after_prefix(pattern, &self.there);
        rests.retain(|rest| !(self.is_for_names_only && rest.contains('/')));
        rests.into_iter().map(|rest| format!("{}{rest}", self.here)).collect()
    }
}

/// `below` is the origin's path below the upstream's root. `registries` are the names of the upstream's `oci` mirrors.
fn mappings(layout: KeyLayout, below: &str, registries: &[String]) -> Vec<Mapping> {
    match layout {
        KeyLayout::Paths => vec![Mapping::new(below, "")],
        KeyLayout::Python => vec![Mapping::new(below.replace("/simple/", "/"), "")],
        KeyLayout::NamesInFiles => {
            let mirror = below.split_inclusive('/').next().unwrap_or_default();
            vec![Mapping::new(below, ""), Mapping { is_for_names_only: true, ..Mapping::new(mirror, "") }]
        }
        KeyLayout::Registry => match default_registry_path(below) {
            Some(images) => registry_mappings(images, registries),
            None => vec![Mapping::new(below.replacen("/v2/", "/", 1), "")],
        },
    }
}

/// Returns what precedes the names of images, if the path names no mirror before `v2/`.
fn default_registry_path(below: &str) -> Option<&str> {
    if below.is_empty() { Some("") } else { below.strip_prefix("v2/") }
}

/// An image is in the mirror that its first component names, or else in the default one.
fn registry_mappings(images: &str, registries: &[String]) -> Vec<Mapping> {
    let mut mappings = Vec::new();
    for name in registries {
        let folder = format!("{name}/");
        if images.starts_with(&folder) {
            return vec![Mapping::new(images, "")];
        }
        if images.is_empty() {
            mappings.push(Mapping::new(&folder, &folder));
        }
    }
    let default = if let [only] = registries { only } else { "oci" };
    mappings.push(Mapping::new(format!("{default}/{images}"), ""));
    mappings
}

#[cfg(test)]
mod tests {
    use super::{KeyLayout::*, *};

    #[test]
    fn a_rule_is_spelled_below_the_path_of_the_origin() {
        for (layout, below, rule, expected) in [
            (Paths, "", "org/repo", "org/repo"),
            (Paths, "npm/", "NPM/demo@1.0.1", "demo@1.0.1"),
            (Paths, "npm/", "pypi/demo", ""),
            (Paths, "files/dist/", "files/*.exe", "*.exe"),
            (Python, "pypi/simple/", "pypi/demo@1.0", "demo@1.0"),
            (NamesInFiles, "conda/main/", "conda/demo@1", "demo@1"),
            (NamesInFiles, "conda/main/", "conda/main/demo@1", "demo@1"),
            (NamesInFiles, "conda/main/", "conda/other/demo@1", ""),
            (Registry, "hub/v2/team/", "hub/team/app:1", "app:1"),
            (Registry, "v2/hub/", "hub/app:1", "app:1"),
            (Registry, "v2/team/", "hub/*@sha256:ab", "*@sha256:ab"),
            (Registry, "", "hub/app:1", "hub/app:1 app:1"),
        ] {
            let mappings = mappings(layout, below, &["hub".to_owned()]);
            let found = Vec::from_iter(mappings.iter().flat_map(|mapping| mapping.apply(rule)));
            assert_eq!(found.join(" "), expected, "{rule} below {below}");
        }
    }
}
