//! The database as the store of durable actors.

use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use datad_gossip::{
    Durable,
    durable_actors::{
        self, Attempt, Change, Committed, DueQueue, MessageId, MessageStore, MessageSupport, QueueHead, QueueId,
        SaveError, StateChange, StateId, Stored, StoredMessage, SummaryStore,
    },
    provider::BoxError,
};

use super::{
    connection::StoreError,
    store::Store,
    surroundings::lock,
    transaction::{Transaction, encode},
    triggers::Subject,
};

#[async_trait]
impl durable_actors::Store for Store {
    async fn load(&self, id: &StateId) -> Result<Stored, BoxError> {
        let row = self.row(&row_name(id)).await?;
        Ok(Stored { version: row.version, state: row.value })
    }

    async fn save(&self, id: &StateId, expected: u64, state: Bytes) -> Result<u64, SaveError> {
        self.put_if(&row_name(id), expected, &state).await.map_err(classify)
    }

    async fn delete(&self, id: &StateId, expected: u64) -> Result<u64, SaveError> {
        self.delete_if(&row_name(id), expected).await.map_err(classify)
    }

    async fn identity(&self) -> Result<Option<String>, BoxError> {
        Ok(Some("the simulated database".to_owned()))
    }

    fn messages(&self) -> Option<&dyn MessageStore> {
        Some(self)
    }

    fn summaries(&self) -> Option<&dyn SummaryStore> {
        Some(self)
    }
}

#[async_trait]
impl MessageStore for Store {
    async fn prepare(&self) -> Result<MessageSupport, BoxError> {
        Ok(MessageSupport::Available)
    }

    async fn commit(&self, id: &StateId, expected: u64, change: &Change) -> Result<Committed, SaveError> {
        let subject = Subject::row(&row_name(id));
        let store = self.clone();
        let id = id.clone();
        let change = change.clone();
        let result = self.transact(subject, move |transaction| store.apply(transaction, &id, expected, &change)).await;
        result.map_err(classify)?.map_err(classify)
    }

    async fn head(&self, queue: &QueueId, limit: usize) -> Result<QueueHead, BoxError> {
        let subject = Subject::row(&row_name(&StateId { actor: queue.actor, id: queue.id.clone() }));
        Ok(self.connection.read(subject, || lock(&self.messages).head(queue, limit, self.connection.unix_ms())).await?)
    }

    async fn due(
        &self,
        actor: &'static str,
        after: Option<&DueQueue>,
        limit: usize,
    ) -> Result<Vec<DueQueue>, BoxError> {
        Ok(self.connection.poll(|| lock(&self.messages).due(actor, after, limit, self.connection.unix_ms())).await?)
    }

    async fn postpone(&self, message: MessageId, delay_ms: u64, error: &str) -> Result<(), BoxError> {
        self.connection.note(&format!("postpones message {message}: {error}"));
        let postpone = || lock(&self.messages).postpone(message, self.connection.unix_ms() + delay_ms, error);
        Ok(self.connection.poll(postpone).await?)
    }

    async fn discard(&self, id: &StateId, message: MessageId) -> Result<bool, BoxError> {
        let subject = Subject::row(&row_name(id));
        let messages = self.messages.clone();
        let id = id.clone();
        Ok(self.connection.write(subject, move || (lock(&messages).discard(id.actor, &id.id, message), None)).await?)
    }

    async fn pending(
        &self,
        after: &QueueId,
        position: u64,
        limit: usize,
    ) -> Result<Vec<(QueueId, StoredMessage)>, BoxError> {
        Ok(self.connection.poll(|| lock(&self.messages).pending(after, position, limit)).await?)
    }

    async fn outcome(&self, id: &StateId, key: &str) -> Result<Option<Bytes>, BoxError> {
        let lookup = || lock(&self.messages).outcome(id.actor, &id.id, key, self.connection.unix_ms());
        Ok(self.connection.read(Subject::row(&row_name(id)), lookup).await?)
    }

    async fn expire_outcomes(&self, actor: &'static str, limit: usize) -> Result<usize, BoxError> {
        Ok(self
            .connection
            .poll(|| lock(&self.messages).expire_outcomes(actor, limit, self.connection.unix_ms()))
            .await?)
    }

