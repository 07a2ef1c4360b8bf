//! The registry: which nodes hold which key, replicated into every process.
//!
//! ```text
//!  own provider --set/remove--> LedgerWriter ==feeds of Delta==> Ledger (in Replica) --IndexChange--> IndexWriter
//!                                    ^                               |  ^                                  |
//!                                    |                               v  | relays pull by Position          v
//!                              only this node                    other nodes                    Index: lock-free reads
//! ```
//!
//! One file per concept, all pure: `claim` is a node's statement about one key, `ledger` is all claims of one node and
//! how they travel, `writer` is the only way to change it, `replica` is a copy on another node across restarts,
//! `replicas` are all copies here, `index` is the sum over all nodes, inverted to key -> holders, `follow` decides
//! whose ledgers to follow or pull, `feed_delay` when changes are sent, and `freshness` which copies are old. `log` and `hash`
//! are their building blocks.
//!
//! - **Followers open the feeds**, and send their position. A delta from version 0 is a snapshot, so one message covers
//!   all cases.
//! - **Ledger tombstones are bounded by count**, which needs no acknowledgements. A follower that is too far behind
//!   starts over, and keeps its old claims as *presumed* meanwhile.
//! - **The ledgers of dead nodes are relayed**, presumed claims included, or a new owner would not know what to fetch.
//!   Feeds repeat claims whose data version an older relay dropped, which is cheaper than a snapshot.
//! - **Tables are sharded and grow incrementally**, so a join with millions of claims never blocks a thread for long.
//!   Claims omit sizes to save memory; `plan` samples 64 keys instead.

mod claim;
#[cfg(test)]
mod convergence;
mod feed_delay;
pub(crate) mod follow;
mod freshness;
mod hash;
mod index;
mod ledger;
mod links;
mod log;
mod replica;
mod replicas;
mod writer;

pub use self::{
    claim::{ClaimState, Failure, FailureTooLong, HolderState, HoldingState, Incarnation, REASON_BYTES_MAX, Version},
    hash::KeyHasher,
    index::{Changes, Holders, Index, IndexWriter},
    ledger::{Applied, ApplyError, Change, Changed, Delta, Ledger, LedgerOptions, Outcome, Position},
    replica::{IndexChange, Replica},
    writer::LedgerWriter,
};
pub(crate) use self::{
    feed_delay::{FEED_DELAY_MIN, feed_delay},
    freshness::{Copied, Freshness, Versions},
    replica::{Presumed, Presumption},
    replicas::Replicas,
};
