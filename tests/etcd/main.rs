//! Clusters that are coordinated by a real etcd: the same promises as for the others, and their
//! own.
//!
//! | file | what it shows |
//! | --- | --- |
//! | `../cluster/ancestor.rs`, `../cluster/healing.rs`, `../process/` | the ancestor's demands, the promises of a cluster, and the program with real processes, again in this mode |
//! | `doctor` | what is wrong before a node joins such a cluster |
//! | `layout` | what other programs read in etcd, and the effects of what they write |
//! | `trouble` | etcd that is down, forgets, compacts, is full, loses its leader, or refuses access |
//! | `moving` | a cluster that leaves etcd, node by node |
//! | `scale` | tens of thousands of registrations |

#![allow(clippy::disallowed_methods, reason = "tests run on the real machine")]
#![allow(clippy::duplicate_mod, reason = "processes and nodes in this process start etcd alike")]

#[path = "../cluster/ancestor.rs"]
mod ancestor;
#[path = "../common/mod.rs"]
mod common;
mod doctor;
#[path = "../cluster/healing.rs"]
mod healing;
mod layout;
mod moving;
#[path = "../process/main.rs"]
mod process;
mod proxy;
mod scale;
mod trouble;

// The process tests import it from the root of their crate.
use process::harness;
