//! Who sent a request, and the names under which clients may reach this node.
//!
//! The operator carries the admin token, or comes over the node's Unix socket, which only the user
//! that the node runs as can open. A request from this machine is not proof enough, because a proxy
//! here may pass on requests of any client. Others are subjects of `rights`, if the node has some.
//!
//! Any page can make a browser send requests to this node, under a name that the page's owner makes
//! resolve to it (DNS rebinding). So the gateway answers changes, and everything on the loopback
//! interface, only under a name that is known to be the node's. A request without a name does not
//! come from a browser.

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
    callers::Caller,
    problem::Problem,
    rights::{
        Read, Subject,
        asker::{Asker, Who},
    },
};
use crate::util::rate_limiter::subscriber;

/// Longest part of a wrong name that the answer repeats.
const NAME_CHARS_SHOWN: usize = 100;

/// Where a connection comes from, as an extension of its requests.
#[derive(Debug, Clone)]
pub(super) enum Peer {
    /// Over TCP.
    Tcp {
        from: SocketAddr,
        /// The address of this node that the client connected to.
        to: Option<IpAddr>,
        /// Whether the node listens on the loopback interface only.
        is_local: bool,
        /// Whether this node has encrypted the connection.
        is_encrypted: bool,
        /// The name in the certificate that the client has shown.
        certified: Option<Arc<str>>,
    },
    /// Over the node's Unix socket.
    Unix,
}

impl Peer {
    /// Who pays for a request of `who` from here.
    fn caller(&self, who: &Who) -> Caller {
        match (self, who) {
            (Self::Unix, _) | (_, Who::Operator) => Caller::Operator,
            (_, Who::Subject(subject)) => Caller::Subject(subject.name.clone()),
            (Self::Tcp { from, .. }, Who::Nobody | Who::Stranger) => Caller::Address(subscriber(from.ip())),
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

/// The admin token, and the names of this node.
#[derive(Debug, Default)]
pub(super) struct Access {
    pub(super) token: Option<AdminToken>,
    pub(super) names: BTreeSet<String>,
}

/// The operator's secret; `Debug` does not show it.
pub(super) struct AdminToken(Vec<u8>);

impl AdminToken {
    pub(super) fn new(token: &str) -> Self {
        Self(token.trim().as_bytes().to_vec())
    }

    fn is(&self, said: &str) -> bool {
        !self.0.is_empty() && said.trim().as_bytes().ct_eq(&self.0).into()
    }
}

impl fmt::Debug for AdminToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdminToken(..)")
    }
}

impl Access {
    /// Who sent a request with these `fields` from `peer`.
    pub(super) fn asker(&self, peer: &Peer, fields: &HeaderMap, rights: Option<Arc<Read>>, unix_ms: u64) -> Asker {
        let bearer = fields.typed_get::<Authorization<Bearer>>();
        let basic = fields.typed_get::<Authorization<Basic>>();
        let said = bearer.as_ref().map(Authorization::token).or(basic.as_ref().map(Authorization::password));
        let owner = |token: &str| rights.as_ref()?.owner(token.trim(), unix_ms);
        let who = match (peer, said) {
            (Peer::Unix, _) => Who::Operator,
            (_, Some(said)) if self.token.as_ref().is_some_and(|token| token.is(said)) => Who::Operator,
            (_, Some(said)) => owner(said).map_or(Who::Stranger, Who::Subject),
            (_, None) if fields.contains_key(header::AUTHORIZATION) => Who::Stranger,
            (Peer::Tcp { certified: Some(name), .. }, None) if rights.is_some() => {
                Who::Subject(Subject::new(name.clone(), []).into())
            }
            (Peer::Tcp { .. }, None) => Who::Nobody,
        };
        // A browser adds a password that it remembers, or a certificate, to any request that a page makes.
        let is_cross_site = bearer.is_none() && !matches!(peer, Peer::Unix) && is_cross_site(fields);
        Asker { caller: peer.caller(&who), who, rights, is_cross_site, has_admin_token: self.token.is_some() }
    }

    /// Whether a request from `peer` names this node by one of its names.
    ///
    /// # Errors
    /// The answer if not.
    pub(super) fn check_name(&self, peer: &Peer, request: &Parts) -> Result<(), Problem> {
        let Peer::Tcp { to, .. } = peer else { return Ok(()) };
        let fields = request.headers.get_all(header::HOST).iter();
        let fields = fields.map(|value| value.to_str().ok().and_then(|text| text.parse::<Authority>().ok()));
        for said in request.uri.authority().cloned().map(Some).into_iter().chain(fields) {
            let said = said.as_ref().map_or("", Authority::host);
            if !self.is_name(said, *to) {
                let said: String = said.chars().take(NAME_CHARS_SHOWN).collect();
                let detail =
                    format!("this node is not known as {said:?}: use its address, or start it with --host-name {said}");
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

    fn is_name(&self, said: &str, to: Option<IpAddr>) -> bool {
        let said = plain_name(said);
        match said.parse::<IpAddr>() {
            Ok(ip) => {
                let ip = ip.to_canonical();
                ip.is_loopback() || to.is_some_and(|to| to.to_canonical() == ip) || self.names.contains(&said)
            }
            Err(_) => said == "localhost" || self.names.contains(&said),
        }
    }
}

/// A host name in the form in which names are compared: in lower case, without the brackets of an
/// IPv6 address and without the root's dot.
pub(super) fn plain_name(name: &str) -> String {
    let name = name.strip_suffix('.').unwrap_or(name);
    let name = name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(name);
    name.to_ascii_lowercase()
}

/// Whether a browser reports that a page of another or an unknown site made the request.
fn is_cross_site(fields: &HeaderMap) -> bool {
    match fields.get("sec-fetch-site") {
        Some(site) => site != "none" && site != "same-origin",
        None => fields.contains_key(header::ORIGIN),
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

    fn verdict(token: Option<&str>, peer: Peer, fields: &[(&'static str, &'static str)]) -> u16 {
        let access = Access { token: token.map(AdminToken::new), ..Access::default() };
        let fields = fields
            .iter()
            .map(|(name, value)| (http::HeaderName::from_static(name), http::HeaderValue::from_static(value)))
            .collect();
        status(access.asker(&peer, &fields, None, 0).demand_operator())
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
    fn a_node_answers_under_its_own_names_only() {
        let access = Access { names: ["node.example", "2001:db8::1"].map(str::to_owned).into(), ..Access::default() };
        let asked = |peer, uri: &str, host: Option<&str>| {
            let mut request = Request::get(uri);
            if let Some(host) = host {
                request = request.header("host", host);
            }
            status(access.check_name(&peer, &request.body(()).unwrap().into_parts().0))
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
