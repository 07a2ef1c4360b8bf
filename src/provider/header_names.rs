//! All HTTP headers that this product defines. The gateway removes `x-datad-*` from requests, except for [`AT_LEAST`].

use http::{HeaderName, HeaderValue};

/// The response header with the [version](super::DataVersion) of the data; the response is at least that new. Providers with
/// versions set it.
pub const VERSION: HeaderName = HeaderName::from_static("x-datad-version");
/// The request header that requires [at least](super::AtLeast) a version or a part.
pub const AT_LEAST: HeaderName = HeaderName::from_static("x-datad-at-least");
/// A response header that tells the node to try another replica, because this copy lacks something. The value is an
/// [`AtLeast`](super::AtLeast), or `?1` if the missing item has no name. If no holder has a named item, one of them fetches it from the
/// origin and the request is retried. As a last resort, the client gets this response without the header.
pub const SECOND_OPINION: HeaderName = HeaderName::from_static("x-datad-second-opinion");
/// The response header that reports the validation of a request with a [maximum age](super::Freshness::MaxAge). Its value is `fresh`, or
/// the reason why the response may be stale: `timeout`, `unavailable`, `rate-limited`, `denied`, `deleted` or `unchecked`.
/// The error response for a key that its origin keeps denying has `revoked`.
pub const VALIDATION: HeaderName = HeaderName::from_static("x-datad-validation");
/// The request header that identifies a client, for providers that schedule their work fairly. Its opaque value is the
/// same at every node. Requests of the application itself and of copying peers have none.
pub const CLIENT: HeaderName = HeaderName::from_static("x-datad-client");
/// Marks a response of the admin API in which the query or a forwarded header of a key is hidden, as it is for all but the admin.
pub const REDACTED: HeaderName = HeaderName::from_static("x-datad-redacted");
/// The node that served a response.
pub(crate) const NODE: HeaderName = HeaderName::from_static("x-datad-node");
/// The commit that a response was made from.
pub(crate) const COMMIT: HeaderName = HeaderName::from_static("x-datad-commit");
/// The other commit of a comparison.
pub(crate) const BASE_COMMIT: HeaderName = HeaderName::from_static("x-datad-base-commit");
/// Marks a 307 response that the gateway follows itself.
pub(crate) const INTERNAL_REDIRECT: HeaderName = HeaderName::from_static("x-datad-internal-redirect");
/// The milliseconds since the origin confirmed a response. With the whole seconds of `Age`, each tier would add up to one.
pub(crate) const AGE_MS: HeaderName = HeaderName::from_static("x-datad-age-ms");
/// The response header with a [`BlockMap`](super::BlockMap). Such a response has no body: the node assembles it from the blocks.
pub(crate) const BLOCK_MAP: HeaderName = HeaderName::from_static("datad-blocks");
/// The same map in a response that needs no body, such as that to HEAD. The entry node removes it.
pub(crate) const SPLIT: HeaderName = HeaderName::from_static("x-datad-split");
/// The standard header by which a client marks a prefetch. The gateway keeps it.
pub(crate) const SEC_PURPOSE: HeaderName = HeaderName::from_static("sec-purpose");
/// Marks the stored form of a document.
pub(crate) const DOCUMENT: HeaderName = HeaderName::from_static("x-datad-document");
/// The request header by which the entry node states a maximum age: milliseconds, or `any`.
pub(crate) const MAX_AGE: HeaderName = HeaderName::from_static("x-datad-max-age");
/// Asks a node to relay a request for a repository, because no disk has space for what it wants.
pub(crate) const NO_SPACE: HeaderName = HeaderName::from_static("x-datad-no-space");
/// The number of clients that a request stands for, so that the holder can detect hot keys.
pub(crate) const USES: HeaderName = HeaderName::from_static("x-datad-uses");
/// Marks a stored index that its origin has removed, and has the fingerprint of that origin.
pub(crate) const REMOVED: HeaderName = HeaderName::from_static("x-datad-removed");
/// Marks a stored object whose headers a 304 response has changed.
pub(crate) const REVISED: HeaderName = HeaderName::from_static("x-datad-revised");
/// The digest that the content of a split file, or of one for a lower tier, must have.
pub(crate) const DIGEST: HeaderName = HeaderName::from_static("x-datad-digest");
/// In a request, demands a stored copy. In the response, has the SHA-256 of that whole copy.
pub(crate) const SHA256: HeaderName = HeaderName::from_static("x-datad-sha256");
/// The earlier targets of a tag or a branch, oldest first and separated by commas.
pub(crate) const EARLIER: HeaderName = HeaderName::from_static("x-datad-earlier");
/// Marks a 403 by a rule of the cluster, and has the reason, percent-encoded. A lower tier stores it with the index that it hides.
pub(crate) const DENIED: HeaderName = HeaderName::from_static("x-datad-denied");
/// The package to which the origin has redirected a request, percent-encoded.
pub(crate) const MOVED_TO: HeaderName = HeaderName::from_static("x-datad-moved-to");
/// Marks each response to a lower tier.
pub(crate) const TIER: HeaderName = HeaderName::from_static("x-datad-tier");
/// The cause of an error, for a lower tier, percent-encoded.
pub(crate) const REASON: HeaderName = HeaderName::from_static("x-datad-reason");
/// Marks an error that concerns only the requested key, and neither the lower tier's token nor its rate.
pub(crate) const RELAYED: HeaderName = HeaderName::from_static("x-datad-relayed");
/// In a lower tier's request, asks whether another request for this URL is worth waiting for. In the response, has the answer.
pub(crate) const PROGRESS: HeaderName = HeaderName::from_static("x-datad-progress");
/// The request header by which a lower tier asks for [`DIGEST`] of a file that no index lists.
pub(crate) const WANT_DIGEST: HeaderName = HeaderName::from_static("x-datad-want-digest");
/// Marks a request whose client accepts a stale git listing. The value is [`BY_PREFIX`] or [`AS_TIER`].
pub(crate) const ACCEPTS_STALE: HeaderName = HeaderName::from_static("x-datad-accepts-stale");
/// The client's URL has [`STALE_PREFIX`](super::STALE_PREFIX), so links for it need that too.
pub(crate) const BY_PREFIX: HeaderValue = HeaderValue::from_static("prefix");
/// The client is a lower tier, which sees in [`VALIDATION`] that a response is stale, and decides for its own clients.
pub(crate) const AS_TIER: HeaderValue = HeaderValue::from_static("tier");
