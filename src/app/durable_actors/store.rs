//! The interface to the application's database.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::try_join_all;

pub(super) use crate::core::app::neighbours::OldestSnapshot;
use crate::{
    core::app::{
        change::{Change, MessageId, QueueId},
        message_tables::{Attempt, DueQueue, QueueHead, StoredMessage},
    },
    key::Key,
    provider::BoxError,
};

/// The rows that the default of [`MessageStore::discard_many`] lists and deletes at a time.
const DISCARD_ROWS_MAX: usize = 100;

/// Names the state of one actor. Both parts are compared byte by byte.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StateId {
    /// The [name](super::Durable::NAME) of its type.
    pub actor: &'static str,
    /// Its id as JSON, of at most 512 bytes.
    pub id: String,
}

impl StateId {
    pub(crate) fn of(actor: &'static str, key: &Key) -> Self {
        Self { actor, id: key.unescape().into_owned() }
    }

    pub(crate) fn queue(&self, name: String) -> QueueId {
        QueueId { actor: self.actor, id: self.id.clone(), name }
    }
}

/// What a [`Store`] has for one actor.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Stored {
    /// 0 if the state was never saved or deleted.
    pub version: u64,
    /// `None` if the state was never saved, or has been deleted.
    pub state: Option<Bytes>,
}

/// Why a write to a [`Store`] has not succeeded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SaveError {
    /// The store has another version. Nothing was written.
    #[error("another instance has changed the state")]
    Conflict,
    /// The write was not sent, or was rejected. It will never take effect.
    #[error("the store has failed: {0}")]
    NotApplied(BoxError),
    /// The write may have taken effect, or may still do so. Use this if in doubt, and for any failure of a write that you have retried.
    #[error("the store has not confirmed the save: {0}")]
    Unknown(BoxError),
}

/// A database with compare-and-swap. Check your own with [`store_suite`](crate::testing::store_suite).
///
/// Each operation must be atomic, and see all writes that have returned, so do not read from a replica or a cache. A version is
/// never used twice for one id, so a deletion keeps the row and its version. Futures are dropped after a quarter of the request timeout.
///
/// After a failure, a host checks the store: it saves the id `"datad-gossip/check"`, which is never stored, and expects version 2^62.
/// That must be a [conflict](SaveError::Conflict) if writes work, and another error if they do not, as on a read-only server.
#[async_trait]
pub trait Store: Send + Sync + 'static {
    /// Returns the state and its version.
    ///
    /// # Errors
    /// The database cannot be read.
    async fn load(&self, id: &StateId) -> Result<Stored, BoxError>;

    /// Durably writes `state` if the version is `expected`, and returns the new version.
    ///
    /// # Errors
    /// See [`SaveError`].
    async fn save(&self, id: &StateId, expected: u64, state: Bytes) -> Result<u64, SaveError>;

    /// Durably removes the state if the version is `expected`, and returns the new version.
    ///
    /// # Errors
    /// See [`SaveError`].
    async fn delete(&self, id: &StateId, expected: u64) -> Result<u64, SaveError>;

    /// Returns only the version. Implement this to confirm reads without a transfer of the state.
    ///
    /// # Errors
    /// The database cannot be read.
    async fn version(&self, id: &StateId) -> Result<u64, BoxError> {
        Ok(self.load(id).await?.version)
    }

    /// Returns a text that is equal for two stores exactly if they hold the same states, or `None` if that is unknown. A node whose
    /// store differs from that of the running hosts does not host. Nodes ask again now and then, and exchange only a hash.
    ///
    /// # Errors
    /// The database cannot be read.
    async fn identity(&self) -> Result<Option<String>, BoxError> {
        Ok(None)
    }

    /// Returns the extension for messages, timers, idempotency keys and listings, if the store has it. A wrapper has to pass this on.
    fn messages(&self) -> Option<&dyn MessageStore> {
        None
    }

    /// Replaces the heartbeat record at `id`, which names no actor, and returns the former record. The write need not be durable, and
    /// should wait for nothing. The default stores nothing. A store that wraps another has to forward this call.
    ///
    /// Hosts keep a second cluster out with these heartbeats, and with one state for each type, whose `actor` is `datad-gossip/clusters`.
    ///
    /// # Errors
    /// The database cannot be written. That has no other effect.
    async fn swap_heartbeat(&self, _id: &StateId, _record: Bytes) -> Result<Option<Bytes>, BoxError> {
        Ok(None)
    }

    /// Returns the extension for summaries, which only the library's own stores have.
    #[doc(hidden)]
    fn summaries(&self) -> Option<&dyn SummaryStore> {
        None
    }

    /// Returns the transaction that keeps the database from removing dead rows.
    #[doc(hidden)]
    async fn oldest_snapshot(&self) -> Result<Option<OldestSnapshot>, BoxError> {
        Ok(None)
    }
}

