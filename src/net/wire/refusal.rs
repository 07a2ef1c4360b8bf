//! Why a node refuses what a peer asks: the same reasons for calls and for requests for data.

use serde::{Deserialize, Serialize};

/// Why a node refuses a call or a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum Rejection {
    #[error("it does not hold the key")]
    NotHeld,
    #[error("its data source failed: {0}")]
    Failed(String),
    #[error("it is overloaded")]
    Overloaded,
    #[error("it is stopping")]
    Stopping,
    #[error("it cannot read the message: {0}")]
    Malformed(String),
    /// The node neither has the key nor, by the ring it knows, owns it; the caller may have another
    /// ring.
    #[error("it neither holds nor owns the key according to its ring {ring:016x}")]
    Elsewhere { ring: u64 },
    /// The node was asked to pass a request on, and has no response from the target. That may have got the request.
    #[error("it cannot reach the node either: {0}")]
    Unreachable(String),
    /// As [`Rejection::Overloaded`], with the time to wait before another try.
    #[error("it is overloaded")]
    Busy { retry_after_ms: u32 },
    /// The node was asked to pass a request on, and has not sent it, because it has no connection to the target.
    #[error("it cannot reach the node either: {0}")]
    NotForwarded(String),
}
