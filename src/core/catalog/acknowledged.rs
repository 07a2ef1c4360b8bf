//! The public types for pins and for the results of writing intents.

use serde::Serialize;

use crate::{
    config::REPLICAS_MAX,
    key::{Key, NodeName},
};

/// A key or pattern that is always kept.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Pin {
    /// The key; a pattern if it has a `*` (any run of characters, slashes included) or a `?` (any
    /// single one).
    pub key: Key,
    /// The number of nodes that keep it.
    pub replicas: usize,
}

/// A rule that refuses requests; see [`Client::deny`](crate::Client::deny).
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct DenyRule {
    /// A key, a pattern or a version.
    pub pattern: Key,
    /// What clients are told. It may be empty.
    pub reason: String,
    /// Whether it comes from an upstream tier, and can be removed only there.
    pub inherited: bool,
}

/// The acknowledgement of a durable pin, unpin or forget.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct IntentAck {
    /// The key or pattern.
    pub key: Key,
    /// The members that have persisted it, ordered by name.
    pub confirmed: Vec<NodeName>,
    /// Members that do not have it yet. They get it once they can be reached.
    #[serde(rename = "lacking")]
    pub pending: Vec<PendingMember>,
    /// The number of intents written: one for a pin or unpin, and one per key for a forget, including children.
    pub keys: usize,
    /// The number of keys that a forget left in place because the catalog is full.
    pub skipped: usize,
}

impl IntentAck {
    pub(crate) fn empty(key: Key) -> Self {
        Self { key, confirmed: Vec::new(), pending: Vec::new(), keys: 0, skipped: 0 }
    }

    /// Adds the result of another batch. A member counts as confirmed only if it has confirmed every batch.
    pub(crate) fn merge(&mut self, batch: Self) {
        if self.keys == 0 {
            self.confirmed = batch.confirmed;
        } else {
            self.confirmed.retain(|node| batch.confirmed.contains(node));
        }
        self.keys += batch.keys;
        self.add_pending(batch.pending);
    }

    /// Adds members that have not confirmed the intent.
    pub(crate) fn add_pending(&mut self, members: impl IntoIterator<Item = PendingMember>) {
        self.pending.extend(members);
        self.pending.sort_by(|a, b| a.node.cmp(&b.node));
        self.pending.dedup_by(|a, b| a.node == b.node);
    }
}

/// A member that does not have an intent yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PendingMember {
    /// The member.
    pub node: NodeName,
    /// The reason.
    pub reason: String,
}

/// Why an intent was not acknowledged.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum IntentError {
    /// The replica count is out of range. Nothing was changed.
    #[error("replicas must be 1 to {REPLICAS_MAX}, not {0}")]
    Replicas(usize),
    /// The key may not be fetched, so it cannot be kept. Nothing was changed.
    #[error("cannot pin {key}: {reason}")]
    Refused {
        /// The key.
        key: Key,
        /// The rule.
        reason: String,
    },
    /// [`Client::forget`](crate::Client::forget) got a pattern; use
    /// [`Client::forget_matching`](crate::Client::forget_matching). Nothing was changed.
    #[error("forget takes a key, not a pattern: {0}")]
    Pattern(Key),
    /// The catalog is full. Nothing was changed. Unpins and forgets expire from it after a week.
    #[error("the catalog is full: the limit is {limit}")]
    Full {
        /// How many it holds.
        limit: usize,
    },
    /// This node's disk failed. The intent may or may not apply; retry.
    #[error("cannot write the change to disk: {0}")]
    Disk(String),
    /// This node is an observer, and no member was reachable. The intent may or may not apply; retry.
    #[error("no member could record the change")]
    NobodyReached,
    /// The node is stopping or recovering. The intent may or may not apply; retry.
    #[error("this node is stopping or recovering")]
    Stopping,
    /// The pattern or the reason of a deny rule is invalid. Nothing was changed.
    #[error("invalid deny rule: {0}")]
    Rule(String),
}
