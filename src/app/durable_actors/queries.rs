//! The calls that list a type's actors and messages, or discard a message. A host answers them from its store, and starts no actor.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    host::Host,
    monitor::Unfit,
    store::{MessageStore, StateId},
};
use crate::{
    app::services::calls::Call,
    core::services::{
        change::{MessageId, QueueId},
        message_tables::StoredMessage,
    },
    key::Key,
};

const PAGE_IDS_MAX: usize = 1_000;
const PAGE_MESSAGES_MAX: usize = 100;
/// Keeps a page of large messages within the size of a reply.
const PAGE_BYTES_MAX: usize = 4 << 20;

/// The place after which a listing continues. The default is its start. It can be serialized, and stays valid.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    pub(super) id: String,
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

impl Cursor {
    /// Returns the place after the actor `id` among the ids, and before its messages.
    pub(super) fn at(id: String) -> Self {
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
        if let Some((instance, _)) = self.table().1.running.get(&key) {
            instance.commits().void_reads();
        }
        if result == Ok(true) {
            tracing::info!(actor = self.name(), id = &*key.unescape(), message_id = %message, "a message was discarded");
        }
        result
    }

    async fn message_store(&self) -> Result<&dyn MessageStore, String> {
        self.check_store().await?;
        self.monitor.messages()
    }

    /// Fails unless this node's store is that of the hosts.
    async fn check_store(&self) -> Result<(), String> {
        let me = &self.shared().context.name;
        if !self.monitor.is_identified() {
            self.monitor.identify().await.map_err(|unfit| unfit.describe(me))?;
        }
        match self.monitor.unfit(&self.group()) {
            Some(unfit @ Unfit::Rejected) => Err(unfit.describe(me)),
            _ => Ok(()),
        }
    }
}