    async fn ids(&self, after: &StateId, limit: usize) -> Result<Vec<String>, BoxError> {
        let prefix = format!("durable/{}/", after.actor);
        let ids = self.list::<Bytes>(&prefix).await?.into_keys().map(|row| row[prefix.len()..].to_owned());
        Ok(ids.filter(|id| *id > after.id).take(limit).collect())
    }

    fn has_dates(&self) -> bool {
        true
    }

    async fn now_ms(&self) -> Result<Option<u64>, BoxError> {
        Ok(self.connection.poll(|| Some(self.connection.unix_ms())).await?)
    }

    async fn record_attempt(&self, attempt: &Attempt) -> Result<(), BoxError> {
        self.connection.note(&format!("records an attempt of message {}", attempt.message));
        Ok(self.connection.poll(|| lock(&self.messages).record_attempt(attempt, self.connection.unix_ms())).await?)
    }

    async fn take_back_attempt(&self, attempt: &Attempt) -> Result<(), BoxError> {
        self.connection.note(&format!("takes back an attempt of message {}", attempt.message));
        Ok(self.connection.poll(|| lock(&self.messages).take_back_attempt(attempt)).await?)
    }

    async fn unended_attempts(
        &self,
        actor: &'static str,
        within_ms: u64,
        limit: usize,
    ) -> Result<Vec<(QueueId, StoredMessage)>, BoxError> {
        let search = || lock(&self.messages).unended_attempts(actor, within_ms, limit, self.connection.unix_ms());
        Ok(self.connection.poll(search).await?)
    }

    async fn overdue_types(&self) -> Result<Vec<(String, u64)>, BoxError> {
        Ok(self.connection.poll(|| lock(&self.messages).overdue_types(self.connection.unix_ms())).await?)
    }
}

impl Store {
    /// Returns the time of the database's clock.
    pub(crate) fn now(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis(self.connection.unix_ms())
    }

    /// Returns whether a message or a timer waits for this actor.
    pub(crate) fn has_pending<D: Durable>(&self, id: &D::Id) -> bool {
        let StateId { actor, id } = state_id::<D>(id);
        lock(&self.messages).all().any(|(queue, _)| queue.actor == actor && queue.id == id)
    }

    /// Describes a message or a timer that should take effect, preferably one that has failed.
    pub(super) fn describe_due(&self) -> Option<String> {
        let tables = lock(&self.messages);
        let now_ms = self.connection.unix_ms();
        let due = tables.all().filter(|(_, row)| row.due_ms <= now_ms || row.failures > 0);
        let (QueueId { actor, id, name }, row) = due.max_by_key(|(_, row)| row.failures)?;
        let error = row.error.as_ref().map(|error| format!(", which has failed {} times: {error}", row.failures));
        Some(format!("a message from {name} to {actor} {id}{}", error.unwrap_or_default()))
    }

    pub(super) fn apply(
        &self,
        transaction: &mut Transaction,
        id: &StateId,
        expected: u64,
        change: &Change,
    ) -> Result<Committed, StoreError> {
        let row = row_name(id);
        transaction.check(&row, expected)?;
        let lengths = lock(&self.messages).commit(id.actor, &id.id, change, self.connection.unix_ms());
        let lengths = lengths.ok_or(StoreError::Conflict)?;
        for message in change.consumed() {
            self.connection.note(&format!("{row} consumes message {message}"));
        }
        for message in change.appended() {
            let QueueId { actor, id, name } = &message.queue;
            self.connection.note(&format!("message {} from {name} waits for {actor} {id}", message.id));
        }
        let state = match change.state() {
            StateChange::Keep => transaction.encoded(&row).value,
            StateChange::Save(state) => Some(encode(state)),
            StateChange::Delete => None,
        };
        Ok(Committed { version: transaction.write(&row, state), lengths })
    }
}

pub(super) fn state_id<D: Durable>(id: &D::Id) -> StateId {
    StateId { actor: D::NAME, id: serde_json::to_string(id).expect("an id can be serialized") }
}

pub(super) fn row_name(id: &StateId) -> String {
    format!("durable/{}/{}", id.actor, id.id)
}

pub(super) fn classify(error: StoreError) -> SaveError {
    match error {
        StoreError::Conflict => SaveError::Conflict,
        StoreError::Refused => SaveError::NotApplied(error.into()),
        StoreError::ConnectionLost => SaveError::Unknown(error.into()),
    }
}
