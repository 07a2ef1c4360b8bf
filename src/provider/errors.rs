//! The errors of a provider, and how the node reacts to them.

use super::body::BoxError;
use crate::{
    key::{Key, NodeName},
    route_error::{Attempt, AttemptError, FailureKind, ORIGIN_LOOP, RouteError},
};

/// The provider failed. A retry may help.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ProviderError(pub BoxError);

impl ProviderError {
    /// Wraps an error or a message.
    pub fn new(reason: impl Into<BoxError>) -> Self {
        Self(reason.into())
    }
}

impl From<std::io::Error> for ProviderError {
    fn from(error: std::io::Error) -> Self {
        Self(error.into())
    }
}

/// Why a node cannot serve a key.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServeError {
    /// The key is not on this machine. The node withdraws its claim.
    #[error("the key is not held here")]
    NotHeld,
    /// The data cannot be read. The node marks its claim as failed and repairs it later.
    #[error("the data source failed: {0}")]
    Failed(BoxError),
    /// The data may be damaged, or the request may be at fault. The node tries another holder, and
    /// [verifies](super::Provider::verify) the key immediately.
    #[error("the data may be damaged: {0}")]
    Suspect(String),
    /// This machine is out of file descriptors, processes, memory or permits. The claim stays, and the request goes to
    /// another holder. If there is none, the client gets 503.
    #[error("overloaded: {reason}")]
    Overloaded {
        /// The exhausted resource.
        reason: String,
        /// When to retry.
        retry_after: std::time::Duration,
    },
}

/// A body error that reports a damaged local copy. The node marks its claim as failed, so that other holders serve the
/// key, and replaces the copy.
#[derive(Debug, thiserror::Error)]
#[error("the copy is damaged: {0}")]
pub struct Damaged(pub String);

/// A response extension for data that was sent without an integrity check. The node [verifies](super::Provider::verify)
/// the key soon afterwards, at most once a minute.
#[derive(Debug, Clone, Copy)]
pub struct Unchecked;

impl ServeError {
    /// Reports a temporary shortage of resources.
    pub(crate) fn shortage(reason: impl ToString) -> Self {
        Self::Overloaded { reason: reason.to_string(), retry_after: std::time::Duration::from_secs(1) }
    }
}

impl From<std::io::Error> for ServeError {
    fn from(error: std::io::Error) -> Self {
        if is_shortage(&error) { Self::shortage(error) } else { Self::Failed(error.into()) }
    }
}

/// Returns whether `error` is a temporary shortage of file descriptors, processes or memory.
#[cfg(unix)]
pub(crate) fn is_shortage(error: &std::io::Error) -> bool {
    use rustix::io::Errno;
    let shortages = [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::AGAIN, Errno::NOBUFS];
    error.raw_os_error().is_some_and(|number| shortages.iter().any(|shortage| shortage.raw_os_error() == number))
}

/// Returns whether `error` is a temporary shortage of handles, buffers or memory.
#[cfg(windows)]
pub(crate) fn is_shortage(error: &std::io::Error) -> bool {
    const ERROR_TOO_MANY_OPEN_FILES: i32 = 4;
    const WSAEMFILE: i32 = 10_024;
    const WSAENOBUFS: i32 = 10_055;
    error.kind() == std::io::ErrorKind::OutOfMemory
        || matches!(error.raw_os_error(), Some(ERROR_TOO_MANY_OPEN_FILES | WSAEMFILE | WSAENOBUFS))
}

