//! Package and git mirrors, distributed caches and actors, on a cluster of nodes that needs no coordinator.
//!
//! Each process of your application runs one [`Node`]. Start with the [guide].
//!
//! A cache loads each value once for the whole cluster:
//!
//! ```
//! use datad_gossip::{Cache, Node};
//!
//! #[tokio::main]
//! async fn main() -> anyhow::Result<()> {
//!     let squares = Cache::<u64, u64>::builder("squares").loader(|n, _| async move { anyhow::Ok(Some(n * n)) });
//!     let _node = Node::from_env()?.cache(&squares).start().await?;
//!     println!("{:?}", squares.get(&7).await?); // One node loads it for all.
//!     Ok(())
//! }
//! ```
//!
//! An actor has one instance for each id, and any node can call its methods:
//!
//! ```
//! use datad_gossip::{Node, actor};
//!
//! #[derive(Default, serde::Serialize, serde::Deserialize)]
//! struct Counter(u64);
//!
//! #[actor(name = "counter", id = str)]
//! impl Counter {
//!     async fn add(&mut self, amount: u64) -> u64 {
//!         self.0 += amount;
//!         self.0
//!     }
//! }
//!
//! #[tokio::main]
//! async fn main() -> anyhow::Result<()> {
//!     let node = Node::from_env()?.in_memory::<Counter>().start().await?;
//!     println!("{}", Counter::at(&node.client(), "visits").add(2).await?); // The same counter at every node.
//!     Ok(())
//! }
//! ```
//!
//! | use | what you get | guide |
//! | --- | --- | --- |
//! | mirrors, and other [`providers`] | Each key is fetched from its origin once and kept on several nodes. Any node serves it. | [providers](guide::providers) |
//! | a typed [`Cache`] | One node loads a value for the whole cluster. An invalidation reaches all nodes. | [caches](guide::caches) |
//! | an [`actor`] | Each id has one instance, which moves with its state during a deployment. | [actors](guide::actors) |
//! | a [`durable`] actor | Its state survives crashes, and it has messages and timers. | [durable actors](guide::durable_actors) |
//!
//! The durable state of actors lives in your database: PostgreSQL, SQLite or a store of your own.
//!
//! # Serving your own data
//!
//! This takes four steps.
//!
//! **1. Choose a provider.** A [`Provider`](provider::Provider) stores one node's data. It fetches a [`Key`](key::Key)
//! from its origin or copies it from peers ([`update`](provider::Provider::update)), and serves requests for it
//! ([`serve`](provider::Provider::serve)). The node decides which keys to hold and when to fetch them. See
//! [`providers`] for the built-in ones; [`providers::Memory`] is the simplest, and `providers::mirror` serves
//! packages, images and models.
//!
//! - If the provider reports its disk usage ([`capacity`](provider::Provider::capacity)), the node evicts the least
//!   read copies as its disk fills up.
//! - If it can check that the origin has a key ([`is_at_origin`](provider::Provider::is_at_origin)), the node may evict
//!   last replicas when all nodes are full.
//! - [`testing::provider_suite`] tests your own provider against the contract.
//!
//! **2. Start a node.** [`Node::builder`] takes a name, a [`NodeConfig`](config::NodeConfig) with the addresses of
//! other members, [`Credentials`] and the provider. [`NodeBuilder::start`] returns a running [`Node`] or a
//! [`StartError`]. [`Node::shutdown`] stops it gracefully; dropping it stops it immediately.
//!
//! ```no_run
//! # use std::sync::Arc;
//! # use datad_gossip::{ClusterKey, Credentials, Node, config::NodeConfig, key::{Key, NodeName}, provider::{Body, Provider}};
//! # use tower::ServiceExt;
//! # async fn tour(
//! #     name: NodeName, secret: ClusterKey, config: NodeConfig, my_provider: impl Provider, key: Key, request: http::Request<Body>,
//! # ) -> anyhow::Result<()> {
//! let node = Node::builder(name)
//!     .credentials(Credentials::ClusterKey(secret))
//!     .config(config)
//!     .provider(Arc::new(my_provider))
//!     .start()
//!     .await?;
//! let transport = node.client().transport_for_key(key);   // a tower::Service<http::Request<_>>
//! let response = transport.oneshot(request).await?;
//! # Ok(())
//! # }
//! ```
//!
//! **3. Get a client.** [`Node::client`] returns a [`Client`], which is cheap to clone. It looks up the members
//! ([`Client::view`]), the holders of a key ([`Client::nodes_for_key`], [`Client::locate`]) and a summary
//! ([`Client::status`]) in local memory. It also manages the cluster: [`Client::update`], [`Client::pin`],
//! [`Client::forget`], [`Client::drain`].
//!
//! **4. Send requests.** [`Client::transport_for_key`] returns a [`KeyTransport`], which is bound to one key.
//! [`Client::transport`] returns a [`PathTransport`], which derives the key from each request's path. Both are
//! `tower::Service`s for HTTP requests, and fail with a [`RouteError`] or a [`PathError`].
//!
//! `examples/embed.rs` does all of this with three nodes in one process.
//!
//! # Code next to the data
//!
//! Instead of downloading a key, you can run code on a node that holds it. Define a [`Message`](provider::Message), a
//! named serializable type, and pass its [`provider::Handlers`] to [`NodeBuilder::handlers`].
//!
//! - [`Client::call`] sends the message to one holder, fetching the key first if necessary. It fails over to another
//!   holder if the message is [`REPEATABLE`](provider::Message::REPEATABLE).
//! - [`Client::call_stream`] returns a stream of replies.
//! - [`Client::call_all`] sends the message to every holder.
//! - [`Client::map`] sends it for every key with a prefix.
//!
//! `examples/grep.rs` uses this to search git mirrors.
//!
//! # Watching for changes
//!
//! [`Client::watch`] streams the holders of a key, [`Client::watch_prefix`] those of all keys with a prefix, and
//! [`Client::watch_members`] the members. [`Client::ownership`] streams the keys that this node should hold; providers
//! receive it in [`follow_ownership`](provider::Provider::follow_ownership). Each stream starts with the current state.
//! A slow reader may skip intermediate states, but always reaches the latest. [`Client::events`] reports individual
//! changes and their causes.
//!
//! # Observers
//!
//! A program that stores no data can join as an observer with [`Client::join`], and still gets local lookups. Observers
//! subscribe to two members instead of gossiping, so the member limit does not apply. [`Client::members`] does not list
//! them; [`admin::Status::observers`] counts those of one node. With etcd, observers are members.
//!
//! An observer has no provider, so it treats a request's path as the key. Use [`Client::with_key_of`] if they
//! differ, as they do for git.
//!
//! # Where else to look
//!
//! - `gateway`: the HTTP server for clients and operators. `Gateway::into_service`
//!   mounts it in your own server; see `examples/service.rs`.
//! - [`admin`]: the types with which operators inspect and manage a cluster.
//! - `App` in the `datad-sim` crate: runs your application in a simulated cluster with faults.
//! - `docs/`: guarantees and operations. `ARCHITECTURE.md`: the structure of the code.
//!
//! # Features
//!
//! The node, the client, caches, actors, the provider trait and the in-memory provider need no feature.
//!
//! | feature | default | enables |
//! | --- | --- | --- |
//! | `gateway` | yes | the HTTP server |
//! | `metrics` | yes | Prometheus metrics, at `/-/metrics` and from `Client::metrics` |
//! | `git` | yes | the provider for git repositories |
//! | `files` | yes | the providers for directories, web servers, object stores and package mirrors |
//! | `exec` | yes | the provider that runs an external program |
//! | `cli` | yes | the `datad-gossip` program, which also needs `exec`, `files`, `gateway` and `git` |
//! | `traces` | no | traces that continue across nodes, with your own `tracing-opentelemetry` layer |
//! | `otlp` | no | export of OpenTelemetry traces by the program |
//! | `postgres` | no | the store of [durable actors](durable_actors) in PostgreSQL |
//! | `sqlite` | no | their store in a SQLite file, for one machine |
//! | `etcd` | no | coordination through etcd instead of gossip; building it needs `protoc` |
//! | `etcd-coordination` | no | the same without a real etcd client, for the simulator |

