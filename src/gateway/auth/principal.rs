//! Authorizes the sender of a request.

use std::{borrow::Cow, fmt, sync::Arc};

use http::{StatusCode, header};

use super::{
    jwt::TokenError,
    rights::Policy,
    rules::{Right, Subject},
};
use crate::{
    client::Client,
    core::events::Event,
    gateway::{client_limits::Caller, problem::Problem},
    key::Key,
};

/// The sender of a request, with the rights that were in effect when it was authenticated.
#[derive(Debug, Clone)]
pub(crate) struct Principal {
    pub(crate) identity: Identity,
    /// The key for per-client limits.
    pub(crate) caller: Caller,
    /// `None`: anyone may read, and only the operator may make changes.
    pub(crate) rights: Option<Arc<Policy>>,
    /// Whether a browser may have attached the credential to another site's request (CSRF).
    pub(crate) is_cross_site: bool,
    /// Whether changes are possible over TCP at all.
    pub(crate) has_admin_token: bool,
    /// The Unix time at which the credential expires, if it does.
    pub(super) expires_ms: Option<u64>,
    /// Why the request's token was rejected, if it was.
    pub(super) token_error: Option<TokenError>,
}

/// The result of authentication.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Identity {
    /// The admin token, or the node's Unix socket.
    Operator,
    Subject(Arc<Subject>),
    /// The request has no credential.
    Anonymous,
    /// The credential is unknown or invalid.
    Unknown,
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Operator => f.write_str("the operator"),
            Self::Subject(subject) => f.write_str(&subject.name),
            Self::Anonymous => f.write_str("no token"),
            Self::Unknown => f.write_str("an unknown token"),
        }
    }
}

/// The resource that stands for all keys, or for the cluster.
pub(crate) const ALL: &str = "*";

impl Principal {
    /// Returns whether the principal has `right` on `what`: a key, a pattern, or [`ALL`].
    pub(crate) fn may(&self, right: Right, what: &str) -> bool {
        let reads = matches!(right, Right::Read | Right::Monitor);
        match (&self.identity, &self.rights) {
            (Identity::Operator, _) => true,
            (_, None) => reads,
            (Identity::Unknown, Some(_)) => false,
            (Identity::Anonymous, Some(policy)) => policy.rules.decide(None, right, what).is_some(),
            (Identity::Subject(subject), Some(policy)) => policy.rules.decide(Some(subject), right, what).is_some(),
        }
    }

    /// Returns whether the principal may learn that this key or pin exists.
    pub(crate) fn may_see(&self, key: &str) -> bool {
        self.may(Right::Read, key) || self.may(Right::Monitor, ALL)
    }

    /// Like [`may_see`](Self::may_see), but a key that belongs to another one, such as an LFS object, follows its
    /// parent.
    pub(crate) fn may_see_key(&self, client: &Client, key: &Key) -> bool {
        self.may_see(client.read_as(key).as_str())
    }

    /// Returns whether reading this key requires credentials.
    pub(crate) fn is_private(&self, key: &Key) -> bool {
        self.rights.as_ref().is_some_and(|policy| policy.rules.decide(None, Right::Read, key.as_str()).is_none())
    }

    /// Requires `right` on `what`.
    pub(crate) fn authorize(&self, right: Right, what: &str) -> Result<(), Problem> {
        let changes = !matches!(right, Right::Read | Right::Monitor);
        self.check(self.may(right, what), changes)
    }

    /// Returns whether the principal may add and remove this deny rule.
    pub(crate) fn may_deny(&self, pattern: &str) -> bool {
        match (&self.identity, &self.rights) {
            (Identity::Subject(subject), Some(policy)) => policy.rules.decide_deny(subject, pattern).is_some(),
            (identity, _) => *identity == Identity::Operator,
        }
    }

    pub(crate) fn authorize_deny(&self, pattern: &str) -> Result<(), Problem> {
        self.check(self.may_deny(pattern), true)
    }

    pub(crate) fn authorize_metadata(&self, key: &str) -> Result<(), Problem> {
        self.check(self.may_see(key), false)
    }

    pub(crate) fn require_operator(&self) -> Result<(), Problem> {
        self.check(self.identity == Identity::Operator, true)
    }

