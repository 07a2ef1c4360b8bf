//! The updater pool: runs the provider's updates with bounded concurrency, by priority, one per key.
//!
//! ```text
//!   Ensure / Refresh / Remove --> actor --> flights (pure: waiting callers, running jobs)
//!                                   |  jobs, by priority
//!   origin_limits (pure: which job may use its origin now?)
//!   lanes (pure: which key gets a free slot?)
//!                                   v
//!                               a task for each slot --> job.rs: provider.update in a task of its own,
//!                                   |                    with the steps of fetch_plan (pure)
//!                                   |
//!                                   v
//!                        Finished --> claims in the ledger, replies to callers
//! ```

mod actor;
mod blocks;
mod capacity;
mod coordination;
mod failures;
mod forgets;
mod interrupted;
mod job;

pub(crate) use self::actor::Updater;
use crate::runtime::shared::parts;

parts! {
    /// The parts of the node used by the updater and its jobs.
    pub(crate) struct Parts {
        takes: context, lookup, peers, gossip, disk, traffic, routing, events;
        asks: membership, registry, ledgers, catalog, balancer, refresher, updater;
    }
}
