//! The part of a provider that runs on the node that receives a request, before routing.
//!
//! A mirror needs it, because one client request may involve several keys, and its response may depend on the client's host.

use std::{borrow::Cow, fmt, sync::Arc, time::Duration};

use async_trait::async_trait;
use futures::future::BoxFuture;
use http::{Request, Response};
use serde::{Deserialize, Serialize};

use super::{
    body::Body,
    deny::{DenyList, Rule},
    errors::UpdateError,
    expiry::Lifetime,
};
use crate::{
    key::{Key, KeyError, NodeName},
    route_error::RouteError,
};

/// These precede the query and each forwarded header in the key of a mirror.
pub(crate) const QUERY: &str = "/%3F";
pub(crate) const HEADER: &str = "/%23";

/// An opaque handle to a mirror. A provider that wraps another one passes it on; see
/// [`Provider::mounts`](super::Provider::mounts).
#[derive(Clone)]
pub struct Mount(pub(crate) Arc<dyn Frontend>);

impl fmt::Debug for Mount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mount").field("name", &self.0.name()).field("kind", &self.0.kind()).finish()
    }
}

/// Handles the client requests of one mirror.
#[async_trait]
pub(crate) trait Frontend: Send + Sync {
    /// Returns the first component of the mirror's keys. It is empty if they have no prefix.
    fn name(&self) -> &str;

    fn kind(&self) -> &'static str;

    /// Connects the mirror to its node, at startup.
    fn attach(&self, cluster: Arc<dyn Cluster>);

    /// Returns whether clients request `key` before any package, so that every authenticated client may read it.
    fn is_handshake(&self, key: &Key) -> bool;

    /// Returns the lifetime of `key` if a GET is answered with its stored response, unchanged. The node may then serve it from
    /// memory without calling [`respond`](Self::respond).
    fn verbatim_lifetime(&self, _key: &Key) -> Option<Lifetime> {
        None
    }

    /// Returns whether neither a deny rule nor the minimum age can apply to `key`.
    fn is_unrestricted(&self, rules: &DenyList, key: &Key) -> bool {
        self.denial(rules, key).is_none()
    }

    /// Returns whether the origin may change `key`, as it does an index or a tag.
    fn is_mutable(&self, _key: &Key) -> bool {
        false
    }

    /// Returns a name for all keys that disappear together with `key`, such as its package.
    fn family<'k>(&self, key: &'k Key) -> &'k str {
        key.as_str()
    }

    /// Returns the key of the package that `key` belongs to, and the version that its name states.
    fn release<'k>(&self, key: &'k Key) -> (&'k str, Option<Cow<'k, str>>) {
        (key.as_str(), None)
    }

    /// Returns a rule that denies `key` by its name.
    fn denial<'r>(&self, rules: &'r DenyList, key: &Key) -> Option<&'r Rule> {
        rules.find(key)
    }

    /// Spells the package in a deny rule as keys do, and checks its version.
    fn normalize_rule(&self, pattern: &Key) -> Result<Key, String> {
        Ok(pattern.clone())
    }

    /// Returns the origin's last answer for `key`, if this node remembers one.
    fn recall(&self, _key: &Key) -> Option<Answer> {
        None
    }

    /// Stores the answer that a peer has received, or drops an outdated one.
    fn remember(&self, _key: &Key, _answer: Option<Answer>) {}

    /// Remembers that a download of `key` has failed its digest.
    fn note_corrupt(&self, _key: &Key) {}

    /// Returns whether clients may have a part of such a download.
    async fn was_corrupt(&self, _key: &Key) -> bool {
        false
    }

    /// Responds to an authorized request.
    async fn respond(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, MountError>;
}

/// A response of an origin that leaves no copy: an absence, a refusal, or a successful HEAD. It is a wire type, and is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    /// The start of the body, if clients may see it; an error code of the protocol; or the headers of a HEAD.
    pub(crate) reason: String,
    /// The fingerprint of the origin's URL.
    pub(crate) origin: String,
}

impl Answer {
    pub(crate) fn is_absence(&self) -> bool {
        matches!(self.status, 404 | 410)
    }
}

/// A request extension: anonymous clients may not read the key.
#[cfg(any(feature = "files", feature = "gateway"))]
#[derive(Debug, Clone, Copy)]
pub(crate) struct RequiresLogin;

