//! The protocols of an application's services: its key actors and caches.
//!
//! | file | what it decides |
//! | --- | --- |
//! | `group` | which members run a service, and which of them is responsible for a key |
//! | `handoff` | when an actor may start, and with which state |
//! | `silence` | how long it waits for a host that may only be paused |
//! | `turns`, `call_budget` | which of the waiting calls runs next, and how many may wait |
//! | `commits` | when a durable actor saves and replies |
//! | `change`, `summary`, `message_tables` | what a save writes, and what a store makes of it |
//! | `poll`, `deliveries` | which of their messages are looked for, and delivered next |
//! | `attempts` | which attempts are recorded, so that a crash counts as their failure |
//! | `watches` | when the watchers of a durable actor are answered, and when its store is read for them |
//! | `reach` | whether a message can be delivered at all |
//! | `seniority` | which of several clusters on one store hosts |
//! | `stores` | which nodes have a store that may be used |
//! | `neighbours` | whether a second cluster or an old snapshot uses that store too |
//! | `rivalry` | what the hosts of durable actors do while some of them seem dead |
//! | `idle` | which durable actors stay in memory |
//! | `coherence`, `key_log` | which invalidations of a cache a member has missed |
//! | `lease` | whether a member may serve its values |
//! | `copy_role` | which of its values a member evicts first |
//! | `peeks`, `push` | when a leader asks its neighbours for a value, and when a replica may store one that it is sent |
//! | `reload` | when a stale value is served |
//! | `statistics`, `backlog`, `report` | what a node counts, which messages are late, and what operators are told |

pub(crate) mod attempts;
pub(crate) mod backlog;
pub(crate) mod call_budget;
pub(crate) mod change;
mod coherence;
pub(crate) mod commits;
mod copy_role;
pub(crate) mod deliveries;
mod group;
pub(crate) mod handoff;
mod idle;
mod key_log;
mod lease;
pub(crate) mod message_tables;
pub(crate) mod neighbours;
mod peeks;
pub(crate) mod poll;
mod push;
pub(crate) mod reach;
mod reload;
pub(crate) mod report;
mod rivalry;
pub(crate) mod seniority;
mod silence;
#[cfg(test)]
mod stall_model;
pub(crate) mod statistics;
mod stores;
pub(crate) mod summary;
pub(crate) mod turns;
mod usage;
pub(crate) mod watches;

pub use self::usage::CacheUsage;
pub(crate) use self::{
    coherence::{Invalidated, Replay},
    copy_role::{CopyRole, RoleBudget, RoleBytes},
    group::{Group, Participant},
    idle::IdleTable,
    lease::{Access, Renewal, Standing},
    peeks::Peeks,
    push::{Stamp, Stamps},
    reload::{Reload, ReloadStep},
    rivalry::Rivalry,
    silence::{Silences, Testimony},
    stores::{StoreHealth, Stores},
};
