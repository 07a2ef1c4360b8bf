//! The rows of messages and outcomes, and tables of them in memory (pure). Times are Unix milliseconds by the store's clock.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound::{Excluded, Unbounded},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::change::{Change, MessageId, NewMessage, QueueId};

/// A message or a timer in a store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredMessage {
    /// Unique in the store.
    pub id: MessageId,
    /// One more than that of the newest row of its queue when it was appended, or 1.
    pub position: u64,
    /// When it was saved.
    pub created_ms: u64,
    /// When it may be delivered, once it is the oldest of its queue.
    pub due_ms: u64,
    /// How often it was postponed.
    pub failures: u32,
    /// Why it was last postponed.
    pub error: Option<String>,
    /// The encoded request.
    pub body: Bytes,
}

/// The start of a queue.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QueueHead {
    /// The number of positions from its oldest row to its newest, both included.
    pub length: u64,
    /// Its oldest rows in order, or none unless the first is due.
    pub messages: Vec<StoredMessage>,
}

/// An entry of the index by due time. It stands for all rows of a queue with that time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DueQueue {
    /// The due time of those rows.
    pub due_ms: u64,
    /// Their queue.
    pub queue: QueueId,
    /// For how long the queue's oldest row has existed and been due, or `None` if that is not due.
    pub overdue_ms: Option<u64>,
}

/// An attempt to handle a message or a timer, which a store counts as failed until it is taken back.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Attempt {
    /// The id of the row.
    pub message: MessageId,
    /// The row's failures before the attempt.
    pub failures: u32,
    /// The row's error before the attempt.
    pub error: Option<String>,
    /// The row's due time before the attempt.
    pub due_ms: u64,
    /// The row's error during the attempt. It starts with [`Attempt::NOTE_PREFIX`].
    pub note: String,
    /// If the attempt never ends, the row is due this many milliseconds after its record.
    pub delay_ms: u64,
}

