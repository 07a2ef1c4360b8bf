//! Pins, unpins and forgets, as nodes store and send them.

use serde::{Deserialize, Serialize};
use wildmatch::WildMatch;

use super::hlc::HlcTimestamp;
use crate::{
    config::REPLICAS_MAX,
    key::{Key, NodeName},
};

/// The kind of intent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) enum Intent {
    /// Keep the key on `replicas` nodes, even if no client requests it.
    Pin { replicas: u8 },
    /// Remove the pin.
    Unpin,
    /// Drop every copy that exists by now.
    Forget,
}

/// The time and the node of an intent; no two intents have the same stamp.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(crate) time: HlcTimestamp,
    pub(crate) node: NodeName,
}

/// An intent about a key, or about all keys that match a pattern.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) key: Key,
    pub(crate) stamp: Stamp,
    pub(crate) intent: Intent,
}

impl Record {
    /// Returns whether a record from a peer or a disk is valid.
    pub(crate) fn is_valid(&self) -> bool {
        match self.intent {
            Intent::Pin { replicas } => (1..=REPLICAS_MAX).contains(&usize::from(replicas)),
            Intent::Unpin | Intent::Forget => true,
        }
    }
}

/// Returns whether a pin of `key` is a pattern: `*` stands for any run of characters, slashes included, `?` for any
/// single one.
pub(crate) fn is_pattern(key: &Key) -> bool {
    key.as_str().contains(['*', '?'])
}

/// A compiled [pattern](is_pattern).
#[derive(Debug)]
pub(crate) struct KeyPattern {
    matcher: WildMatch,
    prefix: String,
}

impl KeyPattern {
    pub(crate) fn new(pattern: &Key) -> Self {
        let prefix = pattern.as_str().split(['*', '?']).next().unwrap_or_default().to_owned();
        Self { matcher: WildMatch::new(pattern.as_str()), prefix }
    }

    pub(crate) fn matches(&self, key: &Key) -> bool {
        self.matcher.matches(key.as_str())
    }

    /// Returns the literal prefix that all matching keys share.
    pub(crate) fn prefix(&self) -> &str {
        &self.prefix
    }
}
