//! What the actors of one node share, in parts. An actor takes the parts that it needs.
//!
//! | part | what it is |
//! | --- | --- |
//! | `context` | name, settings, provider and surroundings of the node; its tasks |
//! | `lookup` | the members and the holders of keys: snapshots, read without locks |
//! | `watches` | who is told of changed keys; a part of `lookup` |
//! | `peers` | the other nodes, by name |
//! | `gossip` | what gossip reads from this node and shows of the others |
//! | `load_shedder` | delays requests while gossip runs late; a part of `gossip` |
//! | `disk` | the free disk space, and the progress of the scan of the local data |
//! | `events` | what happened, and who reads it |
//! | `integrity` | damage to the local data; a part of `disk` |
//! | `traffic` | the use of keys by clients |
//! | `usage` | requests and bytes by source; a part of `traffic` |
//! | `routing` | what all requests share: `counts`, `origins`, `coalescer`, `running_updates`, `blocks`, `batched_exports` |
//! | `removals` | what origins have said about removed keys; a part of `origins` |
//! | `admission` | how much the node does for its peers at once |
//! | `lifecycle` | joined, ready, degraded, leaving; `saved_roster`, `certificates` and `access_files` |
//! | `ports`, `mailbox` | the requests to each actor, and where they go |
//!
//! `shared` holds all parts, for clients and for the operations that need most of them.

pub(crate) mod access_files;
pub(crate) mod admission;
pub(crate) mod batched_exports;
pub(crate) mod blocks;
mod cache_key;
mod certificates;
mod coalescer;
pub(crate) mod context;
pub(crate) mod counts;
pub(crate) mod denials;
pub(crate) mod disk;
pub(crate) mod events;
mod fallbacks;
pub(crate) mod free_space;
pub(crate) mod gossip;
pub(crate) mod integrity;
pub(crate) mod lifecycle;
mod load_shedder;
pub(crate) mod lookup;
pub(crate) mod mailbox;
pub(crate) mod missed_updates;
pub(crate) mod nested;
pub(crate) mod origin_watch;
pub(crate) mod origins;
pub(crate) mod peers;
pub(crate) mod pending_fetches;
pub(crate) mod ports;
pub(crate) mod removals;
pub(crate) mod routing;
pub(crate) mod running_checks;
pub(crate) mod running_updates;
pub(crate) mod saved_roster;
pub(crate) mod shared;
mod spare_space;
pub(crate) mod stored_version;
pub(crate) mod suspicions;
pub(crate) mod traffic;
pub(crate) mod usage;
pub(crate) mod validations;
mod wanted_parts;
pub(crate) mod watches;
pub(crate) mod zone_bytes;

pub(crate) use self::{
    cache_key::CacheKey,
    coalescer::{CacheValidator, uses_of},
    context::Context,
    lifecycle::Handover,
    lookup::Names,
    running_updates::Received,
    shared::Shared,
};
