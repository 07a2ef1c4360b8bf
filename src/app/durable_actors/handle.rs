//! Calls a durable actor.

use std::{fmt, marker::PhantomData};

use super::{
    behavior::{Response, protocol},
    definition::{Durable, DurableError},
};
use crate::{
    app::key_actors::{Payload, Route, Unanswered},
    client::Client,
    key::Key,
};

/// A handle to a [`Durable`] actor, which need not exist yet. Cheap to clone.
pub struct DurableHandle<D> {
    client: Client,
    key: Result<Key, DurableError>,
    actor: PhantomData<fn() -> D>,
}

impl Client {
    /// Returns a handle to the durable actor of type `D` with this id.
    #[must_use]
    pub fn durable<D: Durable>(&self, id: &D::Id) -> DurableHandle<D> {
        let key = key_of(id).map_err(|error| DurableError::NotApplied(format!("the id cannot be used: {error}")));
        DurableHandle { client: self.clone(), key, actor: PhantomData }
    }
}

impl<D: Durable> DurableHandle<D> {
    /// Sends `request`, and returns the reply once the state that it reflects is saved. If the future is dropped, the outcome is unknown.
    ///
    /// # Errors
    /// See [`DurableError`].
    pub async fn ask(&self, request: D::Request) -> Result<D::Reply, DurableError> {
        let key = self.key.as_ref().map_err(Clone::clone)?;
        let is_final = |response: &Payload| !response.downcast_ref::<Response<D::Reply>>().should_repeat;
        let route = Route { protocol: protocol::<D>(), client: &self.client, key, is_final: &is_final };
        let response = route.ask(Payload::new(request)).await.map_err(classify)?;
        response.downcast::<Response<D::Reply>>().result
    }
}

fn classify(unanswered: Unanswered) -> DurableError {
    let reason = unanswered.error.to_string();
    if unanswered.may_have_acted { DurableError::Unknown(reason) } else { DurableError::NotApplied(reason) }
}

fn key_of(id: &(impl serde::Serialize + ?Sized)) -> anyhow::Result<Key> {
    Ok(Key::escape(serde_json::to_string(id)?)?)
}

impl<D> Clone for DurableHandle<D> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), key: self.key.clone(), actor: PhantomData }
    }
}

impl<D> fmt::Debug for DurableHandle<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DurableHandle").field(&self.key).finish()
    }
}
