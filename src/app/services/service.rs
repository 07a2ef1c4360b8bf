//! The interface between a node and its services.

use std::{sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use ractor::ActorCell;

use super::deadlock;
use crate::{
    core::{membership::ServiceId, services::Group},
    provider::Handlers,
    runtime::Shared,
};

/// An actor type or a cache that was given to a node's builder.
pub(crate) trait Service: Send + Sync {
    fn id(&self) -> ServiceId;
    /// Adds the handlers for the calls of other nodes.
    fn register(&self, handlers: Handlers) -> Handlers;
    /// Starts the service. It ends with the node.
    fn start(self: Box<Self>, home: Home);
}

/// The node on which a service runs.
#[derive(Clone)]
pub(crate) struct Home {
    pub(crate) shared: Arc<Shared>,
    /// Key actors stop with this supervisor.
    pub(crate) supervisor: ActorCell,
    pub(crate) waits: Arc<deadlock::Waits>,
    pub(crate) handoff_timeout: Duration,
    pub(crate) grace_period: Duration,
}

/// Computes the group of a service once for each view.
pub(crate) struct CurrentGroup {
    id: ServiceId,
    last: ArcSwap<Group>,
}

impl CurrentGroup {
    pub(crate) fn new(shared: &Shared, id: ServiceId) -> Self {
        Self { last: ArcSwap::from_pointee(Group::new(shared.lookup.view.snapshot(), &id)), id }
    }

    pub(crate) fn load(&self, shared: &Shared) -> Arc<Group> {
        let view = shared.lookup.view.load();
        let last = self.last.load_full();
        if Arc::ptr_eq(&view, &last.view) {
            return last;
        }
        let group = Arc::new(Group::new(view.clone(), &self.id));
        self.last.store(group.clone());
        group
    }
}
