//! Calls a durable actor.

use std::{fmt, marker::PhantomData};

use super::{
    definition::{Durable, DurableError, Response, key_of, protocol},
    listing::{InspectError, PendingMessage},
    outbox::check_name,
    queries::{Cursor, Page},
};
use crate::{
    app::key_actors::{Payload, Protocol, ReplyKind, Route, Unanswered},
    client::Client,
    core::services::change::MessageId,
    key::Key,
};

/// A handle to a [`Durable`] actor, which need not exist yet. Cheap to clone.
pub struct DurableHandle<D> {
    pub(crate) client: Client,
    pub(crate) key: Result<Key, String>,
    actor: PhantomData<fn() -> D>,
}

/// # Durable actors
impl Client {
    /// Returns a handle to the durable actor of type `D` with this id.
    #[must_use]
    pub fn durable<D: Durable>(&self, id: &D::Id) -> DurableHandle<D> {
        DurableHandle { client: self.clone(), key: key_of(id), actor: PhantomData }
    }
}

impl<D: Durable> DurableHandle<D> {
    /// Sends `request`, and returns the reply once the state that it reflects is saved. If the future is dropped, the outcome is unknown.
    ///
    /// # Errors
    /// See [`DurableError`].
    pub async fn ask(&self, request: D::Request) -> Result<D::Reply, DurableError> {
        self.call(None, request).await
    }

    /// Like [`ask`](Self::ask), but all calls to this actor with the same `key` have one effect and one outcome, for
    /// [`Durable::KEY_RETENTION`]. An error of the handler is an outcome too, unless it stems from a
    /// [`SendError`](super::SendError) that can pass. Unknown outcomes are retried until the request timeout.
    ///
    /// # Errors
    /// See [`DurableError`]. After `NotApplied` or `Unknown`, repeat the call with the same key, which has 1 to 512 bytes.
    pub async fn ask_once(&self, key: impl AsRef<str>, request: D::Request) -> Result<D::Reply, DurableError> {
        self.call(Some(key.as_ref()), request).await
    }

    /// Lists up to 100 messages and timers that wait for this actor. Start with `None`, and continue with [`Page::next`].
    ///
    /// # Errors
    /// See [`InspectError`].
    pub async fn pending(&self, after: Option<Cursor>) -> Result<Page<PendingMessage>, InspectError> {
        let actors = self.client.durable_actors::<D>();
        let key = self.key.as_ref().map_err(|reason| actors.invalid(reason))?;
        actors.pending_at(key, after).await
    }

    /// Deletes a message or a timer that waits for this actor, so that it never takes effect. Returns false if there is none.
    ///
    /// # Errors
    /// See [`InspectError`]. It may have been deleted all the same.
    pub async fn discard(&self, message: MessageId) -> Result<bool, InspectError> {
        let actors = self.client.durable_actors::<D>();
        let key = self.key.clone().map_err(|reason| actors.invalid(reason))?;
        actors.discard_at(key, message).await
    }

    /// Deletes all messages and timers that wait for this actor, and returns their number. Those that arrive meanwhile may stay.
    ///
    /// # Errors
    /// See [`InspectError`]. Some may have been deleted; repeat the call for the others.
    pub async fn discard_all(&self) -> Result<u64, InspectError> {
        let actors = self.client.durable_actors::<D>();
        let key = self.key.as_ref().map_err(|reason| actors.invalid(reason))?;
        actors.discard_all_at(key).await
    }

    pub(crate) async fn call(
        &self,
        idempotency_key: Option<&str>,
        request: D::Request,
    ) -> Result<D::Reply, DurableError> {
        if let Some(key) = idempotency_key {
            check_name("an idempotency key", key).map_err(DurableError::NotApplied)?;
        }
        let key = self.key.as_ref().map_err(|reason| DurableError::NotApplied(reason.clone()))?;
        let route = Route {
            protocol: protocol::<D>(),
            client: &self.client,
            key,
            idempotency_key,
            classify: kind_of::<D::Reply>,
        };
        let response = route.ask(Payload::new(request)).await.map_err(classify)?;
        response.downcast::<Response<D::Reply>>().result.map_err(|error| with_actor(error, route.protocol, key))
    }
}

/// Makes an error of the host name the actor. That of a handler stays as the application has written it.
fn with_actor(mut error: DurableError, protocol: &Protocol, key: &Key) -> DurableError {
    if let DurableError::NotApplied(reason) | DurableError::Unknown(reason) = &mut error {
        protocol.name_actor(key, reason);
    }
    error
}

fn classify(unanswered: Unanswered) -> DurableError {
    let reason = unanswered.error.to_string();
    if unanswered.may_have_acted { DurableError::Unknown(reason) } else { DurableError::NotApplied(reason) }
}

fn kind_of<R: 'static>(response: &Payload) -> ReplyKind {
    let response = response.downcast_ref::<Response<R>>();
    match &response.result {
        Err(DurableError::Unknown(reason)) if response.should_repeat => ReplyKind::Unknown(reason.clone()),
        _ if response.should_repeat => ReplyKind::Repeat,
        Err(DurableError::NotApplied(reason)) => ReplyKind::NotApplied(reason.clone()),
        _ => ReplyKind::Final,
    }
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
