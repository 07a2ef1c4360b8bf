//! The protocols of an application's services: its key actors and caches.
//!
//! | file | what it decides |
//! | --- | --- |
//! | `group` | which members run a service, and which of them is responsible for a key |
//! | `handoff` | when an actor may start, and with which state |
//! | `silence` | how long it waits for a host that may only be paused |
//! | `commits` | when a durable actor saves and replies |
//! | `coherence`, `key_log` | which invalidations of a cache a member has missed |
//! | `reload` | when a stale value is served |

mod coherence;
pub(crate) mod commits;
mod group;
pub(crate) mod handoff;
mod key_log;
mod reload;
mod silence;
mod usage;

pub use self::usage::CacheUsage;
pub(crate) use self::{
    coherence::{Coherence, Invalidated, Replay},
    group::{Group, Participant},
    reload::{Reload, ReloadStep},
    silence::{Silences, Testimony},
};
