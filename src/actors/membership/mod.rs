//! The membership of a node that gossips (`actor`), and of one that follows gossiping members
//! (`observer`).
//!
//! ```text
//!   chitchat (scuttlebutt + phi accrual) --observations--> roster (pure) --View--> all actors, lock-free
//!        ^                                                    ^
//!    gossip.rs: its messages on our QUIC streams          outlook.rs: what both make of their observations
//!                                                             |
//!                              watch.rs: what it sees, as a stream --> observer.rs: the roster of a node that only consumes
//! ```
//!
//! Observers do not gossip, so the size of gossip follows the number of members, not the number of
//! observers. Each observer follows two members over a stream, and only these two know it.
//!
//! Gossip carries members and the marks of their ledgers, never the registry itself: chitchat
//! copies a node's whole state at every change, which is cheap for ten short values and would not
//! be for a million claims.

pub(crate) mod actor;
mod departed;
mod gossip;
#[cfg(test)]
mod harness;
mod identities;
mod local_view;
mod message;
pub(crate) mod observer;
mod reaper;
mod seed_discovery;

pub(crate) use self::gossip::gossip_channel;
#[cfg(any(test, fuzzing))]
pub(crate) use self::gossip::read_gossip;
use crate::runtime::shared::parts;

parts! {
    /// The parts of the node that both actors use.
    pub(crate) struct Parts {
        takes: context, lookup, peers, gossip, disk, traffic, lifecycle, events;
        asks: membership, registry, ledgers, catalog, balancer;
    }
}