/// A request extension for a [handshake](Frontend::is_handshake): the name of the authenticated client.
#[cfg(any(feature = "files", feature = "gateway"))]
#[derive(Debug, Clone)]
pub(crate) struct ClientName(pub(crate) String);

/// A request extension that checks the client's right to read another package. Without it, the client may read all.
#[cfg(any(feature = "files", feature = "gateway"))]
#[derive(Clone)]
pub(crate) struct MayRead(pub(crate) Arc<dyn Fn(&Key) -> bool + Send + Sync>);

/// A request extension that charges the client before the origin is asked for a missing part. The error is the time to wait.
#[derive(Clone)]
pub(crate) struct FetchQuota(pub(crate) Arc<dyn Fn() -> Result<(), Duration> + Send + Sync>);

/// Why a mirror has no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MountError {
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Route(#[from] RouteError),
    /// Carries the time to wait.
    #[error("this client has exceeded its rate limit for uncached keys")]
    Quota(Duration),
}

/// The node, as a mirror sees it.
#[async_trait]
pub(crate) trait Cluster: Send + Sync {
    fn node(&self) -> &NodeName;

    fn unix_ms(&self) -> u64;

    /// Returns whether a live node can serve `key` without a fetch.
    fn is_held(&self, key: &Key) -> bool;

    fn is_held_or_fetching(&self, key: &Key) -> bool;

    fn is_pinned(&self, key: &Key) -> bool;

    fn deny_rules(&self) -> Arc<DenyList>;

    /// Fails if a rule denies `key` by its name.
    fn check_denied(&self, key: &Key) -> Result<(), RouteError>;

    /// Returns a live member that may own keys but does not have the mirror `name`.
    fn member_without(&self, name: &str) -> Option<NodeName>;

    /// Routes a request to a holder of `key`, which is fetched if there is none.
    async fn request(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, RouteError>;

    /// Waits until the rate limits allow a short origin request outside of an update.
    async fn pace(&self, key: &Key) -> Result<(), UpdateError>;

    /// Returns how long a request waits for the origin if its last answer is known.
    fn validation_timeout(&self) -> Duration;

    /// Returns whether all members understand versions that differ only in their headers.
    fn supports_revisions(&self) -> bool;

    /// Returns whether a live member's origin has this fingerprint, and differs from this node's.
    fn is_peers_origin(&self, fingerprint: &str) -> bool;

    /// Runs `task` until the node stops.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    /// Sends an answer, or its end, to the other nodes that would fetch `key`.
    fn share(&self, key: &Key, answer: Option<Answer>);

    /// Asks those nodes for the answer.
    async fn recall(&self, key: &Key) -> Option<Answer>;

    /// Returns the held indexes, tags and variants that belong to `key`.
    async fn mutable_children(&self, key: &Key) -> Vec<Key>;

    /// Checks whether the origin has lost most held keys together with `missing`.
    async fn has_vanished(&self, missing: &Key) -> bool;

    /// Returns the held keys with this prefix.
    async fn held_keys(&self, prefix: &str) -> Vec<Key>;

    /// Returns whether `key` is held with all its blocks.
    async fn is_complete(&self, key: &Key) -> bool;

    /// Stores a small object that was derived from others. Returns whether a node has taken it.
    async fn store(&self, key: &Key, content: bytes::Bytes) -> bool;

    /// Returns whether all members understand shared content, derived objects and the pointers of branches.
    fn supports_content(&self) -> bool;

    /// Returns whether a replica count or an origin limit is set for a prefix of `key` below its mirror.
    fn has_own_settings(&self, key: &Key) -> bool;

    /// Returns the held [link](super::content) of `name`.
    fn link_of(&self, name: &Key) -> Option<Key>;

    /// Returns the links to shared content, newest first.
    fn links_to(&self, content: &Key) -> Vec<Key>;

    /// Pulls the latest claims of all members.
    async fn sync(&self);

    /// Reports that a download of `key` has failed its digest.
    fn report_corrupt(&self, key: &Key);

    /// Lists `key` as deleted at its origin, without dropping it.
    fn note_deleted(&self, key: &Key);

    /// Updates all replicas of an artifact that the origin has replaced, or reports the conflict if it is pinned.
    async fn replace(&self, key: &Key);
}
