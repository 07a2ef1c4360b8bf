//! What programs learn about intents: the pins, and the result of writing an intent.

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

/// An intent that is durable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct IntentAck {
    /// The key or pattern.
    pub key: Key,
    /// Members on whose disk it is, by name.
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
        self.pending.extend(batch.pending);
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
    /// No such number of replicas. Nothing was changed.
    #[error("a key can be kept on 1 to {REPLICAS_MAX} nodes, not on {0}")]
    Replicas(usize),
    /// The key may not be fetched, so it cannot be kept. Nothing was changed.
    #[error("{key} cannot be kept: {reason}")]
    Refused {
        /// The key.
        key: Key,
        /// The rule.
        reason: String,
    },
    /// Only keys can be forgotten, no patterns. Nothing was changed.
    #[error("{0} is a pattern; only a key can be forgotten")]
    Pattern(Key),
    /// The catalog is full. Nothing was changed; unpinned keys are dropped from it after a week.
    #[error("the catalog has no room for more than {limit}")]
    Full {
        /// How many it holds.
        limit: usize,
    },
    /// This node's disk failed. The intent may or may not hold; send it again.
    #[error("it could not be written to disk: {0}")]
    Disk(String),
    /// An observer has no disk of its own, and no member that has one could be reached. The intent
    /// may or may not hold; send it again.
    #[error("no member could write it down")]
    NobodyReached,
    /// The node is stopping or recovering. The intent may or may not hold; send it again.
    #[error("this node is stopping or recovering")]
    Stopping,
}
