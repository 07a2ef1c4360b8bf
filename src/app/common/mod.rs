//! What key actors and caches have in common. Both are *services*: a member announces them, and the members with the
//! same service form a [group](crate::core::app::Group).
//!
//! | file | concern |
//! | --- | --- |
//! | `interface` | how a node starts one |
//! | `isolated` | errors and panics of application code |
//! | `calls` | typed calls between the participants, on the request path |
//! | `deadlock` | finds actors and loaders that wait for each other |
//! | `turns` | an async mutex, at which calls wait for their durable actor, and a cache's loads wait for a slot |
//! | `retry` | the pause between two attempts |
//! | `meter`, `spans` | the counters of an actor type; traces and log lines |
//!
//! **Deadlocks are found by following waits between nodes.** A call chain in each request would miss two independent
//! calls that block each other.

pub(crate) mod calls;
pub(crate) mod deadlock;
mod interface;
mod isolated;
pub(crate) mod meter;
mod retry;
pub(crate) mod spans;
pub(crate) mod turns;

#[cfg(feature = "postgres")]
pub(crate) use self::isolated::describe;
pub(crate) use self::{
    interface::{CurrentGroup, Home, Service, StoreSettings},
    isolated::{is_panic, isolated},
    retry::Retry,
};
