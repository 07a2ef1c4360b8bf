//! Prepares the access to a repository's origin: allow list, address pinning and credentials.

use std::{
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use http::{Request, Response};
use tokio::time::Instant;
use url::Url;

use super::{template::Remote, templates::Origins};
use crate::{
    key::Key,
    provider::{Body, UpdateError, async_trait},
    providers::{
        AllowList, OriginCredentials,
        credentials::{Secret, helper::Call},
        git::{
            app::Tokens,
            path,
            process::{program::Program, tools::Tools},
        },
        origin::{
            client::{OriginHttp, Target},
            egress::{REFUSED, public_addresses},
            error::parse_url,
            hosts::KnownHosts,
            proxy::Proxy,
            transport::{Reach, Transport},
            upstreams::UpstreamUrls,
        },
    },
    util::ttl_map::TtlMap,
};

const HIDDEN_CAUSE_TTL: Duration = Duration::from_secs(60);
/// As long as a node caches an absence by default.
const DENIAL_TTL: Duration = Duration::from_secs(30);

/// Why a GitHub App has no token for a repository, which is then requested anonymously.
pub(crate) struct NotInstalled(pub(crate) String);

/// Decides which origins may be contacted, and sends requests to them.
pub(crate) struct OriginClient {
    pub(crate) origins: Origins,
    pub(crate) allow: AllowList,
    pub(crate) credentials: OriginCredentials,
    pub(in crate::providers::git) tokens: Tokens,
    /// Whether a host taken from a key may resolve to a private address.
    pub(crate) private_origins: bool,
    pub(crate) program: Program,
    pub(crate) upstreams: Option<Arc<UpstreamUrls>>,
    pub(crate) hosts: Arc<KnownHosts>,
    /// Whether each recently listed origin supports protocol version 2.
    pub(crate) has_ls_refs: Mutex<TtlMap<String, bool, Instant>>,
    /// The causes of recent errors that were [redacted](redact).
    pub(crate) hidden_causes: Mutex<TtlMap<Key, Option<&'static str>, Instant>>,
    /// The repositories that recently counted as missing because the origin denied an anonymous request.
    pub(crate) denials: Mutex<TtlMap<Key, (), Instant>>,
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

    /// Adds the node's credentials to `remote`.
    pub(crate) async fn authenticate(
        &self,
        remote: &mut Remote,
        url: &Url,
    ) -> Result<Option<NotInstalled>, UpdateError> {
        if remote.scheme.is_http() && remote.authorization.is_none() {
            remote.authorization = match self.credentials.of(url) {
                None => None,
                Some(Secret::Header(header)) => Some(header),
                Some(Secret::Helper(helper)) => {
                    let fill = |call| Box::pin(self.program.clone().fill_credential(call));
                    Some(self.credentials.helpers.authorization(Call::new(helper, url), fill).await?)
                }
                Some(Secret::App(app)) => match self.tokens.of(&self.program.tools, &app, url).await {
                    Err(UpdateError::Forbidden(reason)) => return Ok(Some(NotInstalled(reason))),
                    token => Some(token?),
                },
            };
        }
        Ok(None)
    }

    /// Makes the next request get a new token, after the origin has rejected that of `remote`.
    pub(crate) fn reject(&self, remote: &Remote, url: &Url) {
        self.tokens.invalidate(url);
        if let Some(rejected) = &remote.authorization {
            self.credentials.helpers.reject(rejected);
        }
    }

    /// Looks for another token after a 404. An app keeps that of the owner, so a deleted repository stays "not found".
    pub(super) async fn renew(&self, remote: &Remote, url: &Url) {
        match self.credentials.of(url) {
            Some(Secret::App(app)) if remote.authorization.is_some() => {
                let _ = self.tokens.request(&self.program.tools, &app, url).await;
            }
            _ => self.reject(remote, url),
        }
    }

    /// Like [`redact`], and keeps the kind of the cause for the operator.
    pub(super) fn hide_cause(&self, key: &Key, error: UpdateError) -> UpdateError {
        let cause = kind_of_cause(&error.to_string());
        let mut causes = self.hidden_causes.lock().expect("no panic under this lock");
        causes.insert(key.clone(), cause, Instant::now(), HIDDEN_CAUSE_TTL);
        redact(key, error)
    }

    pub(crate) fn hidden_cause(&self, key: &Key) -> Option<&'static str> {
        *self.hidden_causes.lock().expect("no panic under this lock").get(key, Instant::now())?
    }

    pub(super) fn note_denial(&self, key: &Key) {
        self.denials.lock().expect("no panic under this lock").insert(key.clone(), (), Instant::now(), DENIAL_TTL);
    }

    /// Returns whether a recent "not found" for `key` was a denial.
    pub(crate) fn was_denied(&self, key: &Key) -> bool {
        self.denials.lock().expect("no panic under this lock").get(key, Instant::now()).is_some()
    }

    /// Pins the addresses of a host that was taken from a key. Returns the URL of `remote`.
    pub(crate) async fn pin_host(&self, remote: &mut Remote) -> Result<Url, UpdateError> {
        let url = parse_url(&remote.url)?;
        if remote.host_from_key && !self.private_origins {
            remote.addresses = pin(&url).await?;
        }
        Ok(url)
    }

    /// Returns the HTTP client for `remote`, whose URL is `origin`.
    pub(crate) fn http(&self, origin: Url, remote: &Remote, target: Target) -> OriginHttp {
        // A proxy was to check it, but a redirect to HTTPS may have none.
        let is_unchecked = remote.host_from_key && !self.private_origins && remote.addresses.is_empty();
        OriginHttp {
            transport: Arc::new(ThroughTools(self.program.tools.clone())),
            target,
            origin,
            reach: if is_unchecked { Reach::Public } else { Reach::pinned(&remote.addresses) },
            authorization: remote.authorization.clone(),
            credentials: None,
            private_origins: self.private_origins,
            upstreams: self.upstreams.clone(),
            hosts: self.hosts.clone(),
        }
    }

    /// Returns whether `remote` answers commands of protocol version 2 over HTTP, if a recent listing has shown that.
    pub(crate) fn speaks_version_2(&self, remote: &Remote) -> Option<bool> {
        if !remote.scheme.is_http() {
            return Some(false);
        }
        self.has_ls_refs.lock().expect("no panic under this lock").get(&remote.origin, Instant::now()).copied()
    }

    /// Returns the upstream nodes, if `url` is on one of them.
    pub(crate) fn upstreams_of(&self, url: &str) -> Option<Arc<UpstreamUrls>> {
        self.upstreams.clone().filter(|upstreams| upstreams.contains(url))
    }
}

