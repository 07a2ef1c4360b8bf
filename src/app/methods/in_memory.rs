//! Describes a type with methods to the host of actors in memory.

use std::{fmt, marker::PhantomData, time::Duration};

use futures::future::BoxFuture;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    call::{Callee, PendingReply},
    error::CallError,
    reply::{MethodError, Reply},
};
use crate::{
    app::{
        durable_actors::{InspectError, Repetition},
        inspect::ActorInfo,
        key_actors::{
            ActorContext, ActorType, Behavior, EncodedReply, Engine, IdType, MemoryCodec, Methods, Outcome, Payload,
            Protocol, decode_order, key_of,
        },
    },
    client::Client,
    encoding::plain::Plain,
    key::Key,
    provider::reply_line,
};

/// An actor whose state is in memory. A new one starts as its `Default`. It has the guarantees of a [`KeyActor`](crate::KeyActor).
///
/// The attribute [`actor`](crate::actor) implements this, and takes the constants and `merge` from its block. Do not implement it
/// yourself. Register the type with [`NodeBuilder::in_memory`](crate::NodeBuilder::in_memory).
#[diagnostic::on_unimplemented(
    message = "`{Self}` has no `#[actor]` block",
    note = "register a `#[durable]` type with `durable`, and a `KeyActor` with `actor`"
)]
pub trait InMemory: Default + Send + 'static {
    /// The type's name on all nodes.
    const NAME: &'static str;
    /// See [`KeyActor::VERSION`](crate::KeyActor::VERSION).
    const VERSION: u16 = 1;
    /// Whether all methods are idempotent. If so, a call is retried when an instance is lost before replying.
    const REPEATABLE: bool = false;
    /// How long an instance may have no call. It then ends, and its state with it.
    const IDLE: Duration = Duration::from_secs(600);
    /// How many instances one node starts. Beyond that, a call to a new id is [`CallError::NotApplied`]. States that other nodes hand
    /// over count, but are always taken. An instance takes about 1 KiB beside its state.
    const INSTANCES_MAX: usize = 50_000;
    /// Tells the actors of this type apart. Equal ids must have the same JSON, of at most 512 bytes when [escaped](Key::escape).
    type Id: IdType + ?Sized;
    #[doc(hidden)]
    type Request: Serialize + DeserializeOwned + Send + 'static;
    #[doc(hidden)]
    type Reply: Reply;
    #[doc(hidden)]
    type Handoff: Handoff<Self>;

    #[doc(hidden)]
    fn plain_request(request: &Self::Request) -> Option<Plain>;

    #[doc(hidden)]
    fn plain_reply(reply: &Self::Reply) -> Option<Plain>;

    #[doc(hidden)]
    fn handle(
        &mut self,
        request: Self::Request,
        context: &ActorContext,
    ) -> impl Future<Output = anyhow::Result<Self::Reply>> + Send;

    /// See [`KeyActor::merge`](crate::KeyActor::merge).
    fn merge(newer: Self, older: Self) -> Option<Self> {
        let _ = (newer, older);
        None
    }
}

/// What an actor `A` passes to its successor.
#[diagnostic::on_unimplemented(
    message = "the state `{A}` is handed over, so it must implement `Serialize`, `Deserialize` and `Sync`",
    note = "derive the first two, or add `hand_over = false` to the attribute"
)]
pub trait Handoff<A> {
    /// See [`KeyActor::Memory`](crate::KeyActor::Memory).
    type Memory: Serialize + DeserializeOwned + Send + Sync + 'static;
    /// Whether that is anything.
    const HAS_STATE: bool;

    /// Returns what is passed on.
    fn pack(state: A) -> Self::Memory;
    /// Returns the successor's state.
    fn unpack(memory: Self::Memory) -> A;
}

/// Passes on the whole state.
#[derive(Debug)]
pub struct WithState;

/// Passes on nothing.
#[derive(Debug)]
pub struct WithoutState;

#[diagnostic::do_not_recommend]
impl<A: Serialize + DeserializeOwned + Send + Sync + 'static> Handoff<A> for WithState {
    type Memory = A;
    const HAS_STATE: bool = true;

    fn pack(state: A) -> A {
        state
    }

    fn unpack(memory: A) -> A {
        memory
    }
}

