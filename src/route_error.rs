//! The errors of routing a request.
//!
//! This module is separate from the router, because a node also passes these errors to a provider
//! that begins a response before the key is there.

use std::time::Duration;

use http::StatusCode;

use crate::{
    key::{Key, NodeName},
    syntax::printable::printable,
};

/// A failed attempt at one node.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Attempt {
    /// The node.
    pub node: NodeName,
    /// Why it gave no response.
    pub error: AttemptError,
    pub(crate) kind: FailureKind,
    /// The type of the actor that was called, if the key is that of one.
    pub(crate) actor: Option<&'static str>,
    /// Whether the call is known to have had no effect, in this attempt and all others.
    pub(crate) is_without_effect: bool,
}

impl Attempt {
    pub(crate) fn new(node: NodeName, error: AttemptError) -> Self {
        Self { node, error, kind: FailureKind::Other, actor: None, is_without_effect: false }
    }
}

/// The cause of a failed fetch, as far as code depends on it. It is a wire type, so variants are only appended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum FailureKind {
    /// Any other cause, including those that only a later release knows.
    #[default]
    Other,
    /// The origin forbids storing the response.
    NoStore,
    /// The origins form a loop, here or at an upstream tier.
    Loop,
    /// The key did not fit, or no node takes new keys.
    NoRoom,
    /// One node was full, and did not try.
    NodeFull,
}

/// Why a node gave no response.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum AttemptError {
    /// No connection, or it broke.
    #[error("{0}")]
    Unreachable(String),
    /// The node has dropped the key since it last claimed it.
    #[error("it does not hold the key")]
    NotHeld,
    /// The node refused the request.
    #[error("{0}")]
    Refused(String),
    /// The node is overloaded.
    #[error("it is overloaded")]
    Overloaded,
    /// The node's queue is full, a rate limit applies, or a stale copy was refused.
    #[error("{reason}")]
    Later {
        /// The cause.
        reason: String,
        /// Time until a retry makes sense.
        after: Duration,
    },
    /// The node did not respond by the deadline.
    #[error("timed out")]
    Timeout,
    /// The origin has deleted the key, and the node keeps its copy.
    #[error("deleted at the origin; the copy is kept")]
    Deleted,
    /// The node's fetch from the origin failed.
    #[error("fetching failed: {0}")]
    FetchFailed(String),
}

impl AttemptError {
    /// Whether the node may have acted on the request.
    pub(crate) fn may_have_acted(&self) -> bool {
        !matches!(self, Self::Refused(_) | Self::NotHeld | Self::Overloaded | Self::Later { .. })
    }
}

/// Returns the shortest retry delay that one of these failures names.
pub(crate) fn retry_after(attempts: &[Attempt]) -> Duration {
    let said = attempts.iter().filter_map(|attempt| match &attempt.error {
        AttemptError::Later { after, .. } => Some(*after),
        _ => None,
    });
    said.min().unwrap_or(Duration::from_secs(1))
}

/// Why a request has no response. The cluster is unchanged unless the variant says otherwise.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum RouteError {
    /// The origin has no such key. Nodes remember this for a while and do not ask it again.
    #[error("there is no key {key}")]
    NotFound {
        /// The key.
        key: Key,
    },
    /// An update has found that the origin has deleted a held key. Nodes keep their copies, unless
    /// [`drop_deleted`](crate::config::NodeConfig::drop_deleted) is set, and apply the [`RemovalPolicy`](crate::provider::RemovalPolicy).
    #[error("the origin of {key} has deleted it; the copies are kept")]
    Deleted {
        /// The key.
        key: Key,
    },
    /// Neither a copy nor the origin has the version or part that the caller demands.
    #[error("neither the copies of {key} nor its origin have {wanted}")]
    Lacking {
        /// The key.
        key: Key,
        /// What they lack.
        wanted: String,
    },
    /// The operator's rules exclude this key from being fetched. A retry does not help.
    #[error("the key {key} may not be fetched: {reason}")]
    Forbidden {
        /// The key.
        key: Key,
        /// The rule.
        reason: String,
    },
    /// All attempts failed. A retry may help.
    #[error("{} is unavailable: {}", subject(key, attempts), list(attempts))]
    Failed {
        /// The key.
        key: Key,
        /// The failure at each node.
        attempts: Vec<Attempt>,
        /// Time until a retry makes sense.
        retry_after: Duration,
    },
    /// The key is still being fetched, and the fetch continues. A retry may find it complete.
    #[error("{key} is still being fetched after {waited:?}")]
    Pending {
        /// The key.
        key: Key,
        /// How long the request waited.
        waited: Duration,
    },
    /// The body of the request failed, so the request was not sent, or not sent completely.
    #[error("the request could not be read: {0}")]
    Request(String),
    /// A deny rule or a minimum age forbids serving the key, even if it is held.
    #[error("{reason}")]
    Denied {
        /// The key.
        key: Key,
        /// The rule, and the operator's reason for it.
        reason: String,
    },
    /// No node holds the key, and this one is [offline](crate::NodeBuilder::offline).
    #[error("{key} is not in this cache, which is offline")]
    Offline {
        /// The key.
        key: Key,
    },
    /// The origin has denied a held key for longer than the grace period of its [`RemovalPolicy`](crate::provider::RemovalPolicy). A
    /// retry helps once the origin serves the key to this cluster again.
    #[error(
        "the origin keeps rejecting this cache's credentials for {key}: it is private now, or the operator has to renew them"
    )]
    Revoked {
        /// The key.
        key: Key,
    },
}

