//! What one save of a durable actor writes (pure): its state, and the rows of its messages, timers and idempotency keys.

use std::{collections::BTreeMap, fmt, str::FromStr, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Identifies a message, or one setting of a timer. It is random, so it is not used again after a restore of the store, or by another
/// cluster. Its text is 32 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct MessageId(pub(crate) u128);

/// A text is no [`MessageId`].
#[derive(Debug, Clone, thiserror::Error)]
#[error("a message id has 32 hexadecimal digits")]
#[non_exhaustive]
pub struct InvalidMessageId;

/// Names a queue. An actor has one for each of its senders, and one for each timer. All parts are compared byte by byte.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueId {
    /// The name of the receiver's type.
    pub actor: &'static str,
    /// The receiver's id as JSON.
    pub id: String,
    /// The sender, such as `account/7`, or a timer, such as `timer:expire`.
    pub name: String,
}

/// A row to append to a queue.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NewMessage {
    /// Only one actor ever appends to a queue.
    pub queue: QueueId,
    /// Unique in the store.
    pub id: MessageId,
    /// A timer is due this many milliseconds after the save. Any other message has the due time 0.
    pub delay_ms: Option<u64>,
    /// The encoded request.
    pub body: Bytes,
}

/// The outcome of a call with an idempotency key.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct NewOutcome {
    /// It expires this many milliseconds after the save.
    pub retention_ms: u64,
    /// The encoded request and result.
    pub record: Bytes,
}

/// What a save does to the state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum StateChange {
    /// Only its version advances.
    #[default]
    Keep,
    /// It is replaced.
    Save(Bytes),
    /// It is removed.
    Delete,
}

/// All that one save of an actor writes. Rows are deleted before the new ones are appended.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Change {
    pub(crate) state: StateChange,
    /// By the name of their queue.
    pub(crate) consumed: BTreeMap<String, Vec<MessageId>>,
    pub(crate) cancels_all_timers: bool,
    /// By the name of their queue. `None` only cancels.
    pub(crate) timers: BTreeMap<String, Option<NewMessage>>,
    pub(crate) sent: Vec<NewMessage>,
    pub(crate) outcomes: BTreeMap<String, NewOutcome>,
}

/// Rows that are read before a handler runs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RowSet {
    Queue(String),
    Outcome(String),
}

impl QueueId {
    /// The start of the name of each timer's queue, and of no other.
    pub const TIMER_PREFIX: &str = "timer:";
}

impl Change {
    /// Returns what becomes of the state.
    #[must_use]
    pub fn state(&self) -> &StateChange {
        &self.state
    }

    /// Lists the messages to delete. If one is missing, the save conflicts.
    pub fn consumed(&self) -> impl Iterator<Item = MessageId> {
        self.consumed.values().flatten().copied()
    }

    /// Lists the names of the actor's queues to empty. They need not exist.
    pub fn cancelled(&self) -> impl Iterator<Item = &str> {
        self.timers.keys().map(String::as_str)
    }

    /// Returns whether to empty all of the actor's queues whose names start with [`QueueId::TIMER_PREFIX`].
    #[must_use]
    pub fn cancels_all_timers(&self) -> bool {
        self.cancels_all_timers
    }

    /// Lists the messages and timers to append, in order.
    pub fn appended(&self) -> impl Iterator<Item = &NewMessage> {
        self.sent.iter().chain(self.timers.values().flatten())
    }

    /// Lists the outcomes to record, by their keys. Each replaces an expired one.
    pub fn outcomes(&self) -> impl Iterator<Item = (&str, &NewOutcome)> {
        self.outcomes.iter().map(|(key, outcome)| (key.as_str(), outcome))
    }

    pub(crate) fn of_state(state: StateChange) -> Self {
        Self { state, ..Self::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.state == StateChange::Keep && !self.cancels_all_timers && self.rows() == 0
    }

    /// Counts the queues, messages and outcomes that it names.
    pub(crate) fn rows(&self) -> usize {
        self.consumed.len() + self.timers.len() + self.sent.len() + self.outcomes.len()
    }

    /// Estimates the size of the rows beside the state.
    pub(crate) fn row_bytes(&self) -> usize {
        const OVERHEAD_BYTES: usize = 256;
        let bodies: usize = self.appended().map(|message| message.body.len()).sum();
        let records: usize = self.outcomes.values().map(|outcome| outcome.record.len()).sum();
        bodies + records + self.rows() * OVERHEAD_BYTES
    }

    pub(crate) fn cancel_all_timers(&mut self) {
        self.cancels_all_timers = true;
        self.timers.clear();
    }

    /// Adds the change of a later call.
    pub(crate) fn append(&mut self, later: Self) {
        if later.state != StateChange::Keep {
            self.state = later.state;
        }
        if later.cancels_all_timers {
            self.cancel_all_timers();
        }
        for (queue, ids) in later.consumed {
            self.consumed.entry(queue).or_default().extend(ids);
        }
        self.timers.extend(later.timers);
        self.sent.extend(later.sent);
        self.outcomes.extend(later.outcomes);
    }

    /// Returns whether it outdates an earlier read of `rows`.
    pub(crate) fn outdates(&self, rows: &RowSet) -> bool {
        match rows {
            RowSet::Outcome(key) => self.outcomes.contains_key(key),
            RowSet::Queue(name) => {
                let is_swept = self.cancels_all_timers && name.starts_with(QueueId::TIMER_PREFIX);
                is_swept || self.timers.contains_key(name) || self.consumed.contains_key(name)
            }
        }
    }
}

/// Rounds a duration up to milliseconds, so that nothing is due early.
pub(crate) fn whole_ms(duration: Duration) -> u64 {
    duration.as_nanos().div_ceil(1_000_000).try_into().unwrap_or(u64::MAX)
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for MessageId {
    type Err = InvalidMessageId;

    /// Also accepts hyphens, as a database prints a UUID.
    fn from_str(text: &str) -> Result<Self, InvalidMessageId> {
        let mut bytes = [0; 16];
        hex::decode_to_slice(text.replace('-', ""), &mut bytes).map_err(|_| InvalidMessageId)?;
        Ok(Self(u128::from_be_bytes(bytes)))
    }
}

impl TryFrom<String> for MessageId {
    type Error = InvalidMessageId;

    fn try_from(text: String) -> Result<Self, InvalidMessageId> {
        text.parse()
    }
}

impl From<MessageId> for String {
    fn from(id: MessageId) -> Self {
        id.to_string()
    }
}
