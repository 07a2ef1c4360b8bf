//! Single actors, their ids and their messages. An id is text: the JSON of a durable actor's id, or the key of a key actor.

use std::time::SystemTime;

use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::documents;
use crate::{
    app::{
        durable_actors::{ActorId, Cursor, MessageSource, Page, PendingMessage},
        inspect::{ActorInfo, StoredState},
    },
    key::NodeName,
};

/// The response of `GET /-/actors/TYPE`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ActorIds {
    /// Up to 1,000 ids.
    pub ids: Vec<String>,
    /// The `after` of the next page, or `null` on the last.
    pub next: Option<String>,
}

/// The response of `GET /-/actors/TYPE/state`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Actor {
    /// Its id.
    pub id: String,
    /// Whether its type is durable.
    pub durable: bool,
    /// The node that runs it, or that its next call would go to.
    pub node: Option<NodeName>,
    /// Whether that node has it in memory, or `null` if the node has not said.
    pub in_memory: Option<bool>,
    /// The calls and due messages that wait for it.
    pub queued: u64,
    /// How long its handler has been running, in milliseconds.
    pub busy_ms: Option<u64>,
    /// `null` if it has no stored state.
    pub stored: Option<ActorState>,
    /// The messages and timers that wait for it.
    pub pending: ActorMessages,
}

/// The stored state of a durable actor.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ActorState {
    /// The version of its row, which each save changes.
    pub version: u64,
    /// The `VERSION` of the type that has saved it.
    pub type_version: u16,
    /// Its value.
    pub state: Value,
}

/// The response of `GET /-/actors/TYPE/messages`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ActorMessages {
    /// Up to 100, by receiver and sender, the oldest first.
    pub messages: Vec<ActorMessage>,
    /// The `after` of the next page, or `null` on the last.
    pub next: Option<String>,
}

/// A message or a timer that has not taken effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ActorMessage {
    /// Its own id.
    pub message: String,
    /// The id of its receiver.
    pub to: String,
    /// The type of its sender, or `null` for a timer or a message from the application's transaction.
    pub from_type: Option<String>,
    /// The id of its sender, or `null` for a timer or a message from the application's transaction.
    pub from_id: Option<String>,
    /// Its name, if it is a timer.
    pub timer: Option<String>,
    /// When it was saved, in milliseconds since the Unix epoch by the store's clock.
    pub created_ms: u64,
    /// When it is tried next, unless it waits for an earlier message of its sender.
    pub due_ms: u64,
    /// How often it has failed.
    pub failures: u32,
    /// The start of its latest error.
    pub error: Option<String>,
    /// Its request, or `null` if its row is damaged.
    pub request: Value,
}

/// The response of `DELETE /-/actors/TYPE/messages/MESSAGE`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Discarded {
    /// The id of the message.
    pub message: String,
}

/// The response of `DELETE /-/actors/TYPE/messages`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct DiscardedAll {
    /// How many messages and timers were deleted.
    pub count: u64,
}

impl From<Page<ActorId>> for ActorIds {
    fn from(page: Page<ActorId>) -> Self {
        Self { ids: page.items.iter().map(ActorId::to_string).collect(), next: page.next.as_ref().map(cursor_text) }
    }
}

impl From<ActorInfo> for Actor {
    fn from(info: ActorInfo) -> Self {
        let ActorInfo { id, is_durable, node, is_in_memory, queued, busy_for, state, pending } = info;
        Self {
            id: id.to_string(),
            durable: is_durable,
            node,
            in_memory: is_in_memory,
            queued,
            busy_ms: busy_for.map(|time| time.as_millis() as u64),
            stored: state.map(ActorState::from),
            pending: pending.into(),
        }
    }
}

impl From<StoredState> for ActorState {
    fn from(StoredState { version, type_version, json }: StoredState) -> Self {
        Self { version, type_version, state: json }
    }
}

impl From<Page<PendingMessage>> for ActorMessages {
    fn from(page: Page<PendingMessage>) -> Self {
        Self { messages: documents(page.items), next: page.next.as_ref().map(cursor_text) }
    }
}

impl From<PendingMessage> for ActorMessage {
    fn from(message: PendingMessage) -> Self {
        let unix_ms =
            |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let request = message.request_json().unwrap_or_default();
        let (from_type, from_id, timer) = match message.from {
            MessageSource::Actor { actor, id } => (Some(actor), Some(id.to_string()), None),
            MessageSource::Timer(name) => (None, None, Some(name)),
            MessageSource::Transaction => (None, None, None),
        };
        Self {
            message: message.id.to_string(),
            to: message.to.to_string(),
            from_type,
            from_id,
            timer,
            created_ms: unix_ms(message.created),
            due_ms: unix_ms(message.due),
            failures: message.failures,
            error: message.error,
            request,
        }
    }
}

fn cursor_text(cursor: &Cursor) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(serde_json::to_vec(cursor).expect("strings and numbers are valid JSON"))
}

/// Reads the `next` of a page.
pub(crate) fn parse_cursor(text: &str) -> Option<Cursor> {
    serde_json::from_slice(&BASE64_URL_SAFE_NO_PAD.decode(text).ok()?).ok()
}
