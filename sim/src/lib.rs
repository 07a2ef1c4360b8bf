//! Clusters of production nodes on a simulated network, disk and clock: one seed, one run,
//! repeatable. To test your own application, start with [`App`] and the [guide].
//!
//! # Features
//!
//! All are on by default. [`App`] needs none, and its seeds give the same runs with and without them.
//!
//! | feature | enables |
//! | --- | --- |
//! | `gateway` | the nodes' HTTP servers, for [`Simulation`] |
//! | `sources` | also scripts with `data.git` or `data.files` |
//! | `apps` | also scripts with a built-in `app` |
//! | `cli` | also the `datad-sim` program |

// The layout:
//
//   model/       the common types: events, observations, violations
//   invariants/  one property of the design a file, by its number: functions of observations
//   trace.rs     everything that happened, as a hash and as a list
//   script/      the events of a run, as data: drawn from a seed, read from a file, made smaller
//   machine/     below a node: process, disk, network; randomness of the operating system
//   data/        the data of the nodes
//   oracle/      the truth, independent of the nodes
//   env/         what surrounds an application: its database, randomness and records
//   apps/        built-in applications that check the guarantees of the library
//   cluster/     the machines and their power
//   run/         executes a script: faults, requests, healing, verdict
//   timeline/    a run as a web page
//   explain.rs   the message of a failed test
//   app.rs       runs with your own application
//   custom.rs    runs with your own provider, workload and properties
//
// Each line imports only from the lines above it.
//
// The nodes run unchanged; only `World` is replaced, and below it the C library's randomness and
// clocks.

// Some shared code is used only by optional features.
#![cfg_attr(not(feature = "apps"), allow(dead_code))]

#[cfg(not(any(tokio_unstable, doc)))]
compile_error!(
    "datad-sim needs tokio's seeded scheduler. Build with RUSTFLAGS=\"--cfg tokio_unstable\", or put this into the file \
     .cargo/config.toml of your workspace:\n\n    [build]\n    rustflags = [\"--cfg\", \"tokio_unstable\"]\n\n\
     An own [target] section or RUSTFLAGS variable replaces these flags: add it there, too."
);

mod app;
#[cfg(feature = "apps")]
mod apps;
#[doc(hidden)]
pub mod cluster;
#[doc(hidden)]
pub mod custom;
#[doc(hidden)]
pub mod data;
mod env;
mod explain;
#[cfg_attr(any(doc, doctest), doc = include_str!("../GUIDE.md"))]
#[cfg_attr(not(doc), allow(missing_docs))]
pub mod guide {}
#[doc(hidden)]
pub mod invariants;
#[doc(hidden)]
pub mod machine;
#[doc(hidden)]
pub mod model;
#[doc(hidden)]
pub mod oracle;
#[doc(hidden)]
pub mod run;
#[doc(hidden)]
pub mod script;
#[doc(hidden)]
pub mod timeline;
#[doc(hidden)]
pub mod trace;

pub use app::App;
#[doc(inline)]
pub use custom::{Place, Simulation, sweep};
pub use env::{Env, FaultClass, Row, Service, Store, StoreError, Transaction};
#[doc(inline)]
pub use machine::disk::Records;
#[doc(inline)]
pub use model::{Left, MachineSeen, NodeSeen, Snapshot, Violation};
#[doc(inline)]
pub use run::Outcome;
#[doc(hidden)]
pub use run::{Options, run, warm_up};
#[doc(inline)]
pub use script::{Script, ScriptError, draw::Faults};
