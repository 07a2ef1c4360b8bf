//! Support for providers that run external programs.
//!
//! | file | concern |
//! | --- | --- |
//! | `group` | process groups and their supervisor |
//! | `limits` | resource limits |
//! | `priority` | nice values |
//! | `bridge` | a loopback HTTP proxy to a peer |
//! | `fair_queue` | a concurrency limit that is fair among clients |
//!
//! **git runs under a wrapper that watches a pipe**, because the parent-death signal is tied to one thread and misses
//! grandchildren. Limits use `prlimit`, which avoids unsafe code. Fetch sizes are monitored, since git does not
//! announce them.

mod bridge;
mod fair_queue;
mod group;
mod limits;
mod priority;

pub(crate) use self::{
    bridge::{Bridge, listen},
    fair_queue::{FairQueue, Requester},
    group::{Group, Supervisor},
};
pub use self::{
    bridge::{Port, Stream},
    limits::limit_supervisor,
};
#[cfg(feature = "git")]
pub(crate) use self::{
    fair_queue::Permit,
    limits::{child_memory_limit, default_concurrency},
    priority::Priority,
};
