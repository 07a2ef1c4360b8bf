//! Application actors with one instance per key, hosted by the key's first serving node that has the type.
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
//! | `actor`, `handle` | the public trait and its handle |
//! | `context` | what actors that are written as methods need beside that |
//! | `protocol`, `behavior`, `payload` | hide the actor's types from callers and hosts |
//! | `messages` | the messages to an instance's host |
//! | `route`, `attempt` | routes requests to an instance |
//! | `intake` | limits, counts and answers the calls at a host |
//! | `id` | turns the id of an actor into its key |
//! | `host` | the local keys of one actor type |
//! | `registration` | registers an actor type, and handles its messages |
//! | `driver` | carries out the protocol of `core/app/handoff.rs` for one key |
//! | `mover` | moves the actors that belong elsewhere, some at a time |
//! | `absence` | leaves the group after this node has stepped aside |
//! | `witness` | passes on the silent hosts when this node stops |
//! | `hosting` | the application's switch and counters |
//! | `report` | what operators see |
//! | `mailbox`, `queued_call` | the queue of one key's calls |
//! | `instance`, `stop` | one running actor of either sort, and why it stops |
//! | `method_instance` | one that is written as methods, and has a task only while it has calls |
//! | `ractor_instance`, `observed` | one that is a ractor actor, and the record of what that does |
//! | `idleness` | finds the idle instances |
//!
//! **Requests wait outside an instance**, so a move waits for only one of them.

mod absence;
mod actor;
mod attempt;
mod behavior;
mod context;
mod driver;
mod handle;
mod host;
mod hosting;
mod id;
mod idleness;
mod instance;
mod intake;
mod mailbox;
mod messages;
mod method_instance;
mod mover;
mod observed;
mod payload;
mod protocol;
mod queued_call;
mod ractor_instance;
mod registration;
mod report;
mod route;
mod stop;
mod witness;

pub use self::{
    actor::{Activation, KeyActor},
    context::ActorContext,
    handle::KeyActorHandle,
    id::IdType,
};
pub(crate) use self::{
    attempt::{Unanswered, group},
    behavior::{Behavior, EncodedReply, Engine, MemoryCodec, Methods},
    id::{key_of, key_without_node},
    intake::{Answer, Intake, notice},
    messages::{CallId, Claim, Describe, Description, KEYS_LISTED, ListKeys, Order, Outcome, Withdraw},
    payload::Payload,
    protocol::{Protocol, decode_order},
    registration::ActorType,
    route::{ReplyKind, Route, check_type},
};
