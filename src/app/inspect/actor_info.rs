//! What is known of one actor.

use std::time::Duration;

use crate::{
    app::durable_actors::{ActorId, Page, PendingMessage},
    key::NodeName,
};

/// The result of inspecting an actor.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ActorInfo {
    /// Its id.
    pub id: ActorId,
    /// Whether its type is [durable](crate::Durable).
    pub is_durable: bool,
    /// The node that runs it, or that its next call would go to. `None` while no node hosts the type.
    pub node: Option<NodeName>,
    /// Whether that node has it in memory. `None` if the node has not answered.
    pub is_in_memory: Option<bool>,
    /// The calls and due messages that wait for it.
    pub queued: u64,
    /// How long its handler has been running, if it is.
    pub busy_for: Option<Duration>,
    /// `None` if it was never saved or has been deleted. A key actor has none, because only the actor itself can read its state.
    pub state: Option<StoredState>,
    /// The first page of the messages and timers that wait for it.
    pub pending: Page<PendingMessage>,
}

/// The state of a durable actor, as its store has it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredState {
    /// The version of its row, which each save changes.
    pub version: u64,
    /// The [`VERSION`](crate::Durable::VERSION) of the type that has saved it.
    pub type_version: u16,
    /// Its value. What JSON lacks is a string: a map key that is none, a number that is not finite, and an integer beyond 64 bits.
    /// In a state of another `VERSION`, a UUID or an IP address may be a list of bytes.
    pub json: serde_json::Value,
}

impl ActorInfo {
    /// Returns whether there is any trace of it.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.state.is_some() || self.is_in_memory == Some(true) || self.queued > 0 || !self.pending.items.is_empty()
    }
}