#[derive(Debug)]
struct ThroughTools(Arc<dyn Tools>);

#[async_trait]
impl Transport for ThroughTools {
    async fn send(&self, mut request: Request<Bytes>) -> Result<Response<Body>, UpdateError> {
        let addresses = match request.extensions_mut().remove().unwrap_or_default() {
            Reach::Any => Vec::new(),
            Reach::Public => pin(&parse_url(&request.uri().to_string())?).await?,
            Reach::Only(addresses) => addresses,
        };
        self.0.ask(request, &addresses).await.map_err(UpdateError::Unavailable)
    }
}

/// Resolves an untrusted host to public addresses. Returns none if a proxy resolves it.
async fn pin(url: &Url) -> Result<Vec<SocketAddr>, UpdateError> {
    if Proxy::of(url).is_some() {
        return Ok(Vec::new());
    }
    let host = url.host_str().unwrap_or_default();
    let port = url.port_or_known_default().unwrap_or_default();
    public_addresses(host, port).await.map_err(|error| match error.kind() {
        std::io::ErrorKind::PermissionDenied => UpdateError::Forbidden(REFUSED.to_owned()),
        _ => UpdateError::Unavailable(format!("cannot resolve {host}")),
    })
}

/// Names the step that has failed, by a message of git or of the node's own client.
fn kind_of_cause(message: &str) -> Option<&'static str> {
    const KINDS: [(&[&str], &str); 4] = [
        (&["credential helper"], "the credential helper fails; see the node's log"),
        (&["certificate"], "the TLS certificate is not accepted; see the node's log, and --origin-ca"),
        (&[" proxy", "tunnel", "socks"], "the proxy fails or refuses the connection; see the node's log"),
        (&["not resolve", "dns:"], "DNS does not resolve the host"),
    ];
    let message = message.to_ascii_lowercase();
    KINDS.into_iter().find(|(words, _)| words.iter().any(|word| message.contains(word))).map(|(_, kind)| kind)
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
