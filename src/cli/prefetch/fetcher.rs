//! Fetches and pins one entry through a node.
//!
//! A key is updated, so its data stays inside the cluster. A URL is downloaded and discarded, because only a real request
//! reaches all the keys behind it, such as a branch of a model and then its file.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, bail, ensure};
use datad_gossip::{
    api::Mirror,
    internal::api::{Member, UpdatedKey},
};
use futures::{StreamExt, TryStreamExt, stream};
use reqwest::{Method, RequestBuilder, Response, StatusCode, header};
use tokio::time::Instant;
use url::Url;

use super::list::Target;
use crate::cli::{
    ask::typed,
    endpoint::{Connection, Endpoint, IN_PATH, gateway_url},
};

pub(super) const ANY: &str = "*/*";
pub(super) const NPM_TYPES: [&str; 2] = ["application/vnd.npm.install-v1+json", "application/json"];
pub(super) const PYPI_TYPES: &str = "application/vnd.pypi.simple.v1+json, text/html; q=0.1";
/// The concurrent downloads for one image or model.
const FILES_AT_ONCE: usize = 4;
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FetchedBy {
    Download,
    Update,
}

pub(super) struct Fetcher {
    pub(super) node: Connection,
    pub(super) mirrors: Vec<Mirror>,
    /// The hosts and ports that belong to the cluster. A URL's path means nothing at any other.
    authorities: Vec<String>,
    retry_for: Duration,
}

impl Fetcher {
    pub(super) async fn new(endpoint: &Endpoint, retry_for: Duration) -> anyhow::Result<Self> {
        let mirrors = typed(endpoint.get("mirrors", &[]).await?)?;
        // The client may lack the right to list them.
        let members: Vec<Member> = endpoint.get("members", &[]).await.and_then(typed).unwrap_or_default();
        let urls =
            members.iter().filter_map(|member| member.http.as_deref()).map(gateway_url).chain([endpoint.url().await]);
        let authorities = urls.filter_map(|url| Some(authority(&url.parse().ok()?))).collect();
        Ok(Self { node: endpoint.connect().await?, mirrors, authorities, retry_for })
    }

    pub(super) fn is_member(&self, url: &Url) -> bool {
        self.authorities.contains(&authority(url))
    }

    /// Sends a GET for a percent-encoded path.
    pub(super) async fn request(&self, path: &str, accept: &str) -> anyhow::Result<Response> {
        self.send(|| {
            self.node.request(Method::GET, path, &[]).header(header::ACCEPT, accept).header("sec-purpose", "prefetch")
        })
        .await
    }

    /// Fails unless the cluster stores the response.
    pub(super) async fn get(&self, path: &str, accept: &str) -> anyhow::Result<Response> {
        self.stored(self.request(path, accept).await?).await
    }

    pub(super) async fn warm(&self, path: &str, accept: &str) -> anyhow::Result<()> {
        read(self.get(path, accept).await?, |_| {}).await
    }

    pub(super) async fn get_if_present(&self, path: &str, accept: &str) -> anyhow::Result<Option<Response>> {
        let response = self.request(path, accept).await?;
        if matches!(response.status().as_u16(), 400 | 403..=406) {
            Ok(None)
        } else {
            self.stored(response).await.map(Some)
        }
    }

    pub(super) async fn warm_if_present(&self, path: &str, accept: &str) -> anyhow::Result<()> {
        let Some(response) = self.get_if_present(path, accept).await? else { return Ok(()) };
        read(response, |_| {}).await
    }

    pub(super) async fn warm_all(&self, paths: BTreeSet<String>) -> anyhow::Result<()> {
        stream::iter(paths)
            .map(Ok)
            .try_for_each_concurrent(FILES_AT_ONCE, async |path| self.warm(&path, ANY).await.context(path))
            .await
    }

    async fn stored(&self, response: Response) -> anyhow::Result<Response> {
        let response = self.node.successful(response).await?;
        let status = header_text(&response, "cache-status");
        ensure!(!status.contains("datad-gossip; fwd=bypass"), "the origin does not allow caching it; see --cache-rule");
        ensure!(!status.ends_with("datad-gossip; fwd=miss"), "the cluster has no space for it");
        Ok(response)
    }

