//! The parts of one node together, and how an actor takes those that it uses.

use std::sync::Arc;

use super::{
    admission::Admission, context::Context, disk::DiskState, events::Events, gossip::GossipState, lifecycle::Lifecycle,
    lookup::Lookup, peers::Peers, ports::Ports, routing::Routing, traffic::Traffic,
};
use crate::{core::membership::SeedStatus, net::Net};

/// All parts of one node. An actor takes those that it needs; operations and clients take all of
/// them.
pub(crate) struct Shared {
    pub(crate) context: Arc<Context>,
    pub(crate) lookup: Arc<Lookup>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) gossip: Arc<GossipState>,
    pub(crate) events: Arc<Events>,
    pub(crate) disk: Arc<DiskState>,
    pub(crate) traffic: Arc<Traffic>,
    pub(crate) routing: Arc<Routing>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) ports: Arc<Ports>,
}

impl Shared {
    /// The parts of a node that has not started. `seeds` are those that it has to meet before it
    /// counts as joined.
    pub(crate) fn new(context: Context, net: Arc<Net>, seeds: Vec<SeedStatus>) -> Arc<Self> {
        let context = Arc::new(context);
        let lookup = Arc::new(Lookup::new(context.clone()));
        let peers = Arc::new(Peers::new(context.clone(), net, lookup.clone()));
        let events = Arc::new(Events::new(context.clone(), lookup.clone()));
        Arc::new(Self {
            gossip: Arc::default(),
            disk: Arc::new(DiskState::new(context.clone(), events.clone())),
            events,
            traffic: Arc::new(Traffic::new(context.clone())),
            routing: Arc::new(Routing::new(&context)),
            admission: Arc::default(),
            lifecycle: Arc::new(Lifecycle::new(context.clone(), peers.clone(), seeds)),
            ports: Arc::default(),
            context,
            lookup,
            peers,
        })
    }
}

/// Declares the parts of a node that an actor or an operation takes, and the actors that it asks. The compiler warns
/// of those that it does not use.
macro_rules! parts {
    (
        $(#[$about:meta])*
        $visible:vis struct $name:ident {
            takes: $($part:ident),+;
            $(asks: $($port:ident),+;)?
        }
    ) => {
        $(#[$about])*
        #[derive(Clone)]
        $visible struct $name {
            $(pub(crate) $part: std::sync::Arc<$crate::runtime::shared::part::$part>,)+
            $($(pub(crate) $port: $crate::runtime::mailbox::Mailbox<$crate::runtime::ports::$port::Request>,)+)?
        }

        impl From<&$crate::runtime::Shared> for $name {
            fn from(shared: &$crate::runtime::Shared) -> Self {
                Self { $($part: shared.$part.clone(),)+ $($($port: shared.ports.$port.clone(),)+)? }
            }
        }
    };
}

/// The type of each part, under the name of the part.
pub(crate) mod part {
    pub(crate) use crate::runtime::{
        context::Context as context, disk::DiskState as disk, events::Events as events, gossip::GossipState as gossip,
        lifecycle::Lifecycle as lifecycle, lookup::Lookup as lookup, peers::Peers as peers,
        routing::Routing as routing, traffic::Traffic as traffic,
    };
}

pub(crate) use parts;
