//! Calls a durable actor.

use std::fmt;

use super::{
    actor::DurableActor,
    definition::{Durable, DurableError},
    saver::Response,
};
use crate::{
    app::key_actors::{KeyActorHandle, Unanswered},
    client::Client,
    key::Key,
};

/// A handle to a [`Durable`] actor, which need not exist yet. Cheap to clone.
pub struct DurableHandle<D>(Result<KeyActorHandle<DurableActor<D>>, DurableError>);

impl Client {
    /// Returns a handle to the durable actor of type `D` with this id.
    #[must_use]
    pub fn durable<D: Durable>(&self, id: &D::Id) -> DurableHandle<D> {
        let key = key_of(id).map_err(|error| DurableError::NotApplied(format!("the id cannot be used: {error}")));
        DurableHandle(key.map(|key| self.actor(&key)))
    }
}

impl<D: Durable> DurableHandle<D> {
    /// Sends `request`, and returns the reply once the state that it reflects is saved. If the future is dropped, the outcome is unknown.
    ///
    /// # Errors
    /// See [`DurableError`].
    pub async fn ask(&self, request: D::Request) -> Result<D::Reply, DurableError> {
        let actor = self.0.as_ref().map_err(Clone::clone)?;
        match actor.ask_until(request, |response| !response.should_repeat).await {
            Ok(Response { result, .. }) => result,
            Err(Unanswered { error, may_have_acted: true }) => Err(DurableError::Unknown(error.to_string())),
            Err(Unanswered { error, may_have_acted: false }) => Err(DurableError::NotApplied(error.to_string())),
        }
    }
}

fn key_of(id: &(impl serde::Serialize + ?Sized)) -> anyhow::Result<Key> {
    Ok(Key::escape(serde_json::to_string(id)?)?)
}

impl<D> Clone for DurableHandle<D> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<D> fmt::Debug for DurableHandle<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DurableHandle").field(&self.0).finish()
    }
}