#![warn(missing_debug_implementations)]
#![cfg_attr(docsrs, feature(doc_cfg))]
// Some shared code is used only by optional features.
#![cfg_attr(
    not(all(feature = "files", feature = "gateway", feature = "git", feature = "metrics")),
    allow(dead_code, unreachable_pub, unused_imports)
)]

// This is first, because rustdoc lists the methods of `Client` in the order of the modules.
mod app;

mod actors;
pub mod admin;
pub mod api;
mod client;
pub mod config;
mod core;
mod encoding;
#[cfg(feature = "etcd-coordination")]
pub mod etcd;
mod fs;
#[cfg(feature = "gateway")]
pub mod gateway;
// The pages link to each other by labels, which they define as file names. In Markdown the first definition of a label
// wins, so those below make the same links work in rustdoc.
#[cfg(any(not(doctest), all(feature = "files", feature = "gateway", feature = "sqlite")))]
/// [caches]: crate::guide::caches
/// [actors]: crate::guide::actors
/// [durable actors]: crate::guide::durable_actors
/// [providers]: crate::guide::providers
/// [deployment]: crate::guide::deployment
///
#[cfg_attr(any(doc, doctest), doc = include_str!("../docs/embedding.md"))]
// Only rustdoc reads the pages, so that an edit of one does not rebuild the library.
#[cfg_attr(not(doc), allow(missing_docs))]
pub mod guide {
    /// [embedding]: crate::guide#dependencies
    ///
    #[cfg_attr(any(doc, doctest), doc = include_str!("../docs/caches.md"))]
    pub mod caches {}

