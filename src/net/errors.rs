//! The errors of dials and calls.

use std::{net::SocketAddr, time::Duration};

use super::wire::{HelloRefusal, Rejection};
use crate::{core::membership::Obstacle, key::NodeName, util::codec::CodecError};

/// Application codes of closed connections and reset streams.
pub(crate) mod code {
    use quinn::VarInt;

    pub(crate) const SHUTDOWN: VarInt = VarInt::from_u32(0);
    pub(crate) const REFUSED: VarInt = VarInt::from_u32(1);
    pub(crate) const RESTARTED: VarInt = VarInt::from_u32(2);
    pub(crate) const SUPERSEDED: VarInt = VarInt::from_u32(3);
    pub(crate) const BROKEN: VarInt = VarInt::from_u32(4);
    pub(crate) const OVERLOADED: VarInt = VarInt::from_u32(5);
    pub(crate) const SILENT: VarInt = VarInt::from_u32(6);
    /// A shutdown after the peer has acknowledged the response to each of its messages that was handled. Like the GOAWAY of
    /// HTTP/2, it tells the peer that its other messages can be sent elsewhere.
    pub(crate) const ANSWERED: VarInt = VarInt::from_u32(7);
}

/// Why a dial failed. All causes but `WrongName` may be temporary.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum DialError {
    #[error("no connection to {address}: {reason}")]
    Unreachable { address: SocketAddr, cause: Obstacle, reason: String },
    #[error("{address} refuses this node: {refusal}")]
    Refused { address: SocketAddr, refusal: HelloRefusal },
    #[error("{address} should be {expected} but has a certificate for {found:?}")]
    WrongName { address: SocketAddr, expected: NodeName, found: Vec<String> },
    #[error("the node is stopping")]
    Stopping,
}

/// Why a call has no result.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub(crate) enum CallError {
    #[error(transparent)]
    Dial(#[from] DialError),
    #[error("the connection broke: {0}")]
    Broken(String),
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    /// The peer refuses the call.
    #[error(transparent)]
    Refused(Rejection),
    /// The peer's version does not know the call, so the call was not sent.
    #[error("its version does not support this request")]
    Unknown,
    /// The answer is to another call than this one.
    #[error("unexpected answer")]
    Unexpected,
}

impl CallError {
    /// Whether the peer received the call and answered it, if only with an error.
    pub(crate) fn was_answered(&self) -> bool {
        matches!(self, Self::Refused(_) | Self::Unexpected)
    }
}

impl From<CodecError> for CallError {
    fn from(error: CodecError) -> Self {
        Self::Broken(error.to_string())
    }
}
