//! The frames of a stream that carries many calls to actors and caches. Each frame is a list, and an empty one is a probe.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::refusal::Rejection;
use crate::key::Key;

/// A call to an actor or a cache.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ServiceCall {
    pub(crate) path: String,
    pub(crate) key: Key,
    pub(crate) body: Bytes,
}

/// A [`ServiceCall`] within its frame.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(crate) struct ReceivedCall<'a> {
    pub(crate) path: &'a str,
    pub(crate) key: Key,
    pub(crate) body: &'a [u8],
}

impl ServiceCall {
    /// The method of the calls that wait for a change. Their service limits them, so they take no permit of ordinary calls.
    pub(crate) const LONG_POLL: &str = "watch";
}

impl ReceivedCall<'_> {
    pub(crate) fn is_long_poll(&self) -> bool {
        self.path.strip_suffix(ServiceCall::LONG_POLL).is_some_and(|service| service.ends_with('/'))
    }
}

/// Identifies a call within its connection and direction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct CallId(pub(crate) u64);

/// Identifies a pair of streams within its connection and direction. The first is 1.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct PairId(pub(crate) u64);

/// What the caller sends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Command<C = ServiceCall> {
    Start(CallId, C),
    Cancel(CallId),
    /// Like `Start`, with the headers of a trace context.
    StartTraced(CallId, C, Vec<(String, Vec<u8>)>),
}

/// What the receiver sends, after the id of its call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Part {
    /// A piece of a large reply, which the next part continues.
    Piece(Bytes),
    /// An interim reply.
    Reply(Bytes),
    /// Ends the call, with a reply unless it is empty.
    Last(Bytes),
    /// Ends a call that was not handled.
    Refused(Rejection),
}

impl Part {
    /// Returns the size of its content.
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Piece(bytes) | Self::Reply(bytes) | Self::Last(bytes) => bytes.len(),
            Self::Refused(_) => 0,
        }
    }
}