/// Explains [`FailureKind::Loop`] to the operator.
pub(crate) const ORIGIN_LOOP: &str = "the origins form a loop; check --git, --files and --mirror on each tier";

impl RouteError {
    /// Reports a request through the client of `node`, which has stopped.
    pub(crate) fn stopped(key: &Key, node: &NodeName) -> Self {
        let attempts = vec![Attempt::new(node.clone(), AttemptError::Unreachable("this node has stopped".to_owned()))];
        Self::Failed { key: key.clone(), retry_after: retry_after(&attempts), attempts }
    }

    /// Reports a request that `node` itself has sent to its origin.
    pub(crate) fn origin_loop(key: Key, node: NodeName) -> Self {
        let error = AttemptError::FetchFailed(ORIGIN_LOOP.to_owned());
        let attempts = vec![Attempt { kind: FailureKind::Loop, ..Attempt::new(node, error) }];
        Self::Failed { key, retry_after: retry_after(&attempts), attempts }
    }

    /// Returns the cause of the failed fetch behind this error.
    pub(crate) fn kind(&self) -> FailureKind {
        let Self::Failed { attempts, .. } = self else { return FailureKind::Other };
        attempts.iter().map(|attempt| attempt.kind).rfind(|kind| *kind != FailureKind::Other).unwrap_or_default()
    }

    /// Returns the HTTP status for this error.
    #[must_use]
    pub fn status(&self) -> StatusCode {
        match self {
            Self::NotFound { .. } | Self::Lacking { .. } | Self::Offline { .. } => StatusCode::NOT_FOUND,
            Self::Deleted { .. } => StatusCode::GONE,
            Self::Forbidden { .. } | Self::Denied { .. } | Self::Revoked { .. } => StatusCode::FORBIDDEN,
            Self::Failed { attempts, .. } if are_overloaded(attempts) => StatusCode::SERVICE_UNAVAILABLE,
            Self::Failed { .. } if self.kind() == FailureKind::NoStore => StatusCode::FORBIDDEN,
            Self::Failed { .. } if self.kind() == FailureKind::Loop => StatusCode::LOOP_DETECTED,
            Self::Failed { .. } => StatusCode::BAD_GATEWAY,
            Self::Pending { .. } => StatusCode::GATEWAY_TIMEOUT,
            Self::Request(_) => StatusCode::BAD_REQUEST,
        }
    }
}

/// Whether overload is the only problem.
fn are_overloaded(attempts: &[Attempt]) -> bool {
    let overloaded = |attempt: &Attempt| matches!(attempt.error, AttemptError::Overloaded | AttemptError::Later { .. });
    !attempts.is_empty() && attempts.iter().all(overloaded)
}

fn subject(key: &Key, attempts: &[Attempt]) -> String {
    match attempts.iter().find_map(|attempt| attempt.actor) {
        Some(actor) => format!("the actor {actor} {}", printable(&key.unescape())),
        None => key.to_string(),
    }
}

fn list(attempts: &[Attempt]) -> String {
    if attempts.is_empty() {
        return "no live node stores keys".into();
    }
    let each = attempts.iter().map(|attempt| format!("{}: {}", attempt.node, attempt.error));
    each.collect::<Vec<_>>().join("; ")
}
