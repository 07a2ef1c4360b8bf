//! The result of a request to fetch or refresh a key. It is also a wire type.

use serde::{Deserialize, Serialize};

use crate::key::NodeName;

/// The outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Ensured {
    /// These nodes have it.
    Ready(Vec<NodeName>),
    /// The origin has no such key.
    NotFound,
    /// The operator does not let this key be fetched.
    Forbidden(String),
    /// The fetch failed on `node`.
    Failed { node: NodeName, reason: String, retry_after_ms: u32 },
    /// The caller's timeout has passed; the fetch continues.
    Pending,
    /// Nothing is wrong with the key, but `node` or the origin is overloaded: try again after that
    /// time.
    Later { node: NodeName, reason: String, retry_after_ms: u32 },
}

impl Ensured {
    /// Describes the failure, if this is one.
    pub(crate) fn error_text(&self) -> Option<String> {
        match self {
            Self::NotFound => Some("not found at the origin".to_owned()),
            Self::Forbidden(reason) => Some(format!("fetching it is not allowed: {reason}")),
            Self::Failed { reason, .. } | Self::Later { reason, .. } => Some(reason.clone()),
            Self::Ready(_) | Self::Pending => None,
        }
    }
}
