//! Spreads data that a program can fetch over a cluster: every key is kept on as many nodes as
//! configured, and each request goes to a node that has it. There is no coordinator.
//!
//! # A tour
//!
//! A program that takes part does four things, in this order.
//!
//! **1. It has a provider.** A [`Provider`](provider::Provider) keeps the data of one node. It
//! knows what a [`Key`](key::Key) is, fetches it from its origin or copies it from peers
//! ([`update`](provider::Provider::update)), and answers requests for it
//! ([`serve`](provider::Provider::serve)). The node decides which keys it holds, and when it
//! fetches them. The included providers are in [`providers`]; [`providers::Memory`] is enough for a
//! first try.
//!
//! - A node whose provider reports its disk space ([`capacity`](provider::Provider::capacity)) gets
//!   no new keys while its disk is full.
//! - [`testing::provider_suite`] checks a provider of your own by every rule that nodes rely on, in an
//!   ordinary test.
//! - If a provider can tell whether its origin has a key
//!   ([`is_at_origin`](provider::Provider::is_at_origin)), its node may give up last copies when no
//!   node has free disk space.
//!
//! **2. It starts a node.** [`Node::builder`] takes a name, a [`NodeConfig`](config::NodeConfig)
//! with the addresses of other members, [`Credentials`] and the provider.
//! [`NodeBuilder::start`] returns a [`Node`] that serves, or a [`StartError`].
//! [`Node::shutdown`] ends it in good order; a node that is dropped stops at once.
//!
//! ```text
//! let node = Node::builder(name)
//!     .credentials(Credentials::ClusterKey(secret))
//!     .config(config)
//!     .provider(Arc::new(my_provider))
//!     .start()
//!     .await?;
//! let transport = node.client().transport_for_key(key);   // a tower::Service<http::Request<_>>
//! let response = transport.oneshot(request).await?;
//! ```
//!
//! **3. It uses a client.** [`Node::client`] returns a [`Client`], which is cheap to clone. It
//! answers from the node's own memory which members are in the cluster ([`Client::view`]) and which
//! hold a key ([`Client::nodes_for_key`], [`Client::locate`]). [`Client::status`] has the cluster
//! in numbers. It also changes things: [`Client::update`], [`Client::pin`], [`Client::forget`],
//! [`Client::drain`].
//!
//! **4. It sends requests through a transport.** [`Client::transport_for_key`] returns a
//! [`KeyTransport`], bound to one key; [`Client::transport`] returns a [`PathTransport`], which
//! derives the key from the path of each request. Both are `tower::Service`s of HTTP requests. A
//! request without a response ends with a [`RouteError`] or a [`PathError`], which names the
//! reason.
//!
//! `examples/embed.rs` does all of this with three nodes in one process.
//!
//! # Code next to the data
//!
//! A node can run code of yours where a key is, instead of sending its data to you. A
//! [`Message`](provider::Message) is a type with `serde` and a name; [`provider::Handlers`], which
//! [`NodeBuilder::handlers`] takes, answer it. Then
//!
//! - [`Client::call`] has one node with the key answer. As with a request for data, a cold key is fetched
//!   first, and another holder takes over from one that fails if the message is
//!   [`REPEATABLE`](provider::Message::REPEATABLE).
//! - [`Client::call_stream`] brings any number of replies, as they come.
//! - [`Client::call_all`] has each holder answer.
//! - [`Client::map`] has a message answered for all keys with a prefix.
//!
//! `examples/grep.rs` searches mirrors of git repositories like that.
//!
//! # Actors by key
//!
//! A [`KeyActor`] is a [`ractor`] actor of yours that lives once in the cluster for each key: a session, a limit, a game.
//! [`NodeBuilder::actor`] has a node host them. [`Client::actor`] asks the one of a key, which the first request starts. When
//! its node stops or another one comes first for the key, it moves, with what it hands over. `examples/allowance.rs` is a
//! limit that holds in the whole cluster.
//!
//! # Changes
//!
//! [`Client::watch`] is a stream of the nodes that hold a key, [`Client::watch_prefix`] one of all keys with
//! a prefix, and [`Client::watch_members`] one of the members. Each begins with the present state and ends
//! up at the latest one, however slow its reader is. So does [`Client::ownership`], which tells the keys that this node
//! should keep; a provider gets it at the start ([`follow_ownership`](provider::Provider::follow_ownership)).
//! [`Client::events`] tells each single step, and what caused it.
//!
//! # Observers
//!
//! A program that only reads joins as an observer, with the same local lookup: [`Client::join`]. An
//! observer follows two members over a stream each instead of gossiping, so there may be thousands.
//! [`Client::members`] does not list them; [`Status::observers`] counts those that follow a node.
//! An observer has no provider, so it takes the path of a request as the key: name the key with
//! [`Client::transport_for_key`] where that is wrong, as with git's requests.
//! Where etcd coordinates, observers are members.
//!
//! # Where else to look
//!
//! - HTTP for clients and operators, in front of a node: `gateway`; its documents: [`api`].
//!   `Gateway::into_service` puts it into an app's own server, as `examples/service.rs` does.
//! - Which nodes should keep a key, and what a node claims to hold: [`placement`] and [`registry`].
//! - What a node uses of its machine (socket, small disk, clock, seeds): [`world`].
//! - The simulator, which replaces the machine and runs nodes with your provider under faults:
//!   `Simulation` in the crate `datad-sim`, folder `sim`.
//! - What the cluster promises, and how to run it: `docs/`. How the code is structured:
//!   `ARCHITECTURE.md`.
//!
//! # Features
//!
//! | feature | brings |
//! | --- | --- |
//! | none | the node, its client, the provider trait, and the provider of data in memory |
//! | `gateway` | `gateway`: HTTP for clients and operators |
//! | `metrics` | Prometheus text at the gateway's `/-/metrics` |
//! | `git`, `files` | the providers of git repositories and of files |
//! | `etcd` | `etcd`: coordination through etcd instead of gossip; needs `protoc` to build |
//! | `cli` | nothing for the library; the program needs it, `files`, `gateway` and `git` |
//!
//! All but `etcd` are on by default.

