//! The calls that list a type's actors and messages, read a state, or discard a message. A host answers them from its store, and starts no actor.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    host::Host,
    monitor::Unfit,
    record::OldState,
    store::{MessageStore, StateId},
};
use crate::{
    app::common::calls::Call,
    core::app::{
        change::{MessageId, QueueId},
        message_tables::StoredMessage,
    },
    key::Key,
};

const PAGE_IDS_MAX: usize = 1_000;
const PAGE_MESSAGES_MAX: usize = 100;
/// Keeps a page of large messages within the size of a reply.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// One request to the store deletes no more, so that it ends in time.
pub(super) const DISCARD_ROWS_MAX: usize = 1_000;

/// The place after which a listing continues. The default is its start. It can be serialized, and stays valid.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    pub(crate) id: String,
    pub(super) queue: String,
    position: u64,
}

/// A part of a listing. Each item that exists throughout the listing is on exactly one page.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Page<T> {
    /// The last page may have none.
    pub items: Vec<T>,
    /// `None` on the last page.
    pub next: Option<Cursor>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct ListIds(pub(super) Cursor);

#[derive(Serialize, Deserialize)]
pub(super) struct ListPending {
    pub(super) after: Cursor,
    /// Whether the listing ends with the actor of `after`.
    pub(super) is_of_one_actor: bool,
}

/// It goes to the receiver's host, which may have read the message already.
#[derive(Serialize, Deserialize)]
pub(super) struct Discard(pub(super) MessageId);

/// Deletes up to [`DISCARD_ROWS_MAX`] messages and timers of one receiver.
#[derive(Serialize, Deserialize)]
pub(super) struct DiscardMany;

#[derive(Serialize, Deserialize)]
pub(super) struct ReadState;

/// The reply to [`ReadState`].
#[derive(Serialize, Deserialize)]
pub(crate) struct StateRow {
    pub(crate) version: u64,
    /// The version of the type that has saved it, and the encoded value.
    pub(crate) state: Option<(u16, Bytes)>,
    /// Whether the store has the tables for messages.
    pub(crate) has_messages: bool,
}

impl Call for ReadState {
    type Reply = Result<StateRow, String>;
    const METHOD: &'static str = "state";
}

impl Call for ListIds {
    type Reply = Result<Page<String>, String>;
    const METHOD: &'static str = "ids";
}

impl Call for ListPending {
    type Reply = Result<Page<(Cursor, StoredMessage)>, String>;
    const METHOD: &'static str = "pending";
}

impl Call for Discard {
    type Reply = Result<bool, String>;
    const METHOD: &'static str = "discard";
}

impl Call for DiscardMany {
    type Reply = Result<usize, String>;
    const METHOD: &'static str = "discard-many";
}

impl<T> Page<T> {
    pub(crate) fn empty() -> Self {
        Self { items: Vec::new(), next: None }
    }
}

impl Cursor {
    /// Returns the place after the actor `id` among the ids, and before its messages.
    pub(crate) fn at(id: String) -> Self {
        Self { id, ..Self::default() }
    }
}

impl Host {
    pub(super) async fn on_list_ids(self: Arc<Self>, _: Key, ListIds(after): ListIds) -> Result<Page<String>, String> {
        self.check_store().await?;
        let after = StateId { actor: self.name(), id: after.id };
        let items = self.monitor.request(self.monitor.extension()?.ids(&after, PAGE_IDS_MAX)).await?;
        let next = items.get(PAGE_IDS_MAX - 1).cloned().map(Cursor::at);
        Ok(Page { items, next })
    }

    pub(super) async fn on_read_state(self: Arc<Self>, key: Key, _: ReadState) -> Result<StateRow, String> {
        self.check_store().await?;
        let stored = self.monitor.load(&StateId::of(self.name(), &key)).await?;
        let record = stored.state.as_deref().map(OldState::parse).transpose();
        let record = record.map_err(|error| error.to_string())?;
        let encoded = |record: &OldState| self.behavior.readable(record).unwrap_or_else(|| record.encoded().clone());
        let state = record.map(|record| (record.version(), encoded(&record)));
        Ok(StateRow { version: stored.version, state, has_messages: self.monitor.messages().is_ok() })
    }

    pub(super) async fn on_list_pending(
        self: Arc<Self>,
        _: Key,
        call: ListPending,
    ) -> Result<Page<(Cursor, StoredMessage)>, String> {
        let store = self.message_store().await?;
        let after = QueueId { actor: self.name(), id: call.after.id, name: call.after.queue };
        let rows = self.monitor.request(store.pending(&after, call.after.position, PAGE_MESSAGES_MAX)).await?;
        let mut items = Vec::new();
        let mut size_bytes = 0;
        for (queue, row) in rows {
            if call.is_of_one_actor && queue.id != after.id {
                break;
            }
            let place = Cursor { id: queue.id, queue: queue.name, position: row.position };
            size_bytes += row.body.len();
            items.push((place.clone(), row));
            if items.len() == PAGE_MESSAGES_MAX || size_bytes >= PAGE_BYTES_MAX {
                return Ok(Page { items, next: Some(place) });
            }
        }
        Ok(Page { items, next: None })
    }

    pub(super) async fn on_discard(self: Arc<Self>, key: Key, Discard(message): Discard) -> Result<bool, String> {
        let store = self.message_store().await?;
        let result = self.monitor.request(store.discard(&StateId::of(self.name(), &key), message)).await;
        self.void_reads(&key);
        if result == Ok(true) {
            self.backlog().discarded(&key, message);
            tracing::info!(actor = self.name(), id = &*key.unescape(), message_id = %message, "a message was discarded");
        }
        result
    }

    pub(super) async fn on_discard_many(self: Arc<Self>, key: Key, _: DiscardMany) -> Result<usize, String> {
        let store = self.message_store().await?;
        let result = self.monitor.request(store.discard_many(&StateId::of(self.name(), &key), DISCARD_ROWS_MAX)).await;
        self.void_reads(&key);
        if let Ok(count @ 1..) = result {
            self.backlog().discarded_all(&key);
            tracing::info!(actor = self.name(), id = &*key.unescape(), count, "messages were discarded");
        }
        result
    }

    fn void_reads(&self, key: &Key) {
        if let Some((instance, _)) = self.table().1.running.get(key) {
            instance.commits().void_reads();
        }
    }

    async fn message_store(&self) -> Result<&dyn MessageStore, String> {
        self.check_store().await?;
        self.monitor.messages()
    }

    /// Fails unless this node's store is that of the hosts.
    pub(super) async fn check_store(&self) -> Result<(), String> {
        let me = &self.shared().context.name;
        if !self.monitor.is_settled() {
            self.monitor.settle().await.map_err(|unfit| unfit.describe(me))?;
        }
        match self.monitor.unfit(&self.group()) {
            Some(unfit @ (Unfit::Rejected | Unfit::Taken(_))) => Err(unfit.describe(me)),
            _ => Ok(()),
        }
    }
}
