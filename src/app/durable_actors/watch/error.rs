//! The errors of a stream of states.

/// Why a [`Watch`](super::Watch) has no state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WatchError {
    /// No host has confirmed the state for 30 s, or the host has too many watchers. The stream goes on, and yields the current state
    /// again once it has one.
    #[error("the state is not confirmed: {0}")]
    Unconfirmed(String),
    /// The saved state has a higher `VERSION` than this node's type, or cannot be decoded. The stream goes on with the next state.
    #[error("the state cannot be decoded: {0}")]
    Undecodable(String),
    /// The id cannot be used, or a handler or a loader tries to watch. The stream ends.
    #[error("the actor cannot be watched: {0}")]
    Invalid(String),
    /// The node has stopped during [`wait_for`](super::Watch::wait_for). A stream just ends then.
    #[error("the node has stopped")]
    Stopped,
}

impl WatchError {
    /// Returns whether waiting helps, without a deployment or a new stream.
    #[must_use]
    pub fn can_pass(&self) -> bool {
        matches!(self, Self::Unconfirmed(_))
    }
}
