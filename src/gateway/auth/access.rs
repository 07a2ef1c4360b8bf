//! Identifies the sender of a request, and validates its `Host` header.
//!
//! The operator presents the admin token, or connects to the node's private Unix socket. A loopback address proves
//! nothing, because a local proxy may forward any client's requests.
//!
//! To prevent DNS rebinding, changes and all requests to a loopback listener must use a known host name. A request
//! without a host is accepted: it cannot come from a browser.

use std::{
    collections::BTreeSet,
    fmt,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use headers::{
    Authorization, HeaderMapExt,
    authorization::{Basic, Bearer},
};
use http::{HeaderMap, StatusCode, header, request::Parts, uri::Authority};
use subtle::ConstantTimeEq;

use super::{
    principal::{Identity, Principal},
    rights::Policy,
    rules::Subject,
};
use crate::{
    gateway::{client_limits::Caller, problem::Problem},
    util::rate_limiter::subscriber,
};

/// How much of an unknown host name the error quotes.
const NAME_CHARS_SHOWN: usize = 100;

/// The client's end of a connection.
#[derive(Debug, Clone)]
pub(crate) enum Peer {
    /// A TCP connection.
    Tcp {
        from: SocketAddr,
        /// The address of this node that the client connected to.
        to: Option<IpAddr>,
        /// Whether the node listens on the loopback interface only.
        is_local: bool,
        /// Whether this node terminates TLS.
        is_encrypted: bool,
        /// The common name of the client certificate.
        certified: Option<Arc<str>>,
    },
    /// A connection to the node's Unix socket.
    Unix,
}

impl Peer {
    /// Returns the key for per-client limits.
    fn caller(&self, identity: &Identity) -> Caller {
        match (self, identity) {
            (Self::Unix, _) | (_, Identity::Operator) => Caller::Operator,
            (_, Identity::Subject(subject)) => Caller::Subject(subject.name.clone()),
            (Self::Tcp { from, .. }, Identity::Anonymous | Identity::Unknown) => Caller::Address(subscriber(from.ip())),
        }
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp { from, .. } => from.fmt(f),
            Self::Unix => f.write_str("unix socket"),
        }
    }
}

/// The admin token and the node's host names.
#[derive(Debug, Default)]
pub(crate) struct Access {
    pub(crate) token: Option<AdminToken>,
    pub(crate) names: BTreeSet<String>,
}

/// The operator's secret; `Debug` does not show it.
pub(crate) struct AdminToken(Vec<u8>);

impl AdminToken {
    pub(crate) fn new(token: &str) -> Self {
        Self(token.trim().as_bytes().to_vec())
    }

    fn is(&self, presented: &str) -> bool {
        !self.0.is_empty() && presented.trim().as_bytes().ct_eq(&self.0).into()
    }
}

impl fmt::Debug for AdminToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdminToken(..)")
    }
}

impl Access {
    pub(super) fn is_admin_token(&self, presented: &str) -> bool {
        self.token.as_ref().is_some_and(|token| token.is(presented))
    }

