//! Clusters of real nodes in one process, on real sockets, with data in memory.
//!
//! | file | what it shows |
//! | --- | --- |
//! | `ancestor` | the tests of the ancestor, for this system |
//! | `healing` | cold keys, failover, repairs, recovery of actors, observers |
//! | `startup` | nodes that start with many keys on their disks |
//! | `partition`, `silence` | links that are cut, also within a response |
//! | `drain`, `removal` | members that leave, for a while or for good |
//! | `full`, `hot`, `fairness` | disks that fill up, keys that all want, origins that hang |
//! | `freshness` | keys follow their origin |
//! | `catalog`, `overtaken`, `explain` | pins and forgets, also during a refresh, and why a key is where it is |
//! | `containment` | providers and peers that misbehave |
//! | `etcd` | what only clusters with etcd do |

#![allow(clippy::disallowed_methods, reason = "tests run on the real machine")]

#[path = "../common/mod.rs"]
mod common;

mod ancestor;
#[path = "../common/authority.rs"]
mod authority;
mod catalog;
mod containment;
mod drain;
#[cfg(feature = "etcd")]
mod etcd;
mod explain;
mod fairness;
mod freshness;
mod full;
mod healing;
mod hot;
mod identity;
mod overtaken;
mod partition;
mod relay;
mod removal;
mod settings;
mod silence;
mod startup;
mod validation;
