//! The node's own HTTP requests to origins: allow list, address pinning, credentials and redirects.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode, header};
use url::Url;

use super::{template::Remote, templates::Origins, tiers::KnownTiers};
use crate::{
    key::Key,
    provider::{Body, UpdateError, tier::OriginCall},
    providers::{
        AllowList, OriginCredentials,
        credentials::Secret,
        egress_policy::{REDIRECTS_MAX, REFUSED, is_proxied, is_same_host, public_addresses},
        git::{app::Tokens, path, process::program::Program},
        upstream_urls::{UpstreamUrls, is_server_failure},
    },
};

/// The reason given when an origin redirects away from a repository.
pub(super) const SIGN_IN: &str = "the origin redirects to a sign-in page, or to another URL that is not a repository";

/// Decides which origins may be contacted, and sends requests to them.
pub(crate) struct OriginClient {
    pub(crate) origins: Origins,
    pub(crate) allow: AllowList,
    pub(crate) credentials: OriginCredentials,
    pub(in crate::providers::git) tokens: Tokens,
    /// Whether a host taken from a key may resolve to a private address.
    pub(crate) private_origins: bool,
    pub(crate) program: Program,
    pub(crate) upstreams: ArcSwapOption<UpstreamUrls>,
    pub(crate) tiers: KnownTiers,
}

impl OriginClient {
    /// Returns the remote of a repository.
    ///
    /// # Errors
    /// The allow list or the template forbids the key.
    pub(crate) fn allowed(&self, repository: &Key) -> Result<Remote, UpdateError> {
        self.allow.check(repository)?;
        let remote = path::check(repository).and_then(|()| self.origins.remote(repository));
        remote.map_err(|error| UpdateError::Forbidden(error.to_string()))
    }

    /// Adds pinned addresses and the node's credentials to `remote`. Returns its URL.
    pub(crate) async fn prepare(&self, remote: &mut Remote) -> Result<Url, UpdateError> {
        let url = self.pin_host(remote).await?;
        if remote.scheme.is_http() && remote.authorization.is_none() {
            remote.authorization = self.authorization(&url).await?;
        }
        Ok(url)
    }

    /// Pins the addresses of a host that was taken from a key. Returns the URL of `remote`.
    pub(super) async fn pin_host(&self, remote: &mut Remote) -> Result<Url, UpdateError> {
        let url = Url::parse(&remote.url).map_err(|error| UpdateError::Failed(error.to_string()))?;
        if remote.host_from_key && !self.private_origins {
            remote.addresses = pin(&url).await?;
        }
        Ok(url)
    }

    async fn authorization(&self, url: &Url) -> Result<Option<HeaderValue>, UpdateError> {
        match self.credentials.of(url) {
            None => Ok(None),
            Some(Secret::Header(header)) => Ok(Some(header)),
            Some(Secret::Helper(helper)) => self.program.credential(&helper, url).await.map(Some),
            Some(Secret::App(app)) => self.tokens.of(&self.program.tools, &app, url).await.map(Some),
        }
    }

    /// Sends a request with the remote's credentials. The caller ensures that it goes to the remote's host.
    async fn ask(&self, mut request: Request<Bytes>, remote: &Remote) -> Result<Response<Body>, String> {
        request.headers_mut().extend(remote.authorization.clone().map(|own| (header::AUTHORIZATION, own)));
        self.send(request, &remote.addresses).await
    }

    /// Sends one request, with failover if it is for an upstream node.
    pub(crate) async fn send(
        &self,
        mut request: Request<Bytes>,
        addresses: &[SocketAddr],
    ) -> Result<Response<Body>, String> {
        OriginCall::annotate(request.headers_mut(), Some(Duration::ZERO));
        let url = Url::parse(&request.uri().to_string()).map_err(|error| error.to_string())?;
        let attempt = |url: Url| {
            let mut request = request.clone();
            async move {
                *request.uri_mut() = url.as_str().parse::<http::Uri>().map_err(|error| error.to_string())?;
                self.program.tools.ask(request, &[]).await
            }
        };
        let mut response = match self.upstreams_of(url.as_str()) {
            Some(upstreams) => Box::pin(upstreams.run(&url, attempt, is_server_failure)).await?,
            None => self.program.tools.ask(request, addresses).await?,
        };
        OriginCall::observe(response.headers_mut());
        Ok(response)
    }

    /// Returns the upstream nodes, if `url` is on one of them.
    pub(crate) fn upstreams_of(&self, url: &str) -> Option<Arc<UpstreamUrls>> {
        self.upstreams.load_full().filter(|upstreams| upstreams.contains(url))
    }

    /// Sends `request`, following redirects on the same host. Returns the final URL and its response.
    ///
    /// # Errors
    /// The request failed, or was redirected to another host or a web page.
    pub(crate) async fn exchange(
        &self,
        mut request: Request<Bytes>,
        remote: &Remote,
    ) -> Result<(Url, Response<Body>), UpdateError> {
        let mut at = Url::parse(&request.uri().to_string()).map_err(|error| UpdateError::Failed(error.to_string()))?;
        for _ in 0..=REDIRECTS_MAX {
            let response = self.ask(request.clone(), remote).await.map_err(UpdateError::Unavailable)?;
            if !is_moved(response.status()) {
                return Ok((at, response));
            }
            let location = response.headers().get(header::LOCATION).and_then(|value| value.to_str().ok());
            let next = location.and_then(|location| at.join(location).ok());
            let next = next.ok_or_else(|| redirected("it has no valid Location header"))?;
            // The URL of a repository that has moved ends in the same endpoint.
            if next.path().rsplit('/').next() != at.path().rsplit('/').next() {
                return Err(UpdateError::Forbidden(SIGN_IN.to_owned()));
            }
            if !is_same_host(&at, &next) || !next.username().is_empty() || next.password().is_some() {
                return Err(redirected("it leads to another host or port"));
            }
            *request.uri_mut() = next.as_str().parse().map_err(|_| redirected("its target is not a valid URL"))?;
            at = next;
        }
        Err(redirected("too many redirects"))
    }
}

pub(crate) fn redirected(reason: &str) -> UpdateError {
    UpdateError::Unavailable(format!("the origin redirects, but the redirect cannot be followed: {reason}"))
}

/// Resolves an untrusted host to public addresses. Returns none if a proxy resolves it.
pub(crate) async fn pin(url: &Url) -> Result<Vec<SocketAddr>, UpdateError> {
    if is_proxied(url) {
        return Ok(Vec::new());
    }
    let (host, port) = (url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or_default());
    public_addresses(host, port).await.map_err(|error| match error.kind() {
        std::io::ErrorKind::PermissionDenied => UpdateError::Forbidden(REFUSED.to_owned()),
        _ => UpdateError::Unavailable(format!("cannot resolve {host}")),
    })
}

/// Moves the details of an error to the log, so that clients cannot use the node to probe hosts.
pub(crate) fn redact(key: &Key, error: UpdateError) -> UpdateError {
    match error {
        UpdateError::Unavailable(reason) | UpdateError::Failed(reason) | UpdateError::Loop(reason) => {
            tracing::info!(%key, reason, "fetching from the origin failed");
            UpdateError::Unavailable(
                "the request to the origin failed; see the log of the node that sent it".to_owned(),
            )
        }
        other => other,
    }
}

fn is_moved(status: StatusCode) -> bool {
    matches!(status.as_u16(), 301 | 302 | 303 | 307 | 308)
}