#![warn(missing_debug_implementations)]
#![cfg_attr(docsrs, feature(doc_cfg))]
// What only the gateway or a provider uses is unused in a build without them.
#![cfg_attr(
    not(all(feature = "files", feature = "gateway", feature = "git", feature = "metrics")),
    allow(dead_code, unreachable_pub, unused_imports)
)]

mod actors;
pub mod api;
mod client;
pub mod config;
mod core;
mod durable;
#[cfg(feature = "etcd-coordination")]
pub mod etcd;
#[cfg(feature = "gateway")]
pub mod gateway;
#[cfg(any(feature = "exec", feature = "gateway", feature = "git"))]
mod hop;
pub mod key;
mod key_actors;
pub mod limits;
/// For a search for bytes that a node cannot read; see `tests/fuzz`.
#[cfg(all(any(test, fuzzing), feature = "files", feature = "gateway", feature = "git"))]
#[doc(hidden)]
pub mod malformed;
mod net;
mod node;
mod operations;
pub mod provider;
pub mod providers;
mod request;
mod route_error;
mod runtime;
pub mod testing;
mod transport;
mod util;
mod wiring;
pub mod world;

pub use self::core::{
    balancer::{IntendedAction, PlannedAction},
    catalog::{IntentAck, IntentError, PendingMember, Pin},
    events::{Cause, Event},
    membership::{ClockDifference, Load, Member, MemberState, RemoveError, SeedStatus, SettingDifference, View},
    placement, registry,
    registry::HoldingState,
    router::AvoidedPeer,
};
pub use client::{
    Client, Condition, DrainError, ForecastError, Holding, Listed, Location, MemberStatus, MessageError, Nodes,
    RemovedMember, Replied, RunningUpdate, Shortage, Status, Watched,
};
pub use key_actors::{Activation, KeyActor, KeyActorHandle};
pub use net::identity::{ClusterKey, Credentials, IdentityError};
pub use node::{Node, NodeBuilder};
pub use operations::{
    drain::{Drained, Draining},
    events::{Heard, History},
    explain::{Explanation, NodeReport, RingStep, Unanswered},
    update::UpdatedReplica,
};
#[doc(no_inline)]
pub use ractor;
pub use route_error::{Attempt, AttemptError, RouteError};
pub use runtime::lifecycle::ActorKind;
pub use transport::{KeyTransport, PathError, PathTransport};
pub use util::trace::TRACES;
pub use wiring::{AdvertiseError, StartError, StopReason};
