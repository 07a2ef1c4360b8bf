//! Application actors with one instance per key, hosted by the key's first serving node on the ring.
//!
//! ```text
//!   Client::actor::<A>(key).ask(request)  ->  the leader of the key  ->  its instance, started by the first request
//!
//!   the leader changes: the old one stops its instance and sends the state to the new one
//! ```
//!
//! Like grains in Orleans ([Bernstein et al.,
//! 2014](https://www.microsoft.com/en-us/research/publication/orleans-distributed-virtual-actors-for-programmability-and-scalability/)),
//! they are activated on demand. The ring determines their location, so no directory is needed.
//!
//! | file | concern |
//! | --- | --- |
//! | `orders` | the messages to an instance's host |
//! | `handle` | routes requests to an instance |
//! | `host` | starts, stops and moves local instances |

mod handle;
mod host;
mod orders;

use std::time::Duration;

use ractor::{Actor, RpcReplyPort};
use serde::{Serialize, de::DeserializeOwned};

pub use self::handle::KeyActorHandle;
pub(crate) use self::host::{Home, Host, Hosting};
use crate::key::Key;

/// A [ractor] actor with one instance per key in the cluster, such as a session or a quota.
///
/// Register it with [`NodeBuilder::actor`](crate::NodeBuilder::actor) and call it through
/// [`Client::actor`](crate::Client::actor). The key's first owner starts the instance on the first request, and stops
/// it after [`KeyActor::IDLE`]. The key does not need to have data.
///
/// **Guarantees.** While the members agree on who is alive, a key has one instance. When its node drains, restarts or
/// loses ownership, the instance stops first, and its successor starts with the state that it [handed
/// over](KeyActor::hand_over). If the node dies, that state is lost. During a partition, each side may run an instance.
/// If that is unsafe, write to a store that rejects an [`Activation::fence`] lower than one it has seen.
pub trait KeyActor: Actor<Arguments = Activation<Self::Memory>> {
    /// The request type. At most 256 KiB as JSON.
    type Request: Serialize + DeserializeOwned + Send + 'static;
    /// The reply type. At most 4 MiB as JSON.
    type Reply: Serialize + DeserializeOwned + Send + 'static;
    /// The state that is passed to the next instance. At most 256 KiB as JSON.
    type Memory: Serialize + DeserializeOwned + Send + Sync + 'static;
    /// The actor type's name on all nodes: letters, digits, `.`, `-` and `_`. Must differ from all
    /// [message](crate::provider::Message) names.
    const NAME: &'static str;
    /// Increase this with every incompatible change.
    const VERSION: u16 = 1;
    /// Whether requests are idempotent. If so, they are retried when an instance is lost before replying.
    const REPEATABLE: bool = false;
    /// The idle timeout. An idle instance stops without a handoff, so persist any state by [`Actor::post_stop`] at the
    /// latest.
    const IDLE: Duration = Duration::from_secs(600);

    /// Wraps `request` in an actor message.
    fn message(request: Self::Request, reply: RpcReplyPort<Self::Reply>) -> Self::Msg;

    /// Returns the message that asks the actor for its state. It is the last message that the instance receives. The
    /// default, `None`, passes on no state.
    fn hand_over(reply: RpcReplyPort<Self::Memory>) -> Option<Self::Msg> {
        let _ = reply;
        None
    }
}

/// The start arguments of an instance.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Activation<M> {
    /// The instance's key.
    pub key: Key,
    /// A fencing token: unique, and greater than the predecessor's after a handoff. After a crash it is also greater,
    /// unless the clock skew between the two nodes exceeds the time between the activations.
    pub fence: u64,
    /// The predecessor's state, or `None` if there was none or it was lost.
    pub memory: Option<M>,
}