/// Why an update failed. The previous state of the key is unchanged.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum UpdateError {
    /// The origin reports that it has no such key. All clients get 404, and the node remembers this
    /// for a while. The [`RemovalPolicy`](super::RemovalPolicy) applies to a held key.
    #[error("the origin has no such key")]
    NotFound,
    /// The operator's rules exclude this key from being fetched. Clients get 403; a retry does not
    /// help.
    #[error("this key may not be fetched: {0}")]
    Forbidden(String),
    /// The origin is rate limiting or overloaded. Clients get 503 with `Retry-After`, and the node backs off for that
    /// time, up to an hour.
    #[error("{reason}; retry after {after:?}")]
    #[doc(alias = "RateLimited")]
    Later {
        /// The origin's reason.
        reason: String,
        /// Time until the next request to it.
        after: std::time::Duration,
    },
    /// The origin or peer was unreachable, or the transfer was interrupted. Up to two other nodes try. If
    /// they fail too, clients get 502, and the node retries with backoff.
    #[error("{0}")]
    Unavailable(String),
    /// This machine has no free disk space for the key. The node reads its [capacity](super::Provider::capacity) at
    /// once, and otherwise acts as for [`Unavailable`](Self::Unavailable).
    #[error("{0}")]
    #[doc(alias = "DiskFull")]
    NoRoom(String),
    /// Any other cause. The node acts as for [`Unavailable`](Self::Unavailable).
    #[error("{0}")]
    Failed(String),
    /// The origin rejects this node's credentials. That says nothing about whether the key exists: copies are kept, and served
    /// as long as the [`RemovalPolicy`](super::RemovalPolicy) allows. The node reports a credentials problem.
    #[error("{0}")]
    Denied(String),
    /// The origin forbids storing its response. A mirror passes such a response through instead.
    #[error("the origin forbids storing it (Cache-Control: no-store)")]
    NoStore,
    /// The named origin is a cache that waits for this one. Clients get 508; otherwise the node acts as for
    /// [`Unavailable`](Self::Unavailable).
    #[error("{0}: {ORIGIN_LOOP}")]
    Loop(String),
    /// The origin's response cannot be used, and would be the same for any node. The node acts as for
    /// [`Unavailable`](Self::Unavailable), but does not fail over.
    #[error("{0}")]
    Unusable(String),
    /// The origin refuses this key, although it may exist. The node remembers that like an absence. Clients get 403, or from
    /// a mirror the origin's own status.
    #[error("{0}")]
    Refused(String),
    /// The node was full, and did not call its provider. Providers return [`NoRoom`](Self::NoRoom).
    #[doc(hidden)]
    #[error("this node's disk is full")]
    NodeFull,
}

impl UpdateError {
    /// Reports an error of the entry node like one of a holder.
    pub(crate) fn at(self, node: NodeName, key: Key) -> RouteError {
        let kind = self.kind();
        let (error, retry_after) = match self {
            Self::NotFound => return RouteError::NotFound { key },
            Self::Forbidden(reason) | Self::Refused(reason) => return RouteError::Forbidden { key, reason },
            Self::Later { reason, after } => (AttemptError::Later { reason, after }, after),
            error => (AttemptError::FetchFailed(error.to_string()), std::time::Duration::from_secs(5)),
        };
        RouteError::Failed { key, attempts: vec![Attempt { kind, ..Attempt::new(node, error) }], retry_after }
    }

    pub(crate) fn kind(&self) -> FailureKind {
        match self {
            Self::NoStore => FailureKind::NoStore,
            Self::Loop(_) => FailureKind::Loop,
            Self::NoRoom(_) => FailureKind::NoRoom,
            Self::NodeFull => FailureKind::NodeFull,
            _ => FailureKind::Other,
        }
    }
}

impl From<ProviderError> for ServeError {
    fn from(error: ProviderError) -> Self {
        Self::Failed(error.0)
    }
}

impl From<ProviderError> for UpdateError {
    fn from(error: ProviderError) -> Self {
        error.0.downcast::<std::io::Error>().map_or_else(|other| Self::Failed(other.to_string()), |io| (*io).into())
    }
}

impl From<std::io::Error> for UpdateError {
    fn from(error: std::io::Error) -> Self {
        use std::io::ErrorKind::{QuotaExceeded, StorageFull};
        match error.kind() {
            StorageFull | QuotaExceeded => Self::NoRoom(error.to_string()),
            _ if is_shortage(&error) => Self::Unavailable(error.to_string()),
            _ => Self::Failed(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Error;

    use rustix::io::Errno;

    use super::*;

    #[test]
    fn a_lack_of_resources_does_not_mean_that_a_key_is_damaged() {
        for shortage in [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::AGAIN] {
            assert!(matches!(ServeError::from(Error::from(shortage)), ServeError::Overloaded { .. }), "{shortage}");
            assert!(matches!(UpdateError::from(Error::from(shortage)), UpdateError::Unavailable(_)), "{shortage}");
        }
        assert!(matches!(ServeError::from(Error::from(Errno::IO)), ServeError::Failed(_)));
        assert!(matches!(UpdateError::from(Error::from(Errno::IO)), UpdateError::Failed(_)));
        assert!(matches!(UpdateError::from(Error::from(Errno::NOSPC)), UpdateError::NoRoom(_)));
    }
}