    /// [embedding]: crate::guide#dependencies
    /// [durable actor]: crate::guide::durable_actors
    ///
    #[cfg_attr(any(doc, doctest), doc = include_str!("../docs/actors.md"))]
    pub mod actors {}

    /// [embedding]: crate::guide#dependencies
    /// [survive their encoding]: crate::guide::actors#values
    /// [actor in memory]: crate::guide::actors
    /// [methods]: crate::guide::actors#methods
    /// [escaped]: crate::guide::actors#rules-and-limits
    ///
    #[cfg_attr(any(doc, doctest), doc = include_str!("../docs/durable-actors.md"))]
    pub mod durable_actors {}

    #[cfg_attr(any(doc, doctest), doc = include_str!("../docs/watching.md"))]
    pub mod watching {}

    /// [embedding]: crate::guide#dependencies
    ///
    #[cfg_attr(any(doc, doctest), doc = include_str!("../docs/providers.md"))]
    pub mod providers {}

    #[cfg_attr(any(doc, doctest), doc = include_str!("../docs/deployment.md"))]
    pub mod deployment {}
}
#[cfg(any(feature = "exec", feature = "gateway", feature = "git"))]
mod hop;
#[doc(hidden)]
pub mod internal;
pub mod key;
mod limits;
/// Fuzz targets; see `tests/fuzz`.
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
mod syntax;
pub mod testing;
mod util;
mod wiring;
mod world;

pub use self::core::{
    events::{Cause, Event},
    membership::{Member, MemberState, View},
};
pub use app::cache::{Cache, CacheBuilder, CacheError, CacheKey, CacheUsage, Cacheable, LoadContext, Written};
pub use app::durable_actors::{self, Durable, DurableError};
pub use app::key_actors::{Activation, ActorContext, IdType, KeyActor, KeyActorHandle};
pub use app::methods::{self, CallError};
pub use client::transport::{KeyTransport, PathError, PathTransport};
pub use client::{Client, MessageError, Nodes, Replied, WatchEvent};
pub use datad_gossip_macros::{actor, durable};
pub use net::identity::{ClusterKey, Credentials, IdentityError};
pub use node::{EnvError, LazyClient, Node, NodeBuilder};
pub use operations::events::EventItem;
#[cfg(feature = "metrics")]
#[doc(no_inline)]
pub use prometheus_client;
#[doc(no_inline)]
pub use ractor;
pub use route_error::{Attempt, AttemptError, RouteError};
pub use util::trace::TRACES;
pub use wiring::{AdvertiseError, StartError, StopReason};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

#[cfg(all(doctest, feature = "sqlite"))]
#[doc = include_str!("../docs/messages.md")]
struct MessagesGuide;

#[cfg(all(doctest, feature = "postgres"))]
#[doc = include_str!("../docs/your-tables.md")]
struct TablesGuide;

#[cfg(all(doctest, feature = "metrics"))]
#[doc = include_str!("../docs/observing.md")]
struct ObservingGuide;
