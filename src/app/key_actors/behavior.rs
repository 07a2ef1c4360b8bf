//! What a host needs of an actor type. An application compiles this for each of its types, but not the host.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::BoxFuture;
use ractor::{Actor, ActorCell, SpawnErr};
use serde::{Serialize, de::DeserializeOwned};
use tokio::task::JoinHandle;

use super::{
    actor::{Activation, KeyActor},
    context::ActorContext,
    messages::{Order, Outcome},
    observed::{Observed, Recorder},
    payload::{Payload, PendingReply, reply_channel},
    protocol::{Protocol, decode_order},
};
use crate::{
    encoding::{plain::Plain, round_trip::BestEncoding, value},
    provider::reply_line,
};

/// An actor's message, and the reply to it.
type Question = (Payload, Box<dyn PendingReply>);
/// An actor, and the handle that completes when it has stopped.
type Spawned = Result<(ActorCell, JoinHandle<()>), SpawnErr>;

/// A key actor type, with its Rust types erased.
pub(crate) struct Behavior {
    pub(crate) protocol: &'static Protocol,
    pub(crate) idle_timeout: Duration,
    /// With this many instances on the node, no new one starts.
    pub(crate) instances_max: usize,
    /// Whether the actors hand over any state.
    pub(crate) has_state: bool,
    pub(crate) decode_order: fn(&[u8]) -> Result<Order, String>,
    pub(crate) memory: MemoryCodec,
    /// Merges an older state into a newer one.
    pub(crate) merge: fn(Payload, Payload) -> Option<Payload>,
    pub(crate) engine: Engine,
}

/// The encoding of the state that an instance hands over.
pub(crate) struct MemoryCodec {
    pub(super) encode: fn(Payload) -> Result<BestEncoding, String>,
    pub(super) decode: fn(&[u8]) -> Result<DecodedState, String>,
}

/// A state that has been handed over.
pub(super) struct DecodedState {
    pub(super) state: Payload,
    /// A field that was set, and that this node's type lacks.
    pub(super) dropped_field: Option<String>,
}

/// What runs the handlers.
pub(crate) enum Engine {
    Methods(&'static Methods),
    Ractor(Arc<dyn RactorActors>),
}

/// A type that is written as methods.
pub(crate) struct Methods {
    /// Returns the state of a new instance, from what its predecessor has handed over.
    pub(crate) unpack: fn(Option<Payload>) -> Payload,
    /// Returns what an instance hands over, if anything.
    pub(crate) pack: fn(Payload) -> Option<Payload>,
    /// Runs the method of a request on a state.
    pub(crate) handle: for<'a> fn(&'a mut Payload, Payload, &'a ActorContext) -> BoxFuture<'a, EncodedReply>,
}

/// What a method has returned.
pub(crate) struct EncodedReply {
    pub(crate) line: Bytes,
    /// Its failure, for the statistics.
    pub(crate) error: Option<String>,
}

/// A [`KeyActor`] without its types. The function that makes the actors implements it.
pub(crate) trait RactorActors: Send + Sync {
    fn spawn(
        &self,
        recorder: Recorder,
        activation: Activation<Payload>,
        supervisor: ActorCell,
    ) -> BoxFuture<'_, Spawned>;
    fn message(&self, request: Payload) -> Question;
    fn hand_over(&self) -> Option<Question>;
    /// Puts `message` into ractor's mailbox. Returns false if the actor has stopped.
    fn send(&self, actor: &ActorCell, message: Payload) -> bool;
    fn encode_reply(&self, reply: Payload) -> Bytes;
}

impl Behavior {
    pub(crate) fn of_key_actor<A: KeyActor>(make: impl Fn() -> A + Send + Sync + 'static) -> Self {
        Self {
            protocol: Protocol::of::<A>(),
            idle_timeout: A::IDLE,
            instances_max: usize::MAX,
            has_state: make.hand_over().is_some(),
            decode_order: decode_order::<A::Request>,
            memory: MemoryCodec::of::<A::Memory>(),
            merge: |newer, older| A::merge(newer.downcast(), older.downcast()).map(Payload::new),
            engine: Engine::Ractor(Arc::new(make)),
        }
    }
}

impl MemoryCodec {
    pub(crate) fn of<M: Serialize + DeserializeOwned + Send + 'static>() -> Self {
        Self { encode: |state| value::encode_best(state.downcast_ref::<M>()), decode: decode_state::<M> }
    }
}

fn decode_state<M: Serialize + DeserializeOwned + Send + 'static>(encoded: &[u8]) -> Result<DecodedState, String> {
    let state: M = value::decode_changed(encoded)?;
    let dropped_field = value::dropped_field(encoded, &state);
    Ok(DecodedState { state: Payload::new(state), dropped_field })
}

impl<A: KeyActor, F: Fn() -> A + Send + Sync> RactorActors for F {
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

    fn encode_reply(&self, reply: Payload) -> Bytes {
        let reply: A::Reply = reply.downcast();
        let plain = Plain::of(&reply);
        reply_line(Ok(Outcome::Reply(reply)), plain)
    }
}

async fn spawn<A: KeyActor>(actor: Observed<A>, activation: Activation<Payload>, supervisor: ActorCell) -> Spawned {
    let activation = activation.map(Payload::downcast::<A::Memory>);
    let (actor, ended) = Actor::spawn_linked(None, actor, activation, supervisor).await?;
    Ok((actor.get_cell(), ended))
}
