//! The trait that an application implements for its key actors.

use std::{sync::Arc, time::Duration};

use ractor::{Actor, RpcReplyPort};
use serde::{Serialize, de::DeserializeOwned};

use super::context::ActorContext;
use crate::{client::Client, key::Key};

/// A [ractor] actor with one instance per key in the cluster, such as a session or a quota. Most actors are shorter with the attribute
/// [`actor`](crate::actor). This trait is for those that need ractor's own messages, deferred replies, hooks or a fence.
///
/// Register it with [`NodeBuilder::actor`](crate::NodeBuilder::actor) and call it through
/// [`Client::actor`]. One of the nodes that have the type starts the instance on the first request, and stops it after
/// [`KeyActor::IDLE`]. The key does not need to have data.
///
/// **Guarantees.** Without a crash, pause or partition, a key has one instance at a time. When nodes join or leave, the
/// instance stops completely, and then its successor starts with the state that it [handed over](KeyActor::hand_over).
/// Calls wait during the handoff. If the node falls silent, calls wait for a [grace period](crate::NodeBuilder::grace_period).
/// If it has died, that state is lost; losses are logged and
/// [counted](Client::actor_state_losses). During a partition, each side may run an instance. If that is unsafe, use a
/// [durable actor](crate::Durable), or a store that rejects an [`Activation::fence`] lower than one it has seen.
///
/// # Example
///
/// ```
/// use datad_gossip::{
///     Activation, KeyActor, Node,
///     key::Key,
///     ractor::{self, Actor, ActorProcessingErr, ActorRef, RpcReplyPort},
/// };
///
/// struct Counter;
///
/// struct Add(u64, RpcReplyPort<u64>);
/// impl ractor::Message for Add {}
///
/// impl Actor for Counter {
///     type Msg = Add;
///     type State = u64;
///     type Arguments = Activation<u64>;
///
///     async fn pre_start(&self, _: ActorRef<Add>, start: Activation<u64>) -> Result<u64, ActorProcessingErr> {
///         Ok(start.memory.unwrap_or(0))
///     }
///
///     async fn handle(&self, _: ActorRef<Add>, Add(amount, reply): Add, sum: &mut u64) -> Result<(), ActorProcessingErr> {
///         *sum += amount;
///         let _ = reply.send(*sum);
///         Ok(())
///     }
/// }
///
/// impl KeyActor for Counter {
///     type Request = u64;
///     type Reply = u64;
///     type Memory = u64;
///     const NAME: &'static str = "counter";
///
///     fn message(amount: u64, reply: RpcReplyPort<u64>) -> Add {
///         Add(amount, reply)
///     }
///
///     /// The last message before a move. Its reply is the successor's `memory`.
///     fn hand_over(reply: RpcReplyPort<u64>) -> Option<Add> {
///         Some(Add(0, reply))
///     }
/// }
///
/// #[tokio::main]
/// async fn main() -> anyhow::Result<()> {
///     let node = Node::from_env()?.actor(|| Counter).start().await?;
///     let visits = node.client().actor::<Counter>(&Key::new("visits/home")?);
///     assert_eq!(visits.ask(2).await?, 2);
///     node.shutdown().await;
///     Ok(())
/// }
/// ```
///
/// - **`impl ractor::Message`** is needed for every ractor actor in your program, because this crate
///   needs ractor's `cluster` feature, which removes the blanket implementation.
/// - **Keys.** `Key::escape` makes a key from any text, and `Key::unescape` returns the text.
/// - **Errors.** A handler's error ends the instance, as a panic does. Put expected failures into `Reply`.
///   Repeat a failed call only if `error.may_have_run()` is false, or if a second run does no harm.
/// - **Calls to other actors** use `Activation::client`. A cycle gives `MessageError::Cycle`.
///   A cycle through a deferred reply is not detected, and ends with the request timeout.
/// - **Moves.** `hand_over` follows the mailbox, and what the actor sends itself within a sixth of the handoff timeout. Later messages are
///   dropped and logged. Deferred replies fail, and timers and spawned tasks do not move.
/// - **Hooks.** The successor starts after `post_stop` has returned. Before a blank instance, its node starts and stops one more, to learn the empty state.
pub trait KeyActor: Actor<Arguments = Activation<Self::Memory>> {
    /// The request type. At most 256 KiB when encoded.
    type Request: Serialize + DeserializeOwned + Send + 'static;
    /// The reply type. At most 4 MiB when encoded.
    type Reply: Serialize + DeserializeOwned + Send + 'static;
    /// The state that is passed to the next instance. At most 16 MiB as CBOR.
    type Memory: Serialize + DeserializeOwned + Send + Sync + 'static;
    /// The actor type's name on all nodes: letters, digits, `.`, `-` and `_`. Must differ from all
    /// [message](crate::provider::Message) names.
    const NAME: &'static str;
    /// Increase this with every incompatible change. A running actor keeps its version while any node has that version,
    /// and calls from other versions fail until then. After that, the state passes to another version if it decodes there.
    const VERSION: u16 = 1;
    /// Whether requests are idempotent. If so, they are retried when an instance is lost before replying.
    const REPEATABLE: bool = false;
    /// The idle timeout. An idle instance stops without a handoff, so persist any state by [`Actor::post_stop`] at the
    /// latest.
    const IDLE: Duration = Duration::from_secs(600);

    /// Wraps `request` in an actor message.
    fn message(request: Self::Request, reply: RpcReplyPort<Self::Reply>) -> Self::Msg;

    /// Returns the message that asks the actor for its state. It follows the messages that the actor has sent itself, and
    /// none is handled after its reply. The default, `None`, passes on no state.
    fn hand_over(reply: RpcReplyPort<Self::Memory>) -> Option<Self::Msg> {
        let _ = reply;
        None
    }

    /// Combines the states of two instances that meet after a partition or a long pause. `newer` has started later. They may share
    /// a history, so prefer a union to a sum. With `None`, the default, `newer` survives and a loss is reported.
    fn merge(newer: Self::Memory, older: Self::Memory) -> Option<Self::Memory> {
        let _ = (newer, older);
        None
    }
}

/// The start arguments of an instance.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Activation<M> {
    /// The instance's key.
    pub key: Key,
    /// A fencing token: unique, and greater than the predecessor's after a handoff. After a crash it is also greater,
    /// unless the clock skew between the two nodes exceeds the time between the activations.
    pub fence: u64,
    /// The predecessor's state, or `None` if there was none or it was lost.
    pub memory: Option<M>,
    /// The [version](KeyActor::VERSION) that wrote `memory`.
    pub memory_version: Option<u16>,
    client: Client,
    resources: Arc<http::Extensions>,
}

impl<M> Activation<M> {
    pub(super) fn new(
        key: Key,
        fence: u64,
        memory: Option<(M, u16)>,
        client: Client,
        resources: Arc<http::Extensions>,
    ) -> Self {
        let (memory, memory_version) = memory.unzip();
        Self { key, fence, memory, memory_version, client, resources }
    }

    pub(super) fn map<T>(self, convert: fn(M) -> T) -> Activation<T> {
        let Self { key, fence, memory, memory_version, client, resources } = self;
        Activation { key, fence, memory: memory.map(convert), memory_version, client, resources }
    }

    /// Returns the client of the instance's node, for calls to other actors and keys.
    #[must_use]
    pub fn client(&self) -> Client {
        self.client.clone()
    }

    pub(crate) fn context(&self) -> ActorContext {
        ActorContext::new(self.client(), self.key.clone(), self.resources.clone())
    }
}
