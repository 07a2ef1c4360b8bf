//! How fresh a response must be, and the result of checking a copy against its origin.

use std::time::Duration;

use super::{expiry::Lifetime, version::DataVersion};

/// The value of [`VALIDATION`](crate::provider::VALIDATION) after a successful validation.
pub(crate) const FRESH: &str = "fresh";
/// Its value for a copy that its origin has deleted.
pub(crate) const DELETED: &str = "deleted";
/// Its value in a request between nodes that the sender has validated, with whatever result.
pub(crate) const CHECKED: &str = "done";
/// Its value in a request between nodes that may only be served from what the origin has listed.
pub(crate) const LISTED: &str = "listed";
/// The value of `VALIDATION` in the error response for a key that its origin has denied for too long.
pub(crate) const REVOKED: &str = "revoked";

/// Begins the path of a client that accepts a stale git listing. No key begins like that.
pub(crate) const STALE_PREFIX: &str = "/-/stale";

/// How fresh the data for a request must be; see [`Provider::freshness`](super::Provider::freshness).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Freshness {
    /// Any copy will do, even if the client sends `Cache-Control: no-cache`. Use this for immutable content.
    Any,
    /// The copy must have been validated at most this long before the request arrived. With zero, or if the client sends
    /// `Cache-Control: no-cache`, the validation starts after the request arrived.
    MaxAge(Duration, StalePolicy),
    /// The `Cache-Control` of the response gives its maximum age (RFC 9111), which is a minute if it states none. It is served as
    /// stale if the validation fails. For GET and HEAD only.
    ByHeaders,
    /// As `ByHeaders`, with this maximum age in place of the response's own. Clients get it as `max-age`.
    Expires(Duration),
}

impl Freshness {
    /// Returns the lifetime that the entry node applies once it has seen the response.
    pub(crate) fn lifetime(self) -> Option<Lifetime> {
        match self {
            Self::ByHeaders => Some(Lifetime::Origin),
            Self::Expires(max_age) => Some(Lifetime::Fixed(max_age)),
            Self::Any | Self::MaxAge(..) => None,
        }
    }
}

/// What a client gets if the validation fails or times out.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum StalePolicy {
    /// The existing copy, marked as stale in [`VALIDATION`](crate::provider::VALIDATION) and `Cache-Status`.
    #[default]
    Serve,
    /// 503 Service Unavailable.
    Refuse,
}

/// The result of [`Provider::validate`](super::Provider::validate).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Validation {
    /// The origin has the same data as this version of the local copy. Name the version that was compared, because an update
    /// may replace the copy at any time. A provider without versions uses [`DataVersion::UNKNOWN`].
    Unchanged(DataVersion),
    /// The origin has other data. If the provider can tell which, it names it with [`DataVersion::of_unknown_age`]: then an
    /// update that is already running and fetches exactly that data satisfies the request.
    Changed(Option<DataVersion>),
    /// Only an update can tell. If that fails, the request's [`StalePolicy`] applies.
    Unknown,
}