/// The tables of the stores in memory and in the simulator. Its methods are those of `MessageStore`.
#[doc(hidden)]
#[derive(Debug, Default)]
pub struct MessageTables {
    messages: BTreeMap<(QueueId, u64), StoredMessage>,
    by_id: BTreeMap<MessageId, (QueueId, u64)>,
    by_due: BTreeSet<(&'static str, u64, QueueId, u64)>,
    /// Each with the time when it expires.
    outcomes: BTreeMap<(&'static str, String, String), (u64, Bytes)>,
}

impl QueueHead {
    /// A store may end `messages` once their bodies have this size.
    pub const BYTES: usize = 64 << 10;

    /// Keeps the oldest rows whose bodies fit into `bytes_max`, and returns the size of those.
    pub(crate) fn truncate(&mut self, bytes_max: usize) -> usize {
        let mut size_bytes = 0;
        let mut count = 0;
        for row in &self.messages {
            if size_bytes + row.body.len() > bytes_max {
                break;
            }
            size_bytes += row.body.len();
            count += 1;
        }
        self.messages.truncate(count);
        size_bytes
    }
}

impl Attempt {
    /// The start of each note, and of no other error of a row.
    pub const NOTE_PREFIX: &str = "unended attempt ";
}

impl DueQueue {
    /// Returns whether its queue starts with a message that has been postponed.
    pub(crate) fn shows_failure(&self) -> bool {
        !QueueId::is_timed(&self.queue.name) && (self.due_ms > 0 || self.overdue_ms.is_none())
    }
}

impl QueueId {
    /// Returns a bound that sorts before all queues of the actor `id`.
    pub(crate) fn before(actor: &'static str, id: &str) -> Self {
        Self { actor, id: id.to_owned(), name: String::new() }
    }
}

impl MessageTables {
    /// Lists the messages and timers whose last attempt has failed.
    pub fn failing(&self) -> impl Iterator<Item = (&QueueId, &StoredMessage)> {
        self.messages.iter().filter(|(_, row)| row.failures > 0).map(|((queue, _), row)| (queue, row))
    }

    /// Returns `None`, and changes nothing, if a consumed row is missing.
    pub fn commit(&mut self, actor: &'static str, id: &str, change: &Change, now_ms: u64) -> Option<Vec<u64>> {
        let mut deleted: Vec<MessageId> = change.consumed().collect();
        if !deleted.iter().all(|message| self.by_id.contains_key(message)) {
            return None;
        }
        let queue = |name: &str| QueueId { actor, id: id.to_owned(), name: name.to_owned() };
        for name in change.cancelled() {
            deleted.extend(self.rows(&queue(name)).map(|row| row.id));
        }
        if change.cancels_all_timers {
            let is_timer =
                |it: &QueueId| it.actor == actor && it.id == id && it.name.starts_with(QueueId::TIMER_PREFIX);
            let rows = self.messages.range((queue(QueueId::TIMER_PREFIX), 0)..);
            deleted.extend(rows.take_while(|((it, _), _)| is_timer(it)).map(|(_, row)| row.id));
        }
        for message in deleted {
            self.remove(message);
        }
        for (key, outcome) in change.outcomes() {
            let row = (now_ms + outcome.retention_ms, outcome.record.clone());
            self.outcomes.insert((actor, id.to_owned(), key.to_owned()), row);
        }
        Some(change.appended().map(|message| self.append(message, now_ms)).collect())
    }

    /// Returns the new length of the message's queue.
    pub fn append(&mut self, message: &NewMessage, now_ms: u64) -> u64 {
        let row = StoredMessage {
            id: message.id,
            position: self.rows(&message.queue).next_back().map_or(1, |newest| newest.position + 1),
            created_ms: now_ms,
            due_ms: message.due_ms(now_ms),
            failures: 0,
            error: None,
            body: message.body.clone(),
        };
        self.insert(message.queue.clone(), row);
        self.length(&message.queue)
    }

    #[must_use]
    pub fn head(&self, queue: &QueueId, limit: usize, now_ms: u64) -> QueueHead {
        let limit = if self.overdue_ms(queue, now_ms).is_some() { limit } else { 0 };
        QueueHead { length: self.length(queue), messages: self.rows(queue).take(limit).cloned().collect() }
    }

    #[must_use]
    pub fn due(&self, actor: &'static str, after: Option<&DueQueue>, limit: usize, now_ms: u64) -> Vec<DueQueue> {
        let mut found: Vec<DueQueue> = Vec::new();
        while found.len() < limit {
            let start = match found.last().or(after) {
                Some(last) => (actor, last.due_ms, last.queue.clone(), u64::MAX),
                None => (actor, 0, QueueId::before(actor, ""), 0),
            };
            let Some((_, due_ms, queue, _)) = self.by_due.range(start..).next() else { break };
            if queue.actor != actor || *due_ms > now_ms {
                break;
            }
            found.push(DueQueue { due_ms: *due_ms, queue: queue.clone(), overdue_ms: self.overdue_ms(queue, now_ms) });
        }
        found
    }

    pub fn postpone(&mut self, message: MessageId, due_ms: u64, error: &str) {
        let Some((queue, row)) = self.remove(message) else { return };
        self.insert(queue, StoredMessage { due_ms, failures: row.failures + 1, error: Some(error.to_owned()), ..row });
    }

    pub fn record_attempt(&mut self, attempt: &Attempt, now_ms: u64) {
        let Some((queue, mut row)) = self.remove(attempt.message) else { return };
        if row.failures == attempt.failures && row.error == attempt.error {
            row.failures += 1;
            row.error = Some(attempt.note.clone());
            row.due_ms = now_ms + attempt.delay_ms;
        }
        self.insert(queue, row);
    }

    pub fn take_back_attempt(&mut self, attempt: &Attempt) {
        let Some((queue, mut row)) = self.remove(attempt.message) else { return };
        if row.failures == attempt.failures + 1 && row.error.as_ref() == Some(&attempt.note) {
            row.failures = attempt.failures;
            row.error.clone_from(&attempt.error);
            row.due_ms = attempt.due_ms;
        }
        self.insert(queue, row);
    }

    #[must_use]
    pub fn unended_attempts(
        &self,
        actor: &'static str,
        within_ms: u64,
        limit: usize,
        now_ms: u64,
    ) -> Vec<(QueueId, StoredMessage)> {
        let bound = |due_ms| (actor, due_ms, QueueId::before(actor, ""), 0);
        let entries = self.by_due.range(bound(now_ms)..bound(now_ms + within_ms + 1)).rev();
        let rows = entries.map(|(_, _, queue, position)| (queue, &self.messages[&(queue.clone(), *position)]));
        let noted =
            rows.filter(|(_, row)| row.error.as_ref().is_some_and(|error| error.starts_with(Attempt::NOTE_PREFIX)));
        noted.take(limit).map(|(queue, row)| (queue.clone(), row.clone())).collect()
    }

    #[must_use]
    pub fn overdue_types(&self, now_ms: u64) -> Vec<(String, u64)> {
        let mut types = Vec::new();
        let mut next = self.by_due.first();
        while let Some((actor, due_ms, queue, position)) = next {
            if *due_ms <= now_ms {
                let created_ms = self.messages[&(queue.clone(), *position)].created_ms;
                types.push(((*actor).to_owned(), now_ms.saturating_sub(created_ms.max(*due_ms))));
            }
            next = self.by_due.range((*actor, u64::MAX, queue.clone(), 0)..).next();
        }
        types
    }

    pub fn discard(&mut self, actor: &str, id: &str, message: MessageId) -> bool {
        let is_there = self.by_id.get(&message).is_some_and(|(queue, _)| queue.actor == actor && queue.id == id);
        if is_there {
            self.remove(message);
        }
        is_there
    }

    #[must_use]
    pub fn pending(&self, after: &QueueId, position: u64, limit: usize) -> Vec<(QueueId, StoredMessage)> {
        let rows = self.messages.range((Excluded((after.clone(), position)), Unbounded));
        let rows = rows.take_while(|((queue, _), _)| queue.actor == after.actor).take(limit);
        rows.map(|((queue, _), row)| (queue.clone(), row.clone())).collect()
    }

    #[must_use]
    pub fn outcome(&self, actor: &'static str, id: &str, key: &str, now_ms: u64) -> Option<Bytes> {
        let (expires_ms, record) = self.outcomes.get(&(actor, id.to_owned(), key.to_owned()))?;
        (now_ms < *expires_ms).then(|| record.clone())
    }

    pub fn expire_outcomes(&mut self, actor: &str, limit: usize, now_ms: u64) -> usize {
        let expired = self.outcomes.iter().filter(|(key, (expires_ms, _))| key.0 == actor && *expires_ms <= now_ms);
        let expired: Vec<_> = expired.take(limit).map(|(key, _)| key.clone()).collect();
        for key in &expired {
            self.outcomes.remove(key);
        }
        expired.len()
    }

    /// Lists all messages and timers.
    pub fn all(&self) -> impl Iterator<Item = (&QueueId, &StoredMessage)> {
        self.messages.iter().map(|((queue, _), row)| (queue, row))
    }

    /// Lists the oldest row of each queue.
    pub(crate) fn heads(&self) -> impl Iterator<Item = (&QueueId, &StoredMessage)> {
        let mut last = None;
        self.all().filter(move |(queue, _)| last.replace(*queue) != Some(*queue))
    }

    pub(crate) fn row(&self, message: MessageId) -> Option<&StoredMessage> {
        self.messages.get(self.by_id.get(&message)?)
    }

    fn rows(&self, queue: &QueueId) -> impl DoubleEndedIterator<Item = &StoredMessage> + use<'_> {
        self.messages.range((queue.clone(), 0)..(queue.clone(), u64::MAX)).map(|(_, row)| row)
    }

    fn length(&self, queue: &QueueId) -> u64 {
        let mut rows = self.rows(queue);
        let Some(oldest) = rows.next() else { return 0 };
        rows.next_back().unwrap_or(oldest).position - oldest.position + 1
    }

    fn overdue_ms(&self, queue: &QueueId, now_ms: u64) -> Option<u64> {
        let oldest = self.rows(queue).next().filter(|row| row.due_ms <= now_ms)?;
        Some(now_ms.saturating_sub(oldest.due_ms.max(oldest.created_ms)))
    }

    fn insert(&mut self, queue: QueueId, row: StoredMessage) {
        self.by_due.insert((queue.actor, row.due_ms, queue.clone(), row.position));
        self.by_id.insert(row.id, (queue.clone(), row.position));
        self.messages.insert((queue, row.position), row);
    }

    fn remove(&mut self, message: MessageId) -> Option<(QueueId, StoredMessage)> {
        let place = self.by_id.remove(&message)?;
        let ((queue, position), row) = self.messages.remove_entry(&place)?;
        self.by_due.remove(&(queue.actor, row.due_ms, queue.clone(), position));
        Some((queue, row))
    }
}
