//! What one save of a durable actor writes (pure): its state, and the rows of its messages, timers and idempotency keys.

use std::{collections::BTreeMap, fmt, str::FromStr, sync::Arc, time::Duration};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::summary::Summary;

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

/// Names a queue. An actor has one for each of its senders, timers, and messages from transactions. All parts are compared byte by byte.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QueueId {
    /// The name of the receiver's type.
    pub actor: &'static str,
    /// The receiver's id as JSON.
    pub id: String,
    /// The sender, such as `account/7`, a timer, such as `timer:expire`, or the one message of the queue, such as `transaction:ID`.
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
    /// If set, it is due this many milliseconds after the save.
    pub delay_ms: Option<u64>,
    /// If set, it is due at this Unix time. Only a store that [has dates](crate::durable_actors::MessageStore::has_dates) gets one.
    pub at_ms: Option<u64>,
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
    /// Set if the state is replaced, and its type has summaries.
    pub(crate) summary: Option<Summary>,
    /// By the name of their queue.
    pub(crate) consumed: BTreeMap<String, Vec<MessageId>>,
    pub(crate) cancels_all_timers: bool,
    /// By the name of their queue. `None` only cancels.
    pub(crate) timers: BTreeMap<String, Option<NewMessage>>,
    /// The timers to set unless their queues have a row. They are [decided](Change::decide_timers) before a store gets the change.
    pub(crate) conditional_timers: BTreeMap<String, NewMessage>,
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
    /// These begin the queues of messages from the application's transactions, without and with a due time.
    pub(crate) const TRANSACTION_PREFIX: &str = "transaction:";
    pub(crate) const SCHEDULED_PREFIX: &str = "scheduled:";

    /// Returns whether the row of this queue has a due time even if it has never failed.
    pub(crate) fn is_timed(name: &str) -> bool {
        name.starts_with(Self::TIMER_PREFIX) || name.starts_with(Self::SCHEDULED_PREFIX)
    }

    pub(crate) fn is_of_transaction(name: &str) -> bool {
        name.starts_with(Self::TRANSACTION_PREFIX) || name.starts_with(Self::SCHEDULED_PREFIX)
    }
}

impl NewMessage {
    /// Returns its due time if it is saved at `now_ms`. That is 0 for a message that is due at once.
    #[must_use]
    pub fn due_ms(&self, now_ms: u64) -> u64 {
        self.at_ms.or(self.delay_ms.map(|delay_ms| now_ms + delay_ms)).unwrap_or(0)
    }
}

impl Change {
    /// Returns what becomes of the state.
    #[must_use]
    pub fn state(&self) -> &StateChange {
        &self.state
    }

    /// Returns the JSON of the new state's summary.
    #[doc(hidden)]
    #[must_use]
    pub fn summary(&self) -> Option<&Arc<str>> {
        self.summary.as_ref()?.0.as_ref().ok()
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
        self.state == StateChange::Keep && !self.concerns_rows()
    }

    /// Returns whether it needs the tables of messages and outcomes.
    pub(crate) fn concerns_rows(&self) -> bool {
        self.cancels_all_timers || self.rows() > 0
    }

    /// Counts the queues, messages and outcomes that it names.
    pub(crate) fn rows(&self) -> usize {
        self.consumed.len() + self.timers.len() + self.conditional_timers.len() + self.sent.len() + self.outcomes.len()
    }

    /// Estimates the size of the rows beside the state.
    pub(crate) fn row_bytes(&self) -> usize {
        const OVERHEAD_BYTES: usize = 256;
        let bodies: usize =
            self.appended().chain(self.conditional_timers.values()).map(|message| message.body.len()).sum();
        let records: usize = self.outcomes.values().map(|outcome| outcome.record.len()).sum();
        bodies + records + self.rows() * OVERHEAD_BYTES
    }

    pub(crate) fn cancel_all_timers(&mut self) {
        self.cancels_all_timers = true;
        self.timers.clear();
        self.conditional_timers.clear();
    }

    /// Replaces the timer of a queue, or cancels it.
    pub(crate) fn replace_timer(&mut self, queue: String, timer: Option<NewMessage>) {
        self.conditional_timers.remove(&queue);
        self.timers.insert(queue, timer);
    }