    /// Identifies the sender of a request.
    pub(crate) fn principal(
        &self,
        peer: &Peer,
        headers: &HeaderMap,
        rights: Option<Arc<Policy>>,
        unix_ms: u64,
    ) -> Principal {
        let bearer = headers.typed_get::<Authorization<Bearer>>();
        let basic = headers.typed_get::<Authorization<Basic>>();
        let presented = bearer.as_ref().map(Authorization::token).or(basic.as_ref().map(Authorization::password));
        // Cargo sends its token without a scheme. The admin token always needs one.
        let bare = || headers.get(header::AUTHORIZATION)?.to_str().ok().filter(|text| !text.contains(' '));
        let presented = presented.or_else(|| bare().filter(|token| !self.is_admin_token(token)));
        let mut expires_ms = None;
        let mut token_error = None;
        let identity = match (peer, presented) {
            (Peer::Unix, _) => Identity::Operator,
            // skopeo and podman answer a challenge like this when they have no login.
            (_, Some("")) if basic.as_ref().is_some_and(|basic| basic.username().is_empty()) => Identity::Anonymous,
            (_, Some(presented)) if self.is_admin_token(presented) => Identity::Operator,
            (_, Some(presented)) => match rights.as_ref().map(|policy| policy.verify(presented.trim(), unix_ms)) {
                Some(Ok(verified)) => {
                    expires_ms = verified.expires_ms;
                    Identity::Subject(verified.subject)
                }
                rejected => {
                    token_error = rejected.and_then(Result::err);
                    Identity::Unknown
                }
            },
            (_, None) if headers.contains_key(header::AUTHORIZATION) => Identity::Unknown,
            (Peer::Tcp { certified: Some(name), .. }, None) if rights.is_some() => {
                Identity::Subject(Subject::new(name.clone(), []).into())
            }
            (Peer::Tcp { .. }, None) => Identity::Anonymous,
        };
        // CSRF: a browser adds saved passwords and certificates to the requests of any page.
        let is_cross_site = bearer.is_none() && !matches!(peer, Peer::Unix) && is_cross_site(headers);
        Principal {
            caller: peer.caller(&identity),
            identity,
            rights,
            is_cross_site,
            expires_ms,
            token_error,
            has_admin_token: self.token.is_some(),
        }
    }

    /// Checks that a request is addressed to one of this node's host names.
    ///
    /// # Errors
    /// 421 Misdirected Request.
    pub(crate) fn check_host(&self, peer: &Peer, request: &Parts) -> Result<(), Problem> {
        let Peer::Tcp { to, .. } = peer else { return Ok(()) };
        let headers = request.headers.get_all(header::HOST).iter();
        let headers = headers.map(|value| value.to_str().ok().and_then(|text| text.parse::<Authority>().ok()));
        for presented in request.uri.authority().cloned().map(Some).into_iter().chain(headers) {
            let presented = presented.as_ref().map_or("", Authority::host);
            if !self.is_name(presented, *to) {
                let presented: String = presented.chars().take(NAME_CHARS_SHOWN).collect();
                let detail = format!(
                    "unknown host name {presented:?}: use the node's address, or start it with --host-name {presented}"
                );
                return Err(Problem::new(
                    StatusCode::MISDIRECTED_REQUEST,
                    "wrong-host",
                    "The request is for another host",
                    detail,
                ));
            }
        }
        Ok(())
    }

    fn is_name(&self, presented: &str, to: Option<IpAddr>) -> bool {
        let presented = normalize_host(presented);
        match presented.parse::<IpAddr>() {
            Ok(ip) => {
                let ip = ip.to_canonical();
                ip.is_loopback() || to.is_some_and(|to| to.to_canonical() == ip) || self.names.contains(&presented)
            }
            Err(_) => presented == "localhost" || self.names.contains(&presented),
        }
    }
}

/// Lowercases a host name, and strips IPv6 brackets and a trailing dot.
pub(crate) fn normalize_host(name: &str) -> String {
    let name = name.strip_suffix('.').unwrap_or(name);
    let name = name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(name);
    name.to_ascii_lowercase()
}

/// Returns whether a browser marked the request as coming from another site.
fn is_cross_site(headers: &HeaderMap) -> bool {
    match headers.get("sec-fetch-site") {
        Some(site) => site != "none" && site != "same-origin",
        None => headers.contains_key(header::ORIGIN),
    }
}

#[cfg(test)]
mod tests {
    use axum::response::IntoResponse;
    use http::Request;

    use super::*;

    const HERE: &str = "127.0.0.1:5";
    const THERE: &str = "192.0.2.1:5";

    fn tcp(from: &str) -> Peer {
        Peer::Tcp {
            from: from.parse().unwrap(),
            to: Some("192.0.2.7".parse().unwrap()),
            is_local: false,
            is_encrypted: false,
            certified: None,
        }
    }

    fn status(verdict: Result<(), Problem>) -> u16 {
        verdict.map_or_else(|problem| problem.into_response().status().as_u16(), |()| 200)
    }

