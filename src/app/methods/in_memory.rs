//! Runs a type with methods as a [`KeyActor`].

use std::{fmt, marker::PhantomData, time::Duration};

use ractor::{Actor, ActorProcessingErr, ActorRef, RpcReplyPort};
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
        key_actors::{Activation, ActorContext, ActorType, IdType, KeyActor, Payload, Policy, key_of},
    },
    client::Client,
    key::Key,
};

/// An actor whose state is in memory. A new one starts as its `Default`. It has the guarantees of a [`KeyActor`].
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
    /// See [`KeyActor::VERSION`].
    const VERSION: u16 = 1;
    /// Whether all methods are idempotent. If so, a call is retried when an instance is lost before replying.
    const REPEATABLE: bool = false;
    /// How long an instance may have no call. It then ends, and its state with it.
    const IDLE: Duration = Duration::from_secs(600);
    /// How many instances one node starts. Beyond that, a call to a new id is [`CallError::NotApplied`]. States that other nodes hand
    /// over count, but are always taken. An instance takes about 16 KiB beside its state, so the default stands for 800 MiB.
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
    fn handle(
        &mut self,
        request: Self::Request,
        context: &ActorContext,
    ) -> impl Future<Output = anyhow::Result<Self::Reply>> + Send;

    /// See [`KeyActor::merge`].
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
    /// See [`KeyActor::Memory`].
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
        self.client.actor::<Hosted<A>>(key).inspect().await
    }
}

impl<A: InMemory> Callee for InMemoryHandle<A> {
    type Request = A::Request;
    type Reply = A::Reply;

    fn send(self, request: A::Request, _: Repetition) -> PendingReply<A::Reply> {
        Box::pin(async move {
            let key = self.key.map_err(CallError::NotApplied)?;
            self.client.ask_actor::<Hosted<A>>(&key, request).await.map_err(CallError::of_key_actor)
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

pub(crate) fn actor_type<A: InMemory>() -> ActorType {
    let policy = Policy { instances_max: A::INSTANCES_MAX, error_in: error_in::<A::Reply> };
    ActorType::new(|| Hosted::<A>(PhantomData)).with_policy(policy)
}

fn error_in<R: Reply>(reply: &Payload) -> Option<&str> {
    match reply.downcast_ref::<R>().error()? {
        MethodError::Failed(error) => Some(error),
        MethodError::Refused(_) => None,
    }
}

/// The key actor of `A`.
struct Hosted<A>(PhantomData<fn() -> A>);

type Memory<A> = <<A as InMemory>::Handoff as Handoff<A>>::Memory;

enum Mail<A: InMemory> {
    Request(A::Request, RpcReplyPort<A::Reply>),
    HandOver(RpcReplyPort<Memory<A>>),
}

impl<A: InMemory> ractor::Message for Mail<A> {}

impl<A: InMemory> Actor for Hosted<A> {
    type Msg = Mail<A>;
    type State = (A, ActorContext);
    type Arguments = Activation<Memory<A>>;

    async fn pre_start(&self, _: ActorRef<Mail<A>>, start: Self::Arguments) -> Result<Self::State, ActorProcessingErr> {
        let context = start.context();
        Ok((start.memory.map_or_else(A::default, A::Handoff::unpack), context))
    }

    async fn handle(
        &self,
        _: ActorRef<Mail<A>>,
        mail: Mail<A>,
        (state, context): &mut Self::State,
    ) -> Result<(), ActorProcessingErr> {
        match mail {
            Mail::Request(request, port) => {
                let reply = state.handle(request, context).await;
                let _ = port.send(reply.unwrap_or_else(|error| A::Reply::of_error(failure(&error))));
            }
            // No request follows this.
            Mail::HandOver(port) => {
                let _ = port.send(A::Handoff::pack(std::mem::take(state)));
            }
        }
        Ok(())
    }
}

fn failure(error: &anyhow::Error) -> MethodError {
    MethodError::Failed(format!("{error:#}"))
}

impl<A: InMemory> KeyActor for Hosted<A> {
    type Request = A::Request;
    type Reply = A::Reply;
    type Memory = Memory<A>;
    const NAME: &'static str = A::NAME;
    const VERSION: u16 = A::VERSION;
    const REPEATABLE: bool = A::REPEATABLE;
    const IDLE: Duration = A::IDLE;

    fn message(request: A::Request, port: RpcReplyPort<Self::Reply>) -> Mail<A> {
        Mail::Request(request, port)
    }

    fn hand_over(port: RpcReplyPort<Memory<A>>) -> Option<Mail<A>> {
        A::Handoff::HAS_STATE.then_some(Mail::HandOver(port))
    }

    fn merge(newer: Memory<A>, older: Memory<A>) -> Option<Memory<A>> {
        A::merge(A::Handoff::unpack(newer), A::Handoff::unpack(older)).map(A::Handoff::pack)
    }
}
