//! The result of a request to fetch or refresh a key. It is also a wire type.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{
    key::NodeName,
    route_error::{Attempt, AttemptError, FailureKind},
};

/// The outcome. Its [`FailureKind`] travels after the reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Ensured {
    /// These nodes have it.
    Ready(Vec<NodeName>),
    /// The origin has no such key.
    NotFound,
    /// The operator does not let this key be fetched, or the origin does not let it be stored.
    Forbidden(String, #[serde(skip)] FailureKind),
    /// The fetch failed on `node`.
    Failed {
        node: NodeName,
        reason: String,
        retry_after_ms: u32,
        #[serde(skip)]
        kind: FailureKind,
    },
    /// The caller's timeout has passed; the fetch continues.
    Pending,
    /// Nothing is wrong with the key, but `node` or the origin is overloaded: try again after that
    /// time.
    Later {
        node: NodeName,
        reason: String,
        retry_after_ms: u32,
        #[serde(skip)]
        kind: FailureKind,
    },
}

impl Ensured {
    /// Converts a failure into the failed attempt at `node`.
    pub(crate) fn into_attempt(self, node: NodeName) -> Option<Attempt> {
        let (error, kind) = match self {
            Self::Ready(_) => return None,
            Self::NotFound => (AttemptError::Deleted, FailureKind::Other),
            Self::Forbidden(reason, kind) | Self::Failed { reason, kind, .. } => {
                (AttemptError::FetchFailed(reason), kind)
            }
            Self::Later { reason, retry_after_ms, kind, .. } => {
                (AttemptError::Later { reason, after: Duration::from_millis(retry_after_ms.into()) }, kind)
            }
            Self::Pending => {
                (AttemptError::FetchFailed("timed out; the fetch continues".to_owned()), FailureKind::Other)
            }
        };
        Some(Attempt { kind, ..Attempt::new(node, error) })
    }

    /// Describes the failure, if this is one.
    pub(crate) fn error_text(&self) -> Option<String> {
        match self {
            Self::NotFound => Some("not found at the origin".to_owned()),
            Self::Forbidden(reason, _) => Some(format!("fetching it is not allowed: {reason}")),
            Self::Failed { reason, .. } | Self::Later { reason, .. } => Some(reason.clone()),
            Self::Ready(_) | Self::Pending => None,
        }
    }
}
