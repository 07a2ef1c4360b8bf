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

/// Longer than an election in etcd, and well within the 30 s that Kubernetes gives a pod to stop.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(10);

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
    /// The application's own values, each in an `Arc`.
    pub(crate) resources: Arc<http::Extensions>,
}

impl Home {
    /// Waits until the others can know that this node stops. Returns false if they cannot, because etcd is unreachable.
    pub(crate) async fn is_departure_announced(&self) -> bool {
        let announced = self.shared.lookup.view.wait_for(|view| !view.is_staying(view.me()));
        let is_announced = tokio::time::timeout(ANNOUNCE_TIMEOUT, announced).await.is_ok();
        // Gossip needs nobody for that, so only a pause of this process has delayed it.
        is_announced || self.shared.lifecycle.registered_until.load().is_none()
    }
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