    pub(crate) fn set_timer_unless_pending(&mut self, timer: NewMessage) {
        let queue = timer.queue.name.clone();
        match self.timers.get(&queue) {
            Some(Some(_)) => {}
            None if !self.cancels_all_timers => drop(self.conditional_timers.entry(queue).or_insert(timer)),
            _ => self.replace_timer(queue, Some(timer)),
        }
    }

    /// Lists the queues of the conditional timers. The caller checks which of them have a row, for [`Change::decide_timers`].
    /// A timer that this change consumes is not pending, so its queue is left out.
    pub(crate) fn undecided_timers(&self) -> impl Iterator<Item = &QueueId> {
        let queues = self.conditional_timers.values().map(|timer| &timer.queue);
        queues.filter(|queue| !self.consumed.contains_key(&queue.name))
    }

    /// Returns this change with plain timers in place of the conditional ones, except for those in the `pending` queues.
    ///
    /// Only the actor's saves add a timer, so the save's comparison of the version also confirms `pending`.
    pub(crate) fn decide_timers(&self, pending: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let mut decided = self.clone();
        let mut timers = std::mem::take(&mut decided.conditional_timers);
        for queue in pending {
            timers.remove(queue.as_ref());
        }
        decided.timers.extend(timers.into_iter().map(|(queue, timer)| (queue, Some(timer))));
        decided
    }

    /// Adds the change of a later call.
    pub(crate) fn append(&mut self, later: Self) {
        if later.state != StateChange::Keep {
            self.state = later.state;
            self.summary = later.summary;
        }
        if later.cancels_all_timers {
            self.cancel_all_timers();
        }
        for (queue, ids) in later.consumed {
            // That timer was still pending during the earlier calls.
            self.conditional_timers.remove(&queue);
            self.consumed.entry(queue).or_default().extend(ids);
        }
        for (queue, timer) in later.timers {
            self.replace_timer(queue, timer);
        }
        for timer in later.conditional_timers.into_values() {
            self.set_timer_unless_pending(timer);
        }
        self.sent.extend(later.sent);
        self.outcomes.extend(later.outcomes);
    }

    /// Returns whether this change makes an earlier read of `rows` stale. A conditional timer does not, because it
    /// changes no existing row.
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

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    const QUEUE: &str = "timer:t";

    fn timer(id: u128) -> NewMessage {
        let queue = QueueId { actor: "a", id: "1".to_owned(), name: QUEUE.to_owned() };
        NewMessage { queue, id: MessageId(id), delay_ms: Some(0), at_ms: None, body: Bytes::new() }
    }

    /// Returns the pending timer after a save.
    fn save(change: &Change, stored: Option<u128>) -> Option<u128> {
        let pending = change.undecided_timers().filter(|_| stored.is_some()).map(|queue| &queue.name);
        let change = change.decide_timers(pending);
        let is_deleted = change.outdates(&RowSet::Queue(QUEUE.to_owned()));
        change.appended().next().map(|timer| timer.id.0).or(stored.filter(|_| !is_deleted))
    }

    #[test]
    fn calls_that_share_a_save_leave_the_timer_that_they_would_leave_one_by_one() {
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..5_000 {
            let stored = rng.random_bool(0.7).then_some(0);
            let mut expected = stored;
            let mut round = Change::default();
            for call in 1..rng.random_range(2..6) {
                let mut change = Change::default();
                if expected == Some(0) && rng.random_bool(0.3) {
                    assert!(!round.outdates(&RowSet::Queue(QUEUE.to_owned())));
                    change.consumed.insert(QUEUE.to_owned(), vec![MessageId(0)]);
                    expected = None;
                }
                for id in call * 10..call * 10 + rng.random_range(0..3) {
                    match rng.random_range(0..6) {
                        0 => {
                            change.replace_timer(QUEUE.to_owned(), Some(timer(id)));
                            expected = Some(id);
                        }
                        1 => {
                            change.replace_timer(QUEUE.to_owned(), None);
                            expected = None;
                        }
                        2 => {
                            change.cancel_all_timers();
                            expected = None;
                        }
                        _ => {
                            change.set_timer_unless_pending(timer(id));
                            expected.get_or_insert(id);
                        }
                    }
                }
                round.append(change);
            }
            assert_eq!(save(&round, stored), expected, "{round:?}");
        }
    }
}