    /// Fetches a single key or URL.
    pub(super) async fn fetch(&self, target: &Target) -> anyhow::Result<FetchedBy> {
        let kind = self.mirror_kind(&target.path);
        if target.node.is_none() && kind.is_none() {
            return self.update(target).await;
        }
        let url =
            format!("{}{}", target.path, target.query.as_ref().map(|query| format!("?{query}")).unwrap_or_default());
        for accept in media_types(kind, &target.path) {
            let response = self.request(&url, accept).await?;
            // Not every key can be downloaded: the root of a repository cannot, and a mirror's keys differ from its URLs.
            let may_be_key = target.node.is_none() || (kind.is_none() && self.is_repository_root(target, &response));
            if response.status().is_client_error() && may_be_key {
                return self.update(target).await;
            }
            read(self.stored(response).await?, |_| {}).await?;
        }
        Ok(FetchedBy::Download)
    }

    pub(super) async fn pin(&self, target: &Target, fetched_by: FetchedBy, replicas: Option<u8>) -> anyhow::Result<()> {
        let path = format!("-/pins/{}", target.path);
        let replicas = replicas.map(|count| count.to_string());
        let url_query =
            (fetched_by == FetchedBy::Download).then(|| ("url-query", target.query.as_deref().unwrap_or_default()));
        let query: Vec<_> = replicas.as_deref().map(|count| ("replicas", count)).into_iter().chain(url_query).collect();
        self.node.json(self.send(|| self.node.request(Method::PUT, &path, &query)).await?).await.map(drop)
    }

    async fn update(&self, target: &Target) -> anyhow::Result<FetchedBy> {
        let path = format!("-/update/{}", target.path);
        let response = self.send(|| self.node.request(Method::POST, &path, &[("wait", "true")])).await?;
        let updated: UpdatedKey = typed(self.node.json(response).await?)?;
        match updated.replicas.iter().find_map(|replica| Some((&replica.node, replica.error.as_ref()?))) {
            Some((node, error)) => bail!("the replica on {node} was not updated: {error}"),
            None => Ok(FetchedBy::Update),
        }
    }

    /// Sends a request, and retries it when the node says to.
    async fn send(&self, request: impl Fn() -> RequestBuilder) -> anyhow::Result<Response> {
        let started = Instant::now();
        loop {
            let response = self.node.send(request()).await?;
            match retry_delay(&response) {
                Some(delay) if delay <= self.retry_for.saturating_sub(started.elapsed()) => {
                    tokio::time::sleep(delay).await
                }
                _ => return Ok(response),
            }
        }
    }

    pub(super) fn mirror_kind(&self, path: &str) -> Option<&str> {
        let (folder, _) = path.split_once('/')?;
        let is_at = |mirror: &&Mirror| mirror.name == folder || (mirror.kind == "oci" && folder == "v2");
        self.mirrors.iter().find(is_at).map(|mirror| mirror.kind.as_str())
    }

    /// The git provider rejects a download of a clone URL in plain text. Missing data gets a problem document.
    fn is_repository_root(&self, target: &Target, response: &Response) -> bool {
        let is_plain = header_text(response, "content-type").starts_with("text/plain");
        is_plain && target.query.is_none() && self.mirrors.iter().any(|mirror| mirror.kind == "git")
    }
}

/// Returns an `Accept` header for each variant of a URL that common clients request.
fn media_types(kind: Option<&str>, path: &str) -> &'static [&'static str] {
    match kind {
        Some("pypi") if path.contains("/simple/") => &[PYPI_TYPES],
        Some("npm") if !path.contains("/-/") => &NPM_TYPES,
        _ => &[ANY],
    }
}

pub(super) async fn read(mut response: Response, mut consume: impl FnMut(&[u8])) -> anyhow::Result<()> {
    while let Some(chunk) = response.chunk().await.context("the download was interrupted")? {
        consume(&chunk);
    }
    Ok(())
}

pub(super) fn encode(path: &str) -> String {
    percent_encoding::utf8_percent_encode(path, IN_PATH).to_string()
}

fn retry_delay(response: &Response) -> Option<Duration> {
    let is_temporary = matches!(
        response.status(),
        StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE | StatusCode::GATEWAY_TIMEOUT
    );
    let seconds = header_text(response, "retry-after").parse().unwrap_or_default();
    is_temporary.then(|| Duration::from_secs(seconds).max(RETRY_DELAY_MIN))
}

pub(super) fn header_text<'r>(response: &'r Response, name: &str) -> &'r str {
    response.headers().get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}

fn authority(url: &Url) -> String {
    let host = url.host_str().map(|host| if host == "localhost" { "127.0.0.1" } else { host });
    format!("{}:{}", host.unwrap_or_default(), url.port_or_known_default().unwrap_or_default())
}
