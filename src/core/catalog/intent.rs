//! Pins, forgets, deny rules and removals, as nodes store and send them.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use wildmatch::WildMatch;

use super::{hlc::HlcTimestamp, removal::Removal};
use crate::{
    config::REPLICAS_MAX,
    key::{Key, NodeName},
};

/// The kind of intent.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) enum Intent {
    /// Keep the key on `replicas` nodes, even if no client requests it.
    Pin { replicas: u8 },
    /// Remove the pin.
    Unpin,
    /// Drop every copy that exists by now.
    Forget,
    /// Refuse all requests that match.
    Deny { reason: Arc<str> },
    /// Remove the deny rule.
    Undeny,
    /// The origin no longer serves the key.
    Remove(Removal),
    /// The origin serves it again, or no node holds it any more.
    Restore,
}

/// The longest reason for a deny rule. It must fit into a status line.
pub(crate) const REASON_BYTES_MAX: usize = 1_000;

/// A later intent replaces only the one in the same register of its key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Register {
    Pin,
    Forget,
    Deny,
    Removal,
}

impl Intent {
    pub(crate) fn register(&self) -> Register {
        match self {
            Self::Pin { .. } | Self::Unpin => Register::Pin,
            Self::Forget => Register::Forget,
            Self::Deny { .. } | Self::Undeny => Register::Deny,
            Self::Remove(_) | Self::Restore => Register::Removal,
        }
    }

    /// Returns whether an intent from a client, a peer or a disk is valid.
    pub(crate) fn is_valid(&self) -> bool {
        match self {
            Self::Pin { replicas } => (1..=REPLICAS_MAX).contains(&usize::from(*replicas)),
            Self::Deny { reason } => reason.len() <= REASON_BYTES_MAX && !reason.contains(char::is_control),
            Self::Unpin | Self::Forget | Self::Undeny | Self::Remove(_) | Self::Restore => true,
        }
    }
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
    /// Returns whether a catalog with this floor, which lacks the record, has dropped it on purpose. That never holds for a deny rule:
    /// an earlier release takes over floors without the rules.
    pub(super) fn is_below(&self, floor: HlcTimestamp) -> bool {
        self.stamp.time < floor && !matches!(self.intent, Intent::Deny { .. })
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
