//! The updater pool: runs the provider's updates, few at once, urgent ones first, each key once.
//!
//! ```text
//!   Ensure / Refresh / Remove --> actor --> flights (pure: waiting callers, running jobs, remembered failures)
//!                                   |  jobs, by priority
//!   upstreams (pure: which job may use its origin now?) --+
//!   shares (pure: which key does a free updater take?)
//!                                   v
//!                           at most `updaters` tasks --> job.rs: provider.update in a task of its own,
//!                                   |                    with the steps of fetch_plan (pure)
//!                                   |
//!                                   v
//!                        Finished --> claims in the ledger, callers answered
//! ```

mod actor;
mod failures;
mod forgets;
mod job;
mod others;
mod room;

pub(crate) use self::actor::Updater;
use crate::runtime::shared::parts;

parts! {
    /// What the updater and its jobs use of the node.
    pub(crate) struct Parts {
        takes: context, lookup, peers, gossip, disk, traffic, routing, events;
        asks: membership, registry, ledgers, catalog, balancer, refresher;
    }
}
