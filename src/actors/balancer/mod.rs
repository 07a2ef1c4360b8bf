//! The balancer: `actor` decides which keys to check, and what to do about each; `observation` is the state of a key as it sees
//! it; `vouching` asks the owners before a copy is dropped. `relief` watches the free space; when the disk is full,
//! `candidates` finds keys to give up, and `eviction` asks the origin about only copies.

mod actor;
mod candidates;
mod eviction;
mod message;
mod observation;
mod relief;
mod vouching;

pub(crate) use self::actor::Balancer;
use crate::runtime::shared::parts;

parts! {
    /// What the balancer uses of the node.
    pub(crate) struct Parts {
        takes: context, lookup, peers, gossip, disk, traffic, routing, lifecycle;
        asks: membership, registry, updater;
    }
}
