//! A store for tests.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, RandomState},
    ops::Bound::{Excluded, Unbounded},
    sync::{Arc, Mutex, MutexGuard},
};

use async_trait::async_trait;
use bytes::Bytes;
use tokio::{sync::watch, time::Instant};

use super::store::{Committed, MessageStore, MessageSupport, SaveError, StateId, Store, Stored};
use crate::{
    core::app::{
        change::{Change, MessageId, QueueId, StateChange},
        message_tables::{Attempt, DueQueue, MessageTables, QueueHead, StoredMessage},
    },
    provider::BoxError,
    world::{Machine, World},
};

/// A [`Store`] in the memory of this process, for tests. Clones share their states. Its clock is tokio's, except in a
/// [`DurableTest`](crate::testing::DurableTest).
#[derive(Debug, Clone)]
pub struct MemoryStore {
    tables: Arc<Mutex<Tables>>,
    /// Random, so that it also differs between processes.
    identity: u64,
    created: Instant,
    created_ms: u64,
    /// Set if only a test moves the clock.
    manual_ms: watch::Sender<Option<u64>>,
    changes: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct Tables {
    states: BTreeMap<StateId, Stored>,
    messages: MessageTables,
    heartbeats: BTreeMap<StateId, Bytes>,
}

impl Default for MemoryStore {
    fn default() -> Self {
        Self {
            tables: Arc::default(),
            identity: RandomState::new().hash_one(()),
            created: Instant::now(),
            created_ms: Machine::default().unix_ms(),
            manual_ms: watch::Sender::default(),
            changes: watch::Sender::default(),
        }
    }
}

impl MemoryStore {
    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().expect("no panic under this lock")
    }

    pub(crate) fn clock_ms(&self) -> u64 {
        self.manual_ms.borrow().unwrap_or_else(|| self.created_ms + self.created.elapsed().as_millis() as u64)
    }

    /// Stops the clock at this time.
    pub(crate) fn set_clock_ms(&self, unix_ms: u64) {
        self.manual_ms.send_replace(Some(unix_ms));
    }

    /// Counts this store and its clones.
    pub(crate) fn clones(&self) -> usize {
        Arc::strong_count(&self.tables)
    }

    pub(crate) fn with_messages<T>(&self, access: impl FnOnce(&mut MessageTables) -> T) -> T {
        access(&mut self.tables().messages)
    }

    /// Returns a receiver that sees each save, and each failure of a message.
    pub(crate) fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }
}

#[async_trait]
impl Store for MemoryStore {
    async fn load(&self, id: &StateId) -> Result<Stored, BoxError> {
        Ok(self.tables().states.get(id).cloned().unwrap_or_default())
    }

    async fn save(&self, id: &StateId, expected: u64, state: Bytes) -> Result<u64, SaveError> {
        Ok(self.commit(id, expected, &Change::of_state(StateChange::Save(state))).await?.version)
    }

    async fn delete(&self, id: &StateId, expected: u64) -> Result<u64, SaveError> {
        Ok(self.commit(id, expected, &Change::of_state(StateChange::Delete)).await?.version)
    }

    fn messages(&self) -> Option<&dyn MessageStore> {
        Some(self)
    }

    async fn swap_heartbeat(&self, id: &StateId, record: Bytes) -> Result<Option<Bytes>, BoxError> {
        Ok(self.tables().heartbeats.insert(id.clone(), record))
    }

    async fn identity(&self) -> Result<Option<String>, BoxError> {
        Ok(Some(format!("memory:{:016x}", self.identity)))
    }
}

#[async_trait]
impl MessageStore for MemoryStore {
    async fn prepare(&self) -> Result<MessageSupport, BoxError> {
        Ok(MessageSupport::Available)
    }

    async fn commit(&self, id: &StateId, expected: u64, change: &Change) -> Result<Committed, SaveError> {
        let mut tables = self.tables();
        if tables.states.get(id).map_or(0, |stored| stored.version) != expected {
            return Err(SaveError::Conflict);
        }
        let lengths = tables.messages.commit(id.actor, &id.id, change, self.clock_ms()).ok_or(SaveError::Conflict)?;
        let stored = tables.states.entry(id.clone()).or_default();
        stored.version += 1;
        match change.state() {
            StateChange::Keep => {}
            StateChange::Save(state) => stored.state = Some(state.clone()),
            StateChange::Delete => stored.state = None,
        }
        self.changes.send_replace(());
        Ok(Committed { version: stored.version, lengths })
    }

    async fn head(&self, queue: &QueueId, limit: usize) -> Result<QueueHead, BoxError> {
        Ok(self.tables().messages.head(queue, limit, self.clock_ms()))
    }

    async fn due(
        &self,
        actor: &'static str,
        after: Option<&DueQueue>,
        limit: usize,
    ) -> Result<Vec<DueQueue>, BoxError> {
        Ok(self.tables().messages.due(actor, after, limit, self.clock_ms()))
    }

    async fn postpone(&self, message: MessageId, delay_ms: u64, error: &str) -> Result<(), BoxError> {
        self.tables().messages.postpone(message, self.clock_ms() + delay_ms, error);
        self.changes.send_replace(());
        Ok(())
    }

    async fn discard(&self, id: &StateId, message: MessageId) -> Result<bool, BoxError> {
        Ok(self.tables().messages.discard(id.actor, &id.id, message))
    }

    async fn pending(
        &self,
        after: &QueueId,
        position: u64,
        limit: usize,
    ) -> Result<Vec<(QueueId, StoredMessage)>, BoxError> {
        Ok(self.tables().messages.pending(after, position, limit))
    }

    async fn outcome(&self, id: &StateId, key: &str) -> Result<Option<Bytes>, BoxError> {
        Ok(self.tables().messages.outcome(id.actor, &id.id, key, self.clock_ms()))
    }

    async fn expire_outcomes(&self, actor: &'static str, limit: usize) -> Result<usize, BoxError> {
        Ok(self.tables().messages.expire_outcomes(actor, limit, self.clock_ms()))
    }

    async fn ids(&self, after: &StateId, limit: usize) -> Result<Vec<String>, BoxError> {
        let tables = self.tables();
        let rows = tables.states.range((Excluded(after), Unbounded)).take_while(|(id, _)| id.actor == after.actor);
        Ok(rows.filter(|(_, stored)| stored.state.is_some()).take(limit).map(|(id, _)| id.id.clone()).collect())
    }

    fn has_dates(&self) -> bool {
        true
    }

    async fn now_ms(&self) -> Result<Option<u64>, BoxError> {
        Ok(Some(self.clock_ms()))
    }

    async fn record_attempt(&self, attempt: &Attempt) -> Result<(), BoxError> {
        self.tables().messages.record_attempt(attempt, self.clock_ms());
        Ok(())
    }

    async fn take_back_attempt(&self, attempt: &Attempt) -> Result<(), BoxError> {
        self.tables().messages.take_back_attempt(attempt);
        Ok(())
    }

    async fn unended_attempts(
        &self,
        actor: &'static str,
        within_ms: u64,
        limit: usize,
    ) -> Result<Vec<(QueueId, StoredMessage)>, BoxError> {
        Ok(self.tables().messages.unended_attempts(actor, within_ms, limit, self.clock_ms()))
    }

    async fn overdue_types(&self) -> Result<Vec<(String, u64)>, BoxError> {
        Ok(self.tables().messages.overdue_types(self.clock_ms()))
    }
}