    fn verdict(token: Option<&str>, peer: Peer, headers: &[(&'static str, &'static str)]) -> u16 {
        let access = Access { token: token.map(AdminToken::new), ..Access::default() };
        let headers = headers
            .iter()
            .map(|(name, value)| (http::HeaderName::from_static(name), http::HeaderValue::from_static(value)))
            .collect();
        status(access.principal(&peer, &headers, None, 0).require_operator())
    }

    #[test]
    fn without_a_token_only_the_unix_socket_changes_anything() {
        assert_eq!(verdict(None, Peer::Unix, &[]), 200);
        assert_eq!(verdict(Some("secret"), Peer::Unix, &[]), 200);
        for from in [HERE, "[::1]:5", "[::ffff:127.0.0.1]:5", THERE] {
            assert_eq!(verdict(None, tcp(from), &[]), 403, "{from}");
            assert_eq!(verdict(None, tcp(from), &[("authorization", "Bearer ")]), 403, "{from}");
        }
    }

    #[test]
    fn with_a_token_only_a_request_that_carries_it_changes_anything() {
        let carried = [("authorization", "bearer  secret"), ("origin", "http://dashboard.example")];
        assert_eq!(verdict(Some("secret\n"), tcp(THERE), &carried), 200);
        assert_eq!(verdict(Some("secret"), tcp(HERE), &[]), 401);
        // `anybody:secret`, `secret:other`
        assert_eq!(verdict(Some("secret"), tcp(THERE), &[("authorization", "Basic YW55Ym9keTpzZWNyZXQ=")]), 200);
        assert_eq!(verdict(Some("secret"), tcp(THERE), &[("authorization", "Basic c2VjcmV0Om90aGVy")]), 401);
        for wrong in ["Bearer secre", "Bearer secrets", "Basic secret", "secret", "Bearer"] {
            assert_eq!(verdict(Some("secret"), tcp(HERE), &[("authorization", wrong)]), 401, "{wrong}");
        }
        assert_eq!(verdict(Some(""), tcp(HERE), &[("authorization", "Bearer ")]), 401);
    }

    #[test]
    fn other_sites_cannot_use_a_password_that_a_browser_remembers() {
        let basic = ("authorization", "Basic YW55Ym9keTpzZWNyZXQ=");
        for (name, value, expected) in [
            ("sec-fetch-site", "cross-site", 403),
            ("sec-fetch-site", "same-site", 403),
            ("sec-fetch-site", "same-origin", 200),
            ("origin", "http://evil.example", 403),
        ] {
            assert_eq!(verdict(Some("secret"), tcp(HERE), &[basic, (name, value)]), expected, "{name} {value}");
        }
    }

    #[test]
    fn only_known_host_names_are_accepted() {
        let access = Access { names: ["node.example", "2001:db8::1"].map(str::to_owned).into(), ..Access::default() };
        let asked = |peer, uri: &str, host: Option<&str>| {
            let mut request = Request::get(uri);
            if let Some(host) = host {
                request = request.header("host", host);
            }
            status(access.check_host(&peer, &request.body(()).unwrap().into_parts().0))
        };
        for good in [
            "localhost",
            "LocalHost.:8400",
            "127.0.0.1:8400",
            "127.9.9.9",
            "[::1]:8400",
            "192.0.2.7:1",
            "node.example",
            "[2001:db8::1]",
        ] {
            assert_eq!(asked(tcp(HERE), "/", Some(good)), 200, "{good}");
            assert_eq!(asked(tcp(HERE), &format!("http://{good}/"), None), 200, "{good}");
        }
        for bad in
            ["evil.example", "evil.example:8400", "127.0.0.1.evil.example", "192.0.2.8", "a b", "", "localhost@x"]
        {
            assert_eq!(asked(tcp(HERE), "/", Some(bad)), 421, "{bad}");
            assert_eq!(asked(Peer::Unix, "/", Some(bad)), 200, "{bad}");
        }
        assert_eq!(asked(tcp(HERE), "http://evil.example/", Some("localhost")), 421);
        assert_eq!(asked(tcp(HERE), "http://localhost/", Some("evil.example")), 421);
        assert_eq!(asked(tcp(HERE), "/", None), 200);
    }
}
