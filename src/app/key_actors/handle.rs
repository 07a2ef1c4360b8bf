//! The application's handle to the actor of a key.

use std::marker::PhantomData;

use super::{
    actor::KeyActor,
    attempt::Unanswered,
    payload::Payload,
    protocol::Protocol,
    route::{ReplyKind, Route},
};
use crate::{
    client::{Client, MessageError},
    key::Key,
};

/// A handle to the actor of a key, which need not be running. Cheap to clone.
pub struct KeyActorHandle<A> {
    pub(crate) client: Client,
    key: Key,
    actor: PhantomData<fn() -> A>,
}

/// # Actors in memory that implement `KeyActor`
impl Client {
    /// Returns a handle to the actor of type `A` for `key`.
    #[must_use]
    pub fn actor<A: KeyActor>(&self, key: &Key) -> KeyActorHandle<A> {
        KeyActorHandle { client: self.clone(), key: key.clone(), actor: PhantomData }
    }

    /// Calls an actor in memory.
    pub(crate) async fn ask_actor(
        &self,
        protocol: &'static Protocol,
        key: &Key,
        request: Payload,
    ) -> Result<Payload, Unanswered> {
        let route =
            Route { protocol, client: self, key, idempotency_key: None, reader: None, classify: |_| ReplyKind::Final };
        route.ask(request).await.inspect_err(|it| self.note_unanswered(it))
    }

    fn note_unanswered(&self, unanswered: &Unanswered) {
        if let Some(run) = self.handler_run().filter(|_| !unanswered.may_have_acted) {
            run.note_temporary(&unanswered.error);
        }
    }
}

impl<A: KeyActor> KeyActorHandle<A> {
    /// Sends `request` and waits for the reply, starting the actor if necessary.
    ///
    /// While the actor is busy or moving, this waits up to the [request
    /// timeout](crate::config::NodeConfig::request_timeout). A request that may have been delivered is retried only
    /// if it is [repeatable](KeyActor::REPEATABLE).
    ///
    /// The actor may still process the request after the future is dropped.
    ///
    /// # Errors
    /// See [`MessageError`]. [`MessageError::Handler`] has the error of an actor that failed or did not start.
    /// [`MessageError::may_have_run`] says whether it is safe to send the request again.
    pub async fn ask(&self, request: A::Request) -> Result<A::Reply, MessageError> {
        let reply = self.client.ask_actor(Protocol::of::<A>(), &self.key, Payload::new(request)).await;
        reply.map(Payload::downcast).map_err(Unanswered::into_error)
    }

    /// Returns the actor's key.
    #[must_use]
    pub fn key(&self) -> &Key {
        &self.key
    }
}

impl<A> Clone for KeyActorHandle<A> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), key: self.key.clone(), actor: PhantomData }
    }
}

impl<A> std::fmt::Debug for KeyActorHandle<A> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyActorHandle").field("key", &self.key).finish_non_exhaustive()
    }
}
