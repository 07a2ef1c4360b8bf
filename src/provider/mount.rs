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
    deny::{DenyList, Rule, Spellings, is_from_tier},
    download::RunningDownload,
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

    /// Returns whether the cluster has made `key` itself, so that no request for it reaches the origin.
    fn is_derived(&self, _key: &Key) -> bool {
        false
    }

    /// Returns whether the origin may change `key`, as it does an index or a tag.
    fn is_mutable(&self, _key: &Key) -> bool {
        false
    }

    /// Returns a name for all keys that disappear together with `key`, such as its package.
    fn family<'k>(&self, key: &'k Key) -> &'k str {
        key.as_str()
    }

    fn describe<'k>(&self, key: &'k Key) -> KeyFacts<'k> {
        KeyFacts::of_file(key)
    }

    /// Returns a rule that denies `key` by its name.
    fn denial<'r>(&self, rules: &'r DenyList, key: &Key) -> Option<&'r Rule> {
        rules.find(key)
    }

    /// Spells the package in a deny rule as keys do, and checks its version.
    fn normalize_rule(&self, pattern: &Key) -> Result<Spellings, String> {
        Ok(vec![pattern.clone()])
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

/// What the name of a key says about it.
pub(crate) struct KeyFacts<'k> {
    /// The key of its package, or else its own.
    pub(crate) owner: &'k str,
    /// The package as a deny rule names it.
    pub(crate) package: Cow<'k, str>,
    pub(crate) version: Option<Cow<'k, str>>,
    /// Resolvers also read metadata of versions that they do not install.
    pub(crate) is_metadata: bool,
}

impl<'k> KeyFacts<'k> {
    pub(crate) fn of_file(key: &'k Key) -> Self {
        Self { owner: key.as_str(), package: key.as_str().into(), version: None, is_metadata: false }
    }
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

impl MountError {
    /// Makes a refusal by an upstream tier count like one by this cluster's rules.
    pub(crate) fn with_tiers_denial(self) -> Self {
        match self {
            Self::Route(RouteError::Forbidden { key, reason }) if is_from_tier(&reason) => {
                RouteError::Denied { key, reason }.into()
            }
            other => other,
        }
    }
}

/// Whether a live node has a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Presence {
    Missing,
    Fetching,
    Held,
}

/// What a mirror asks about the members and their settings.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Setting<'a> {
    Pin(&'a Key),
    /// A replica count or an origin limit for a prefix of this key below its mirror.
    OwnLimits(&'a Key),
    /// A live member's origin has this fingerprint, and differs from this node's.
    OtherOrigin(&'a str),
}

/// What the node knows about an origin.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct OriginState {
    /// The node is offline, or its latest request has failed.
    pub(crate) is_failing: bool,
    pub(crate) is_offline: bool,
    pub(crate) validation_timeout: Duration,
    /// How long a request waits before it is overdue. After a failure, that is shorter.
    pub(crate) wait: Duration,
    /// Whether the operator lets an overdue request have the origin's last answer.
    pub(crate) has_timeout: bool,
}

/// The end of a wait for a silent origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OriginVerdict {
    Failed,
    Answered,
    /// No holder could be asked.
    Unknown,
}

/// A request extension: the request tests the origin. It fails as soon as its key counts as failed, although the fetch goes on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OriginProbe;

/// How a fallback relates to the current answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FallbackKind {
    /// The origin's last answer, or the same content under another key.
    Equal,
    /// Another representation, which can be validated.
    Variant,
    /// An earlier target of a tag or a branch, or an earlier generation of an index.
    Earlier,
    /// The current index, which leads to older versions. Lock files make that possible for most packages at most times.
    Steered,
}

impl FallbackKind {
    pub(crate) const ALL: [Self; 4] = [Self::Equal, Self::Variant, Self::Earlier, Self::Steered];

