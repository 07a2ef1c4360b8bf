//! Every decision, as plain functions: no runtime, no network, no files; time and randomness come
//! in as arguments.
//!
//! | folder | what it decides |
//! | --- | --- |
//! | `placement` | which nodes a key belongs on |
//! | `membership` | which nodes are members |
//! | `registry` | which nodes have which key, as every node knows it |
//! | `catalog` | the intents of clients for keys |
//! | `events` | what is worth remembering of what happened, and what caused it |
//! | `balancer` | what a node should hold and drop |
//! | `updater` | which updates run |
//! | `refresh` | when a key is refreshed |
//! | `scrub` | which local data is checked for damage |
//! | `router` | which node a request goes to |
//! | `usage` | how the members' traffic of the last hour adds up |
//! | `served` | how their latencies and failures add up |
//! | `app` | where key actors run, and whether a cache has missed an invalidation |
//! | `health` | what is wrong with the cluster, and what to do about it |
//!
//! Each may import those above it.

pub(crate) mod app;
pub(crate) mod balancer;
pub(crate) mod catalog;
pub(crate) mod events;
pub(crate) mod health;
pub(crate) mod membership;
pub(crate) mod placement;
pub(crate) mod refresh;
pub(crate) mod registry;
pub(crate) mod router;
pub(crate) mod scrub;
pub(crate) mod served;
pub(crate) mod updater;
pub(crate) mod usage;
