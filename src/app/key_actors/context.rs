//! What the methods of both kinds of actors get from their node.

use std::{
    any::type_name,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use serde::de::DeserializeOwned;

use crate::{client::Client, key::Key};

/// The surroundings of an actor's method. The [`Context`](crate::durable_actors::Context) of a durable actor derefs to this, so a
/// method that takes it works under both attributes.
pub struct ActorContext {
    pub(crate) client: Client,
    pub(crate) key: Key,
    resources: Arc<http::Extensions>,
    /// Whether the client has been used. A durable actor then does not handle the call again.
    pub(crate) has_other_effects: AtomicBool,
}

impl ActorContext {
    pub(crate) fn new(client: Client, key: Key, resources: Arc<http::Extensions>) -> Self {
        Self { client, key, resources, has_other_effects: AtomicBool::new(false) }
    }

    /// Returns the actor's id.
    ///
    /// # Errors
    /// `Id` is another type than that of the actor's ids.
    pub fn id<Id: DeserializeOwned>(&self) -> anyhow::Result<Id> {
        Ok(serde_json::from_str(&self.key.unescape())?)
    }

    /// Returns the client of the actor's node, for calls to other actors and caches.
    #[must_use]
    pub fn client(&self) -> &Client {
        self.has_other_effects.store(true, Relaxed);
        &self.client
    }

    /// Returns the value of this type that the application has given to [`NodeBuilder::resource`](crate::NodeBuilder::resource).
    ///
    /// # Errors
    /// The node has none.
    pub fn resource<T: Send + Sync + 'static>(&self) -> anyhow::Result<&T> {
        let missing = || anyhow::anyhow!("this node has no {}; give one to NodeBuilder::resource", type_name::<T>());
        self.resources.get::<Arc<T>>().map(Arc::as_ref).ok_or_else(missing)
    }
}

impl fmt::Debug for ActorContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ActorContext").field("key", &self.key).finish_non_exhaustive()
    }
}
