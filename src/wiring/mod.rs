//! Putting a node together: the only place that names actors.
//!
//! | file | concern |
//! | --- | --- |
//! | `coordination` | which membership and which registry: by gossip or through etcd |
//! | `supervisor` | starts the actors, and brings them back when they fail |
//! | `peer_server`, `split_files` | the answers of a node to its peers |
//! | `advertise`, `incarnation` | the address and the number of this start of the node |
//! | `launch` | all of these in their order |
//!
//! **The router, balancer and updater restart alone.** Actors stop in a fixed order, because ractor's order depends on
//! process-wide ids and would make simulations unrepeatable.

mod advertise;
mod coordination;
mod incarnation;
mod launch;
mod peer_server;
mod split_files;
mod start_error;
mod supervisor;

pub use self::{advertise::AdvertiseError, start_error::StartError, supervisor::StopReason};
pub(crate) use self::{
    coordination::Coordination,
    launch::{Plan, Running},
};
