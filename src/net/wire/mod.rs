//! What travels between nodes, apart from the domain types it is made of.
//!
//! Compatibility: the ALPN name carries the major version; within it, variants and messages are
//! only ever appended, and the golden bytes in the tests pin what exists. A node that gets a
//! variant it does not know answers [`Rejection::Malformed`], so version N talks to N-1 by not
//! using what N-1 lacks ([`Hello::revision`] tells which that is). Nodes skip
//! fields that they do not know at the end of a message, and what they do not know of a claim.
//!
//! ```text
//! bi   StreamHeader::Hello   -> HelloReply                    first stream of a connection, once
//! bi   StreamHeader::Call    -> Reply, FailureKind
//! bi   StreamHeader::Feed    -> Delta, Delta, ...             until either side goes
//! bi   StreamHeader::Exchange body... -> ResponseHead body...
//! bi   StreamHeader::Watch   -> MemberNews, MemberNews, ...   until either side goes
//! bi   StreamHeader::Multiplex, [Command], ... -> [(CallId, Part)], ...
//! bi   StreamHeader::MultiplexPaired            the same
//! bi   StreamHeader::LargeReplies -> [(CallId, Part)], ...
//! uni  gossip message, compressed if it is large
//! ```

pub(crate) mod calls;
mod exchange;
#[cfg(test)]
mod golden;
pub(crate) mod gossip;
mod hello;
mod members;
pub(crate) mod multiplex;
mod refusal;
pub(crate) mod reports;
mod revision;

use serde::{Deserialize, Serialize};

pub(crate) use self::{
    calls::{Call, NodeRequest, Reply},
    exchange::{Purpose, RequestHead, ResponseHead},
    hello::{Hello, HelloRefusal, HelloReply},
    members::{MemberNews, MemberSeen},
    refusal::Rejection,
    revision::{ALPN, GOSSIP_BYTES_MAX, REVISION, REVISION_OLDEST},
};
/// A record of an intent is its own wire form: it is plain data, made to travel.
pub(crate) use crate::core::catalog::Record;
/// Likewise a ledger's own positions and deltas.
pub(crate) use crate::core::registry::{Delta, Position};
/// Likewise the outcome of an [`Ensure`](calls::Ensure).
pub(crate) use crate::core::updater::Ensured;

/// The first frame of every bidirectional stream.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum StreamHeader {
    Hello(Hello),
    Call(Call),
    Feed(Position),
    Exchange(RequestHead),
    /// Asks for the members, now and whenever they change; the caller is an observer.
    Watch,
    /// Carries many calls to actors and caches.
    Multiplex,
    /// Like `Multiplex`, but large replies take the other stream of this pair.
    MultiplexPaired(multiplex::PairId),
    /// Carries only those large replies.
    LargeReplies(multiplex::PairId),
}