    /// Returns its name in metrics.
    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::Equal => "equal",
            Self::Variant => "variant",
            Self::Earlier => "earlier",
            Self::Steered => "steered",
        }
    }

    pub(crate) fn describe(self) -> &'static str {
        match self {
            Self::Equal => "a remembered answer",
            Self::Variant => "another variant",
            Self::Earlier => "an earlier generation",
            Self::Steered => "an index that leads to held versions",
        }
    }
}

/// What a mirror has found out about a key.
#[derive(Debug)]
pub(crate) enum Report {
    /// An answer, or its end, for the other nodes that would fetch the key.
    Answered(Option<Answer>),
    /// A request has stopped waiting for the origin.
    TimedOut,
    FellBack(FallbackKind),
    /// A download has failed its digest.
    Corrupt,
    /// The origin lacks the key, and most other keys too.
    Vanished,
    /// The origin has replaced it by something that may not be stored, so an outage would bring the copy back.
    Superseded,
}

/// The node, as a mirror sees it.
#[async_trait]
pub(crate) trait Cluster: Send + Sync {
    fn node(&self) -> &NodeName;

    fn unix_ms(&self) -> u64;

    /// Runs `task` until the node stops.
    fn spawn(&self, task: BoxFuture<'static, ()>);

    fn has(&self, setting: Setting<'_>) -> bool;

    fn deny_rules(&self) -> Arc<DenyList>;

    fn member_without_mirror(&self, name: &str) -> Option<NodeName>;

    fn presence(&self, key: &Key) -> Presence;

    /// Returns whether `key` is held with all its blocks.
    async fn is_complete(&self, key: &Key) -> bool;

    /// Returns the held keys with this prefix.
    async fn held_keys(&self, prefix: &str) -> Vec<Key>;

    /// Returns the [links](super::content) to shared content, newest first, or the link of a name.
    fn links(&self, key: &Key) -> Vec<Key>;

    /// Pulls the latest claims of all members.
    async fn sync(&self);

    /// Routes a request to a holder of `key`, which is fetched if there is none.
    async fn request(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, RouteError>;

    /// Stores a small object that was derived from others. Returns whether a node has taken it.
    async fn store(&self, key: &Key, content: bytes::Bytes) -> bool;

    /// Updates all replicas of an artifact that the origin has replaced, or reports the conflict if it is pinned.
    async fn replace(&self, key: &Key);

    /// Asks the nodes that would fetch `key` for the origin's last answer.
    async fn recall(&self, key: &Key) -> Option<Answer>;

    fn origin_state(&self, key: &Key) -> OriginState;

    /// Waits until the origin has answered a check of the held `key`, or has failed.
    async fn origin_verdict(&self, key: &Key) -> OriginVerdict;

    /// Completes when the request for `key`, which is not held, counts as failed although it goes on. Cancel safe.
    async fn until_fetch_fails(&self, key: &Key);

    /// Completes when a request that this node starts to relay now is not worth waiting for, because its origin is
    /// down. `witness` is a key of that origin, which can be probed in place of the request. Cancel safe.
    async fn until_relay_fails(&self, witness: &Key);

    /// Asks the nodes that may be downloading `key` from its origin. Takes at most a second.
    async fn download(&self, key: &Key) -> Option<RunningDownload>;

    /// Waits until the rate limits allow a short origin request outside of an update.
    async fn pace(&self, key: &Key) -> Result<(), UpdateError>;

    /// Checks whether the origin has lost most held keys together with `missing`.
    async fn has_vanished(&self, missing: &Key) -> bool;

    fn report(&self, key: &Key, report: Report);
}

impl dyn Cluster + '_ {
    pub(crate) fn is_held(&self, key: &Key) -> bool {
        self.presence(key) == Presence::Held
    }

    pub(crate) fn is_held_or_fetching(&self, key: &Key) -> bool {
        self.presence(key) != Presence::Missing
    }

    /// Returns the held link of `name`.
    pub(crate) fn link_of(&self, name: &Key) -> Option<Key> {
        self.links(name).pop().filter(|link| self.is_held(link))
    }
}