#[async_trait]
impl<S: Store + ?Sized> Store for Arc<S> {
    async fn load(&self, id: &StateId) -> Result<Stored, BoxError> {
        (**self).load(id).await
    }

    async fn save(&self, id: &StateId, expected: u64, state: Bytes) -> Result<u64, SaveError> {
        (**self).save(id, expected, state).await
    }

    async fn delete(&self, id: &StateId, expected: u64) -> Result<u64, SaveError> {
        (**self).delete(id, expected).await
    }

    async fn version(&self, id: &StateId) -> Result<u64, BoxError> {
        (**self).version(id).await
    }

    async fn identity(&self) -> Result<Option<String>, BoxError> {
        (**self).identity().await
    }

    fn messages(&self) -> Option<&dyn MessageStore> {
        (**self).messages()
    }

    async fn swap_heartbeat(&self, id: &StateId, record: Bytes) -> Result<Option<Bytes>, BoxError> {
        (**self).swap_heartbeat(id, record).await
    }

    fn summaries(&self) -> Option<&dyn SummaryStore> {
        (**self).summaries()
    }

    async fn oldest_snapshot(&self) -> Result<Option<OldestSnapshot>, BoxError> {
        (**self).oldest_snapshot().await
    }
}

/// Whether a [`MessageStore`] can be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MessageSupport {
    /// Its tables are there.
    Available,
    /// The text says what an operator has to do. Calls that need no messages keep working.
    Missing(String),
}

/// The result of [`MessageStore::commit`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed {
    /// The state's new version.
    pub version: u64,
    /// For each [appended](Change::appended) row, the [length](QueueHead::length) of its queue up to it. That may count rows which this
    /// save has deleted.
    pub lengths: Vec<u64>,
}

/// The extension of a [`Store`] for messages, timers and idempotency keys. [`store_suite`](crate::testing::store_suite)
/// checks it too.
///
/// The rules of `Store` apply. Times are Unix milliseconds by the database's clock. Each method fails if the database does.
#[async_trait]
pub trait MessageStore: Send + Sync {
    /// Creates the tables if necessary. A host calls this first, and again now and then. Tables that exist but cannot be used are an error,
    /// because they may have timers.
    async fn prepare(&self) -> Result<MessageSupport, BoxError>;

    /// Durably applies all of `change` and advances the version, or does nothing. It conflicts unless the version is `expected` and all
    /// consumed rows exist.
    async fn commit(&self, id: &StateId, expected: u64, change: &Change) -> Result<Committed, SaveError>;

    /// Returns the length of a queue, and up to `limit` of its oldest rows, as of one moment.
    async fn head(&self, queue: &QueueId, limit: usize) -> Result<QueueHead, BoxError>;

