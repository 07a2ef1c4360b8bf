//! The balancer. `actor` plans and acts on each key, based on an `observation`; `vouching` consults the owners before a
//! copy is dropped. `disk_pressure` monitors free space, `candidates` finds keys to evict, and the `evictor` removes
//! them. `zones` decides about extra copies for this zone, and `batches` copies many small keys at once.

mod actor;
mod batches;
mod candidates;
mod disk_pressure;
mod evictor;
mod message;
mod observation;
mod vouching;
mod zones;

pub(crate) use self::actor::Balancer;
use crate::runtime::shared::parts;

parts! {
    /// The parts of the node used by the balancer.
    pub(crate) struct Parts {
        takes: context, lookup, peers, gossip, disk, traffic, routing, lifecycle;
        asks: membership, registry, updater;
    }
}
