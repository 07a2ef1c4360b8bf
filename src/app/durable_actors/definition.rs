//! The trait that an application implements for a durable actor, and what its handler and callers see.

use std::{
    any::type_name,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::record::OldState;
use crate::{client::Client, key::Key};

/// The state of an actor that survives crashes. A new one starts as its `Default`. Encoded, it has at most 16 MiB.
///
/// Register it with [`NodeBuilder::durable`](crate::NodeBuilder::durable), and call it through [`Client::durable`].
pub trait Durable: Default + Serialize + DeserializeOwned + Send + 'static {
    /// The type's name on all nodes and in the store: letters, digits, `.`, `-` and `_`. Other actors and messages need other names.
    const NAME: &'static str;
    /// The version that is stored with the state. A node refuses calls to a state of a later version, and requests of a later version
    /// with a field that it lacks.
    const VERSION: u16 = 1;
    /// Whether a call that changes nothing, or fails, is confirmed against the store. Without that, it needs no round trip, but
    /// may see an outdated state after a partition, a pause or a save with an unknown outcome.
    const CONFIRM_READS: bool = true;
    /// How long an unused state stays in memory.
    const IDLE: Duration = Duration::from_secs(600);
    /// How much memory the unused states of this type may take on each node. The least recently used ones are dropped first.
    const IDLE_BYTES_MAX: u64 = 128 << 20;
    /// How long a handler may run while another call waits, before it is cancelled and undone. `None` stands for the request timeout.
    const HANDLER_TIMEOUT: Option<Duration> = None;
    /// Tells the actors of this type apart. Equal ids must have the same JSON, of at most 512 bytes when [escaped](Key::escape).
    type Id: Serialize + ?Sized;
    /// At most 256 KiB when encoded.
    type Request: Serialize + DeserializeOwned + Send + 'static;
    /// At most 4 MiB when encoded.
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// Handles one call at a time. An error, a panic or a [timeout](Durable::HANDLER_TIMEOUT) undoes this call's changes of `self`.
    ///
    /// Other effects are not undone, and the save may still fail, so make them idempotent. If a call has changed nothing, has not
    /// used [`Context::client`] or [`Context::saved`], and has seen an outdated state, it is handled again.
    fn handle(
        &mut self,
        request: Self::Request,
        context: &Context,
    ) -> impl Future<Output = anyhow::Result<Self::Reply>> + Send;

    /// Converts the state of an earlier [version](Durable::VERSION). The result is saved with the next change, so it must be
    /// deterministic, as must the defaults of the state and its fields.
    ///
    /// # Errors
    /// Calls to this actor fail, and the stored state stays.
    fn migrate(old: &OldState) -> anyhow::Result<Self> {
        old.decode()
    }
}

/// The surroundings of one call to a [`Durable`] actor.
#[derive(Debug)]
pub struct Context {
    client: Client,
    key: Key,
    resources: Arc<http::Extensions>,
    pub(super) has_other_effects: AtomicBool,
    pub(super) is_deleted: AtomicBool,
}

impl Context {
    pub(super) fn new(client: Client, key: Key, resources: Arc<http::Extensions>) -> Self {
        Self { client, key, resources, has_other_effects: AtomicBool::new(false), is_deleted: AtomicBool::new(false) }
    }

    /// Returns the actor's id.
    ///
    /// # Errors
    /// `Id` is another type than [`Durable::Id`].
    pub fn id<Id: DeserializeOwned>(&self) -> anyhow::Result<Id> {
        Ok(serde_json::from_str(&self.key.unescape())?)
    }

    /// Returns the client of the actor's node, for calls to other actors and caches. Its calls to actors and providers first wait for
    /// [`Context::saved`], and fail if that does. So do those of its clones.
    #[must_use]
    pub fn client(&self) -> &Client {
        self.has_other_effects.store(true, Relaxed);
        &self.client
    }

    /// Waits until the changes of earlier calls are saved. Await this before you pass on any of the state, such as to an HTTP API. The
    /// changes of this call are saved only after it has returned.
    ///
    /// # Errors
    /// The store has not confirmed those changes. This call then fails too, whatever its handler returns.
    pub async fn saved(&self) -> Result<(), DurableError> {
        self.client().barrier().pass().await.map_err(|error| DurableError::NotApplied(error.to_string()))
    }

    /// Returns the value of this type that the application has given to [`NodeBuilder::resource`](crate::NodeBuilder::resource).
    ///
    /// # Errors
    /// The node has none.
    pub fn resource<T: Send + Sync + 'static>(&self) -> anyhow::Result<&T> {
        let missing = || anyhow::anyhow!("this node has no {}; give one to NodeBuilder::resource", type_name::<T>());
        self.resources.get::<Arc<T>>().map(Arc::as_ref).ok_or_else(missing)
    }

    /// Deletes the state if this call succeeds. The next call gets the default.
    pub fn delete(&self) {
        self.is_deleted.store(true, Relaxed);
    }
}

/// Why a call to a [`Durable`] actor has no reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum DurableError {
    /// The handler returned this error, panicked, or was cancelled. The call was not applied.
    #[error("{0}")]
    Handler(String),
    /// The call has not changed the state, and never will. It is safe to repeat.
    #[error("the call was not applied: {0}")]
    NotApplied(String),
    /// The call may have changed the state, or may still do so. Repeat it only if the handler detects duplicates.
    #[error("the outcome of the call is unknown: {0}")]
    Unknown(String),
}