    /// Returns the next `limit` distinct pairs of a past due time and a queue of the type `actor`, in that order. Each host calls this
    /// every second, so its cost must follow neither the length of a queue nor the rows that are not due.
    async fn due(&self, actor: &'static str, after: Option<&DueQueue>, limit: usize)
    -> Result<Vec<DueQueue>, BoxError>;

    /// Counts a failure of a message, stores the error, and makes it due after `delay_ms`. The message need not exist.
    async fn postpone(&self, message: MessageId, delay_ms: u64, error: &str) -> Result<(), BoxError>;

    /// Deletes a message to the actor `id`, and returns whether it existed.
    async fn discard(&self, id: &StateId, message: MessageId) -> Result<bool, BoxError>;

    /// Returns the next `limit` rows of the type of `after` that follow this queue and position, in that order.
    async fn pending(
        &self,
        after: &QueueId,
        position: u64,
        limit: usize,
    ) -> Result<Vec<(QueueId, StoredMessage)>, BoxError>;

    /// Returns the record for an idempotency key, unless it has expired.
    async fn outcome(&self, id: &StateId, key: &str) -> Result<Option<Bytes>, BoxError>;

    /// Deletes up to `limit` expired outcomes of the type `actor`, and returns their number.
    async fn expire_outcomes(&self, actor: &'static str, limit: usize) -> Result<usize, BoxError>;

    /// Returns the next `limit` ids with a state that have the type of `after` and follow it, in any fixed order. The empty id is first.
    /// This must work even if the tables for messages are missing.
    async fn ids(&self, after: &StateId, limit: usize) -> Result<Vec<String>, BoxError>;

    /// Deletes `limit` messages and timers to the actor `id`, or all if it has fewer, and returns their number. The default lists them,
    /// and discards each.
    async fn discard_many(&self, id: &StateId, limit: usize) -> Result<usize, BoxError> {
        let mut after = (id.queue(String::new()), 0);
        let mut count = 0;
        while count < limit {
            let mut rows = self.pending(&after.0, after.1, DISCARD_ROWS_MAX.min(limit - count)).await?;
            rows.retain(|(queue, _)| queue.id == id.id);
            let found = try_join_all(rows.iter().rev().map(|(_, row)| self.discard(id, row.id))).await?;
            count += found.into_iter().filter(|was_pending| *was_pending).count();
            let Some((queue, last)) = rows.pop() else { break };
            after = (queue, last.position);
        }
        Ok(count)
    }

    /// Returns whether [`commit`](Self::commit) stores the due times of [`NewMessage::due_ms`](crate::durable_actors::NewMessage::due_ms).
    /// Otherwise `commit` gets only delays, and setting a timer for an absolute time fails.
    fn has_dates(&self) -> bool {
        false
    }

    /// Returns the time, for [`Context::now`](super::Context::now) and to count attempts. With `None`, a handler that kills its process is
    /// retried at once, without end.
    async fn now_ms(&self) -> Result<Option<u64>, BoxError>;

    /// If the message has the failures and the error of `attempt`: counts a failure, stores the note as its error, and makes it due after
    /// the delay. That has to outlast this process, but need not be durable. Thousands of these may come at once, so batch them.
    async fn record_attempt(&self, attempt: &Attempt) -> Result<(), BoxError>;

    /// If the message is still as [`record_attempt`](Self::record_attempt) has left it, restores its failures, error and due time.
    async fn take_back_attempt(&self, attempt: &Attempt) -> Result<(), BoxError>;

    /// Returns up to `limit` rows of the type `actor` whose errors start with [`Attempt::NOTE_PREFIX`], and that become due within the next
    /// `within_ms`, the latest first. Their bodies may be empty. A host calls this when it may have gained actors.
    async fn unended_attempts(
        &self,
        actor: &'static str,
        within_ms: u64,
        limit: usize,
    ) -> Result<Vec<(QueueId, StoredMessage)>, BoxError>;

    /// Returns each type that has a row with a past due time, and for how long one of those has existed and been due. Its cost must
    /// follow only the number of types. `doctor` needs it for types that no node hosts.
    async fn overdue_types(&self) -> Result<Vec<(String, u64)>, BoxError>;
}

/// The extension of a [`Store`] that keeps a summary beside each state, and the version that it belongs to.
#[doc(hidden)]
#[async_trait]
pub trait SummaryStore: Send + Sync {
    /// Adds the columns and the view if necessary.
    async fn prepare_summaries(&self) -> Result<SummarySetup, BoxError>;

    /// Like [`MessageStore::commit`]. A change of the state replaces the summary. After any other change, a current summary stays current.
    async fn commit_with_summary(&self, id: &StateId, expected: u64, change: &Change) -> Result<Committed, SaveError>;

    /// Sets the summary of an actor that still has this `state`, without advancing its version.
    async fn replace_summary(&self, id: &StateId, state: Bytes, summary: Option<Arc<str>>) -> Result<(), SaveError>;

    /// Counts the states without a current summary among the next `limit` rows of the type of `after`, and returns the last id too.
    /// It removes outdated summaries, which would keep the data of deleted actors, and their places in unique indexes.
    async fn sweep_summaries(&self, after: &StateId, limit: usize) -> Result<(u64, Option<String>), BoxError>;
}

/// Marks the cause of a [`SaveError::NotApplied`]: the database may have rejected a value in the write, such as its summary.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
#[cfg_attr(
    not(any(feature = "postgres", feature = "sqlite")),
    allow(dead_code, reason = "only these stores reject values")
)]
pub(super) struct Rejection(pub(super) BoxError);

impl SaveError {
    pub(super) fn is_rejection(&self) -> bool {
        matches!(self, Self::NotApplied(cause) if cause.is::<Rejection>())
    }
}

/// What a database has for summaries. Each text says what an operator has to do.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SummarySetup {
    Complete,
    WithoutView(String),
    WithoutColumns(String),
    /// Another transaction has kept the columns from being added.
    Locked,
}
