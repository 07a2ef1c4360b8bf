//! Authenticates requests against credentials that may change at any time.

use std::{
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use arc_swap::ArcSwap;
use headers::authorization::{Basic, Credentials};
use http::{HeaderMap, HeaderValue};
use tokio::time::Instant;
use tracing::{debug, warn};

use super::{
    access::{Access, Peer},
    jwt::{KeySet, TokenError},
    principal::Principal,
    rights::{Policy, Rights},
};
use crate::util::rate_limiter::Gcra;

/// Any client can cause a warning about a rejected JWT, so they are limited to one a second, after a burst.
const WARNING_INTERVAL: Duration = Duration::from_secs(1);
const WARNING_BURST: u32 = 30;
/// The lifetime of a session with a client certificate, whose expiry only a new handshake checks.
const CERTIFICATE_SESSION_TTL: Duration = Duration::from_secs(5 * 60);

/// The current admin token, host names and rights.
#[derive(Debug)]
pub(crate) struct Authenticator {
    pub(crate) access: ArcSwap<Access>,
    /// `None`: anyone may read, and only the operator may make changes.
    rights: Option<Rights>,
    warnings: Mutex<Gcra<Instant>>,
}

impl Authenticator {
    pub(crate) fn new(access: Access, rights: Option<Rights>) -> Self {
        Self { access: ArcSwap::from_pointee(access), rights, warnings: Mutex::default() }
    }

    /// Identifies the sender of a request. Waits only if its JWT may be signed with a new key.
    pub(crate) async fn authenticate(&self, peer: &Peer, headers: &HeaderMap, unix_ms: u64) -> Principal {
        let mut principal = self.identify(peer, headers, unix_ms);
        if principal.token_error.as_ref().is_some_and(TokenError::suggests_rotation)
            && let Some(remote) = principal.rights.as_ref().and_then(|policy| policy.remote_keys().cloned())
        {
            Box::pin(remote.refetch()).await;
            principal = self.identify(peer, headers, unix_ms);
        }
        if let Some(reason) = &principal.token_error {
            self.log_rejection(peer, reason);
        }
        principal
    }

    /// Returns whether an `Authorization` header contains a token of this cluster. Such a header must never reach an
    /// origin.
    pub(crate) fn is_cluster_token(&self, authorization: &HeaderValue) -> bool {
        let access = self.access.load();
        let policy = self.policy();
        let is_ours = |token: &str| {
            access.is_admin_token(token) || policy.as_ref().is_some_and(|policy| policy.recognizes(token.trim()))
        };
        match authorization.to_str().ok().and_then(|text| text.split_once(' ')) {
            Some((scheme, _)) if scheme.eq_ignore_ascii_case(Basic::SCHEME) => {
                Basic::decode(authorization).is_some_and(|basic| is_ours(basic.password()) || is_ours(basic.username()))
            }
            Some((_, token)) => is_ours(token),
            None => authorization.to_str().is_ok_and(is_ours),
        }
    }

    pub(crate) fn reload_rights(&self) -> io::Result<()> {
        self.rights.as_ref().map_or(Ok(()), Rights::reload)
    }

    fn identify(&self, peer: &Peer, headers: &HeaderMap, unix_ms: u64) -> Principal {
        self.access.load().principal(peer, headers, self.policy(), unix_ms)
    }

    fn policy(&self) -> Option<Arc<Policy>> {
        self.rights.as_ref().map(Rights::current)
    }

    fn version(&self) -> Version {
        Version { access: self.access.load_full(), rights: self.policy().map(|policy| (policy.keys(), policy)) }
    }

    fn log_rejection(&self, peer: &Peer, reason: &TokenError) {
        let mut warnings = self.warnings.lock().expect("no panic under this lock");
        let now = Instant::now();
        // An unknown token is normal where origins authorize clients.
        if *reason == TokenError::Unknown || warnings.delay(now) >= WARNING_INTERVAL * WARNING_BURST {
            debug!(%peer, %reason, "rejected a token");
        } else {
            warnings.acquire(WARNING_INTERVAL, now);
            warn!(%peer, %reason, "rejected a JWT");
        }
    }
}

/// Everything that authentication depends on, except the time.
struct Version {
    access: Arc<Access>,
    rights: Option<(Arc<KeySet>, Arc<Policy>)>,
}

impl PartialEq for Version {
    fn eq(&self, other: &Self) -> bool {
        let rights =
            |version: &Self| version.rights.as_ref().map(|(keys, policy)| (Arc::as_ptr(keys), Arc::as_ptr(policy)));
        Arc::ptr_eq(&self.access, &other.access) && rights(self) == rights(other)
    }
}

/// The credentials of a long-lived response, which must not outlive a revocation.
pub(crate) struct Session {
    peer: Peer,
    headers: HeaderMap,
    opened: Instant,
    cached: Option<(Version, Principal)>,
}

impl Session {
    pub(crate) fn new(peer: Peer, headers: HeaderMap) -> Self {
        Self { peer, headers, opened: Instant::now(), cached: None }
    }

    /// Returns whether the client has to connect again.
    pub(crate) fn is_expired(&self) -> bool {
        matches!(self.peer, Peer::Tcp { certified: Some(_), .. }) && self.opened.elapsed() >= CERTIFICATE_SESSION_TTL
    }

    /// Returns the principal that a new request would get. Verifies the credentials only if something has changed.
    pub(crate) fn principal(&mut self, auth: &Authenticator, unix_ms: u64) -> &Principal {
        let version = auth.version();
        self.cached.take_if(|(cached, principal)| {
            *cached != version || principal.expires_ms.is_some_and(|end| end <= unix_ms)
        });
        &self.cached.get_or_insert_with(|| (version, auth.identify(&self.peer, &self.headers, unix_ms))).1
    }
}
