//! Failover between the nodes of an upstream cluster.
//!
//! An error or a delay alone says nothing about a node: the cause may be the origin behind it, and then every node would have it.
//! So the node's health endpoints decide.

use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::{StreamExt, stream::FuturesUnordered};
use http::{HeaderValue, Request, Response};
use url::{Position, Url};

use super::{error::host, pool::Pool, transport::Transport};
use crate::{
    provider::tier::Relocate,
    providers::credentials::{OriginCredentials, scrub},
};

/// The first interval and timeout of the probes during a request. Failover then fits into the default validation timeout.
const PROBE_MIN: Duration = Duration::from_millis(750);
/// Both double up to this limit, so that a short pause does not abort a long clone.
const PROBE_MAX: Duration = Duration::from_secs(12);
const READY_TIMEOUT: Duration = Duration::from_secs(3);

/// The interchangeable nodes of a cluster that serves as an origin. Clones share which of them is in use.
///
/// Requests for an origin on any of these hosts go to the first one, and move to another when it fails. All receive the
/// credentials of the configured origin.
#[derive(Debug, Clone)]
pub struct UpstreamUrls {
    urls: Arc<[Url]>,
    current: Arc<AtomicUsize>,
    probes: Arc<Pool>,
}

/// Invalid upstream URLs. The message contains no password.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid upstream URLs: {0}")]
pub struct UpstreamUrlsError(String);

impl UpstreamUrls {
    /// Parses URLs such as `https://cache-1.example:8400`. `credentials` has the CAs to trust.
    ///
    /// # Errors
    /// A URL has more than a scheme, a host and a port, or HTTP and HTTPS are mixed.
    pub fn parse(urls: &[impl AsRef<str>], credentials: &OriginCredentials) -> Result<Self, UpstreamUrlsError> {
        let urls: Arc<[Url]> = urls.iter().map(|text| parse_base(text.as_ref())).collect::<Result<_, _>>()?;
        if urls.iter().any(|url| url.scheme() != urls[0].scheme()) {
            return Err(UpstreamUrlsError("use either http or https for all of them".to_owned()));
        }
        Ok(Self { urls, current: Arc::default(), probes: Pool::new(credentials.ca(), 1).into() })
    }

    /// Returns whether `url` is on one of the nodes.
    #[must_use]
    pub fn contains(&self, url: &str) -> bool {
        Url::parse(url).is_ok_and(|url| self.urls.iter().any(|node| node.origin() == url.origin()))
    }

    /// Moves a link from any node to the host of `origin`, so that the rules and credentials for that host apply.
    pub(super) fn normalize(&self, link: &Url, origin: &Url) -> Url {
        if self.contains(link.as_str()) && self.contains(origin.as_str()) { rebase(link, origin) } else { link.clone() }
    }

    /// Runs `attempt` with `url` at the current node. Repeats it at another one if the node hangs, or if the result `is_failure`
    /// and the node is not ready.
    pub(crate) async fn run<T, F: Future<Output = T>>(
        &self,
        url: &Url,
        attempt: impl Fn(Url) -> F,
        is_failure: fn(&T) -> bool,
    ) -> T {
        for _ in 1..self.urls.len() {
            let node = self.current.load(Relaxed);
            let result = tokio::select! {
                biased;
                result = attempt(rebase(url, &self.urls[node])) => result,
                () = self.replace_if_hanging(node) => continue,
            };
            if !is_failure(&result) || self.is_ready(node).await || !self.replace(node).await {
                return result;
            }
        }
        attempt(rebase(url, &self.urls[self.current.load(Relaxed)])).await
    }

    /// Completes once `node` has stopped responding and another one has taken over.
    async fn replace_if_hanging(&self, node: usize) {
        let mut interval = PROBE_MIN;
        loop {
            tokio::time::sleep(interval).await;
            if !self.probe(node, "/-/healthz", interval).await && self.replace(node).await {
                return;
            }
            interval = (interval * 2).min(PROBE_MAX);
        }
    }

    /// Switches to the first other node that reports ready. Returns false if there is none.
    async fn replace(&self, failed: usize) -> bool {
        let others = (0..failed).chain(failed + 1..self.urls.len());
        let mut probes: FuturesUnordered<_> =
            others.map(|node| async move { (node, self.is_ready(node).await) }).collect();
        while let Some((node, is_ready)) = probes.next().await {
            if is_ready {
                if self.current.compare_exchange(failed, node, Relaxed, Relaxed).is_ok() {
                    let from = host(&self.urls[failed]);
                    let to = host(&self.urls[node]);
                    tracing::warn!(from, to, "an upstream node is unavailable; failing over");
                }
                return true;
            }
        }
        false
    }

    async fn is_ready(&self, node: usize) -> bool {
        self.probe(node, "/-/readyz", READY_TIMEOUT).await
    }

    /// Accepts a client error, because a proxy may hide the admin API.
    async fn probe(&self, node: usize, path: &str, timeout: Duration) -> bool {
        let mut url = self.urls[node].clone();
        url.set_path(path);
        let Ok(request) = Request::get(url.as_str()).body(Default::default()) else { return false };
        tokio::time::timeout(timeout, self.probes.send(request)).await.is_ok_and(|result| !is_server_failure(&result))
    }
}

#[async_trait::async_trait]
impl Relocate for UpstreamUrls {
    async fn relocate(&self, location: &HeaderValue) -> Option<HeaderValue> {
        let url = Url::parse(location.to_str().ok().filter(|url| self.contains(url))?).ok()?;
        let node = self.current.load(Relaxed);
        if !self.is_ready(node).await {
            self.replace(node).await;
        }
        rebase(&url, &self.urls[self.current.load(Relaxed)]).as_str().parse().ok()
    }
}

/// Returns whether a request got no response or a server error.
pub(super) fn is_server_failure<B, E>(result: &Result<Response<B>, E>) -> bool {
    result.as_ref().map_or(true, |response| response.status().is_server_error())
}

fn parse_base(text: &str) -> Result<Url, UpstreamUrlsError> {
    let is_base =
        |url: &Url| ["http", "https"].iter().any(|scheme| url.as_str() == format!("{scheme}://{}/", host(url)));
    Url::parse(text).ok().filter(is_base).ok_or_else(|| {
        UpstreamUrlsError(format!(
            "{}: expected http://HOST[:PORT] or https://HOST[:PORT], without a user or path",
            scrub(text)
        ))
    })
}

fn rebase(url: &Url, node: &Url) -> Url {
    let text = [&node[..Position::BeforePath], &url[Position::BeforePath..]].concat();
    text.parse().expect("both parts come from HTTP URLs")
}
