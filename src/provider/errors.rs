//! Why a provider does not do what the node requested, and how the node reacts.

use super::body::BoxError;

/// The provider failed. A retry may help.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ProviderError(pub BoxError);

impl ProviderError {
    /// An error with this reason.
    pub fn new(reason: impl Into<BoxError>) -> Self {
        Self(reason.into())
    }
}

impl From<std::io::Error> for ProviderError {
    fn from(error: std::io::Error) -> Self {
        Self(error.into())
    }
}

/// Why a node cannot answer for a key.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServeError {
    /// The key is not on this machine. The node withdraws its claim.
    #[error("the key is not held here")]
    NotHeld,
    /// The data cannot be read. The node marks its claim as failed and repairs it later.
    #[error("the data source failed: {0}")]
    Failed(BoxError),
    /// The data may be damaged, or the request may be at fault. The node asks another holder, and has the key
    /// [checked](super::Provider::verify) at once.
    #[error("the data may be damaged: {0}")]
    Suspect(String),
    /// This machine has no descriptors, processes, memory or turns to spare. The error implies
    /// nothing about the key: the node that routes the request asks another holder, and the claim
    /// stands. Clients get 503.
    #[error("overloaded: {reason}")]
    Overloaded {
        /// The resource that is lacking.
        reason: String,
        /// When to ask again.
        retry_after: std::time::Duration,
    },
}

/// The error of a response's body that ends because the copy on this machine is damaged. The node marks its
/// claim as failed, so that other holders answer, and has the copy made anew.
#[derive(Debug, thiserror::Error)]
#[error("the copy is damaged: {0}")]
pub struct Damaged(pub String);

/// An extension of a response whose provider cannot tell while it reads whether the data is damaged. The
/// node has the key [checked](super::Provider::verify) soon after, unless it was lately.
#[derive(Debug, Clone, Copy)]
pub struct Unchecked;

impl ServeError {
    /// This machine lacks something for the moment.
    pub(crate) fn shortage(reason: impl ToString) -> Self {
        Self::Overloaded { reason: reason.to_string(), retry_after: std::time::Duration::from_secs(1) }
    }
}

impl From<std::io::Error> for ServeError {
    fn from(error: std::io::Error) -> Self {
        if is_shortage(&error) { Self::shortage(error) } else { Self::Failed(error.into()) }
    }
}

/// Whether this machine lacks open files, processes or memory. Such a lack passes, and implies
/// nothing about the operation that failed.
pub(crate) fn is_shortage(error: &std::io::Error) -> bool {
    use rustix::io::Errno;
    let shortages = [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::AGAIN, Errno::NOBUFS];
    error.raw_os_error().is_some_and(|number| shortages.iter().any(|shortage| shortage.raw_os_error() == number))
}

/// Why an update did not happen. Whatever the variant, the previous state of the key still stands.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum UpdateError {
    /// The origin reports that it has no such key. All clients get 404, and the node remembers this
    /// for a while.
    #[error("the origin has no such key")]
    NotFound,
    /// The operator's rules exclude this key from being fetched. Clients get 403; a retry does not
    /// help.
    #[error("this key may not be fetched: {0}")]
    Forbidden(String),
    /// The origin is overloaded, or this caller has sent too many requests, and the origin names a
    /// time for the next one. Clients get 503 with that time. The node does not request the key
    /// from the origin before then, for at most an hour.
    #[error("{reason}; to be asked again after {after:?}")]
    #[doc(alias = "RateLimited")]
    Later {
        /// The origin's reason.
        reason: String,
        /// Time until the next request to it.
        after: std::time::Duration,
    },
    /// The origin or peer could not be reached or broke off. Clients get 502; the node retries with
    /// back-off.
    #[error("{0}")]
    Unavailable(String),
    /// This machine has no free disk space for the key. Clients get 502; the node retries with
    /// back-off. It reads its [capacity](super::Provider::capacity) at once, and if its disk is
    /// full, another node fetches the key.
    #[error("{0}")]
    #[doc(alias = "DiskFull")]
    NoRoom(String),
    /// Any other cause. Clients get 502; the node retries with back-off.
    #[error("{0}")]
    Failed(String),
    /// The origin rejects this node's credentials. That says nothing about whether the key exists: copies are kept and served,
    /// and the node reports a credentials problem.
    #[error("{0}")]
    Denied(String),
}

impl From<ProviderError> for ServeError {
    fn from(error: ProviderError) -> Self {
        Self::Failed(error.0)
    }
}

impl From<ProviderError> for UpdateError {
    fn from(error: ProviderError) -> Self {
        Self::Failed(error.to_string())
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