    /// Returns whether the principal may see what no right grants, such as the query of a key.
    pub(crate) fn is_admin(&self) -> bool {
        self.identity == Identity::Operator && !self.is_cross_site
    }

    /// Requires a known subject, unless anyone may monitor. The 401 makes a browser prompt for a password.
    pub(crate) fn require_login(&self) -> Result<(), Problem> {
        self.check(matches!(self.identity, Identity::Subject(_)) || self.may(Right::Monitor, ALL), false)
    }

    /// Requires a known subject, unless some keys are public.
    pub(crate) fn require_any_access(&self) -> Result<(), Problem> {
        let may = match &self.identity {
            Identity::Operator | Identity::Subject(_) => true,
            Identity::Anonymous => !self.visible_prefixes("").is_empty(),
            Identity::Unknown => self.rights.is_none(),
        };
        self.check(may, false)
    }

    fn check(&self, may: bool, changes: bool) -> Result<(), Problem> {
        if !may {
            return Err(self.denial());
        }
        if changes && self.is_cross_site {
            return Err(forbidden("cross-site requests may not use the browser's saved credentials"));
        }
        Ok(())
    }

    /// Builds a 401 or 403 that does not depend on the resource, so it does not reveal which keys exist.
    fn denial(&self) -> Problem {
        let (title, detail) = match (&self.identity, &self.rights) {
            (Identity::Subject(subject), _) => return forbidden(format!("permission denied for {}", subject.name)),
            (_, None) if !self.has_admin_token => {
                return forbidden(
                    "no admin token is configured, so changes and reads of actors are accepted over a Unix socket only",
                );
            }
            (_, None) => (
                "The admin token is required",
                "send the admin token as `Authorization: Bearer TOKEN`, or as the password of Basic authentication; or \
                 use the node's Unix socket",
            ),
            (_, Some(_)) => (
                "A valid token is required",
                "send your token as `Authorization: Bearer TOKEN`, or as the password of Basic authentication",
            ),
        };
        unauthorized(title, detail)
    }

    /// Returns sorted, disjoint prefixes that cover all visible keys under `prefix`.
    pub(crate) fn visible_prefixes(&self, prefix: &str) -> Vec<String> {
        let subject = match &self.identity {
            _ if self.may(Right::Monitor, ALL) => return vec![prefix.to_owned()],
            Identity::Subject(subject) => Some(&**subject),
            Identity::Operator | Identity::Anonymous | Identity::Unknown => None,
        };
        let readable = self.rights.iter().flat_map(|policy| policy.rules.readable_prefixes(subject));
        let narrowed = readable.filter_map(|own| match prefix.starts_with(&own) {
            true => Some(prefix.to_owned()),
            false => own.starts_with(prefix).then_some(own),
        });
        narrowed.collect()
    }

    /// Returns the patterns that the rules let the principal read.
    pub(crate) fn readable_patterns(&self) -> Vec<String> {
        let subject = match &self.identity {
            Identity::Subject(subject) => Some(&**subject),
            Identity::Anonymous => None,
            Identity::Operator | Identity::Unknown => return Vec::new(),
        };
        self.rights.iter().flat_map(|policy| policy.rules.readable_patterns(subject)).collect()
    }

    /// Filters an event. Without the `monitor` right its cause is removed, because that may name other keys.
    pub(crate) fn visible_event<'e>(&self, client: &Client, event: &'e Event) -> Option<Cow<'e, Event>> {
        if self.may(Right::Monitor, ALL) {
            return Some(Cow::Borrowed(event));
        }
        event.key.as_ref().filter(|key| self.may_see_key(client, key))?;
        Some(Cow::Owned(Event { because: None, ..event.clone() }))
    }
}

/// Builds a 401 that makes a client prompt for credentials.
pub(super) fn unauthorized(title: &'static str, detail: &str) -> Problem {
    let problem = Problem::new(StatusCode::UNAUTHORIZED, "no-token", title, detail);
    // Browsers need each challenge in a separate header.
    let problem = problem.with_header(header::WWW_AUTHENTICATE, "Basic realm=\"datad-gossip\", charset=\"UTF-8\"");
    problem.with_header(header::WWW_AUTHENTICATE, "Bearer")
}

pub(super) fn forbidden(why: impl Into<String>) -> Problem {
    Problem::new(StatusCode::FORBIDDEN, "not-allowed", "Not allowed", why)
}