#[diagnostic::do_not_recommend]
impl<A: Default> Handoff<A> for WithoutState {
    type Memory = ();
    const HAS_STATE: bool = false;

    fn pack(_: A) {}

    fn unpack((): ()) -> A {
        A::default()
    }
}

/// What the handle of an [`InMemory`] actor derefs to. Cheap to clone.
pub struct InMemoryHandle<A> {
    client: Client,
    key: Result<Key, String>,
    actor: PhantomData<fn() -> A>,
}

/// # Actors in memory
impl Client {
    /// Returns a handle to the actor of type `A` with this id. `A::at` returns one that has the type's methods, and so does `into`.
    #[must_use]
    pub fn in_memory<A: InMemory>(&self, id: &A::Id) -> InMemoryHandle<A> {
        InMemoryHandle { client: self.clone(), key: key_of(self, A::NAME, id).map(|(key, _)| key), actor: PhantomData }
    }
}

impl<A: InMemory> InMemoryHandle<A> {
    /// Returns whether and where the actor runs, and its queue. This does not start it.
    ///
    /// # Errors
    /// See [`InspectError`].
    pub async fn inspect(&self) -> Result<ActorInfo, InspectError> {
        let key = self.key.as_ref().map_err(|reason| self.client.actors(A::NAME).durable().invalid(reason))?;
        self.client.actors(A::NAME).inspect_key(key, Some(A::VERSION)).await
    }
}

impl<A: InMemory> Callee for InMemoryHandle<A> {
    type Request = A::Request;
    type Reply = A::Reply;

    fn send(self, request: A::Request, _: Repetition) -> PendingReply<A::Reply> {
        Box::pin(async move {
            let key = self.key.map_err(CallError::NotApplied)?;
            let reply = self.client.ask_actor(protocol::<A>(), &key, Payload::new(request)).await;
            reply.map(Payload::downcast).map_err(CallError::of_key_actor)
        })
    }
}

impl<A> Clone for InMemoryHandle<A> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), key: self.key.clone(), actor: PhantomData }
    }
}

impl<A> fmt::Debug for InMemoryHandle<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("InMemoryHandle").field(&self.key).finish()
    }
}

type Memory<A> = <<A as InMemory>::Handoff as Handoff<A>>::Memory;

fn protocol<A: InMemory>() -> &'static Protocol {
    &const {
        Protocol::in_memory::<A::Request, A::Reply>(A::NAME, A::VERSION, A::REPEATABLE, |request| {
            A::plain_request(request.downcast_ref())
        })
    }
}

pub(crate) fn actor_type<A: InMemory>() -> ActorType {
    ActorType::new(Behavior {
        protocol: protocol::<A>(),
        idle_timeout: A::IDLE,
        instances_max: A::INSTANCES_MAX,
        has_state: A::Handoff::HAS_STATE,
        decode_order: decode_order::<A::Request>,
        memory: MemoryCodec::of::<Memory<A>>(),
        merge: |newer, older| A::merge(unpack(newer), unpack(older)).map(pack::<A>),
        engine: Engine::Methods(
            &const {
                Methods {
                    unpack: |memory| Payload::new(memory.map_or_else(A::default, unpack)),
                    pack: |state| A::Handoff::HAS_STATE.then(|| pack::<A>(state.downcast())),
                    handle: handle::<A>,
                }
            },
        ),
    })
}

fn pack<A: InMemory>(state: A) -> Payload {
    Payload::new(A::Handoff::pack(state))
}

fn unpack<A: InMemory>(memory: Payload) -> A {
    A::Handoff::unpack(memory.downcast())
}

fn handle<'a, A: InMemory>(
    state: &'a mut Payload,
    request: Payload,
    context: &'a ActorContext,
) -> BoxFuture<'a, EncodedReply> {
    let state = state.downcast_mut::<A>();
    Box::pin(async move {
        let returned = state.handle(request.downcast(), context).await;
        let error = returned.as_ref().err().map(|error| format!("{error:#}"));
        let reply = returned.unwrap_or_else(|error| A::Reply::of_error(MethodError::Failed(format!("{error:#}"))));
        let plain = A::plain_reply(&reply);
        EncodedReply { line: reply_line(Ok(Outcome::Reply(reply)), plain), error }
    })
}
