//! What a host needs of an actor type. An application compiles this for each of its types, but not the host.

use std::time::Duration;

use futures::future::BoxFuture;
use ractor::{Actor, ActorCell, SpawnErr};
use tokio::task::JoinHandle;

use super::{
    actor::{Activation, KeyActor},
    messages::{Order, Outcome},
    observed::{Observed, Recorder},
    payload::{Payload, PendingReply, reply_channel},
    protocol::{Protocol, decode_order},
};
use crate::{
    encoding::{round_trip::BestEncoding, value},
    provider::{BoxError, reply_line},
};

/// An actor's message, and the reply to it.
type Question = (Payload, Box<dyn PendingReply>);
/// An actor, and the handle that completes when it has stopped.
type Spawned = Result<(ActorCell, JoinHandle<()>), SpawnErr>;

/// A state that has been handed over.
pub(super) struct DecodedState {
    pub(super) state: Payload,
    /// A field that was set, and that this node's type lacks.
    pub(super) dropped_field: Option<String>,
}

/// A [`KeyActor`] without its types. The function that makes the actors implements it.
pub(super) trait Behavior: Send + Sync {
    fn protocol(&self) -> &'static Protocol;
    fn idle_timeout(&self) -> Duration;
    fn decode_order(&self, encoded: &[u8]) -> Result<Order, String>;
    fn encode_outcome(&self, outcome: Result<Outcome, BoxError>) -> Vec<u8>;
    fn spawn(
        &self,
        recorder: Recorder,
        activation: Activation<Payload>,
        supervisor: ActorCell,
    ) -> BoxFuture<'_, Spawned>;
    fn message(&self, request: Payload) -> Question;
    fn hand_over(&self) -> Option<Question>;
    /// Puts `message` into the mailbox. Returns false if the actor has stopped.
    fn send(&self, actor: &ActorCell, message: Payload) -> bool;
    fn encode_state(&self, state: Payload) -> Result<BestEncoding, String>;
    fn decode_state(&self, encoded: &[u8]) -> Result<DecodedState, String>;
    fn merge(&self, newer: Payload, older: Payload) -> Option<Payload>;
}

impl<A: KeyActor, F: Fn() -> A + Send + Sync> Behavior for F {
    fn protocol(&self) -> &'static Protocol {
        Protocol::of::<A>()
    }

    fn idle_timeout(&self) -> Duration {
        A::IDLE
    }

    fn decode_order(&self, encoded: &[u8]) -> Result<Order, String> {
        decode_order::<A::Request>(encoded)
    }

    fn encode_outcome(&self, outcome: Result<Outcome, BoxError>) -> Vec<u8> {
        reply_line(outcome.map(|outcome| outcome.map(Payload::downcast::<A::Reply>)))
    }

    fn spawn(
        &self,
        recorder: Recorder,
        activation: Activation<Payload>,
        supervisor: ActorCell,
    ) -> BoxFuture<'_, Spawned> {
        Box::pin(spawn(Observed { recorder, actor: self() }, activation, supervisor))
    }

    fn message(&self, request: Payload) -> Question {
        let (port, reply) = reply_channel();
        let message = A::message(request.downcast(), port);
        (Payload::new(message), reply)
    }

    fn hand_over(&self) -> Option<Question> {
        let (port, state) = reply_channel();
        let message = A::hand_over(port)?;
        Some((Payload::new(message), state))
    }

    fn send(&self, actor: &ActorCell, message: Payload) -> bool {
        actor.send_message(message.downcast::<A::Msg>()).is_ok()
    }

    fn encode_state(&self, state: Payload) -> Result<BestEncoding, String> {
        value::encode_best(state.downcast_ref::<A::Memory>())
    }

    fn decode_state(&self, encoded: &[u8]) -> Result<DecodedState, String> {
        let state: A::Memory = value::decode_changed(encoded)?;
        let dropped_field = value::dropped_field(encoded, &state);
        Ok(DecodedState { state: Payload::new(state), dropped_field })
    }

    fn merge(&self, newer: Payload, older: Payload) -> Option<Payload> {
        A::merge(newer.downcast(), older.downcast()).map(Payload::new)
    }
}

async fn spawn<A: KeyActor>(actor: Observed<A>, activation: Activation<Payload>, supervisor: ActorCell) -> Spawned {
    let activation = activation.map(Payload::downcast::<A::Memory>);
    let (actor, ended) = Actor::spawn_linked(None, actor, activation, supervisor).await?;
    Ok((actor.get_cell(), ended))
}
