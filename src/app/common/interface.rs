//! The interface between a node and its services.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use arc_swap::ArcSwap;
use ractor::ActorCell;

use super::deadlock;
use crate::{
    config::ConfigError,
    core::{app::Group, membership::ServiceId},
    provider::Handlers,
    runtime::Shared,
};

/// Longer than an election in etcd, and well within the 30 s that Kubernetes gives a pod to stop.
const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(10);

/// An actor type or a cache that was given to a node's builder.
pub(crate) trait Service: Send + Sync {
    fn id(&self) -> ServiceId;
    /// Fails if its definition is incomplete.
    fn check(&self) -> Result<(), ConfigError> {
        Ok(())
    }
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
    pub(crate) stores: StoreSettings,
    pub(crate) grace_period: Duration,
    /// Whether the node belongs to a [test cluster](crate::testing::Cluster) or to a simulation.
    pub(crate) is_under_test: bool,
    /// The application's own values, each in an `Arc`.
    pub(crate) resources: Arc<http::Extensions>,
}

/// What decides whether a node may use the stores of its durable types.
#[derive(Clone, Default)]
pub(crate) struct StoreSettings {
    /// See [`NodeBuilder::shared_stores`](crate::NodeBuilder::shared_stores).
    pub(crate) are_shared: bool,
    /// See [`NodeBuilder::replaces_store`](crate::NodeBuilder::replaces_store).
    pub(crate) replaced: BTreeSet<u64>,
    /// False if the node has generated its own credentials, because it runs alone.
    pub(crate) has_key: bool,
}

impl Home {
    /// Begins or ends this node's absence from the group of `service`.
    pub(crate) fn announce_absence(&self, service: &ServiceId, is_absent: bool) {
        if self.shared.context.services.absences().set_absent(service, is_absent) {
            self.shared.ports.membership.load_changed();
        }
    }

    /// Calls `review` in each gossip round while this node has [stepped aside](crate::core::membership::Stalls). It never returns.
    pub(crate) async fn while_aside(&self, review: impl Fn()) {
        let views = &self.shared.lookup.view;
        let interval = self.shared.context.config.profile.gossip_interval;
        loop {
            views.wait_for(|view| view.is_aside()).await;
            let mut changes = views.subscribe();
            while views.load().is_aside() {
                review();
                let _ = tokio::time::timeout(interval, changes.changed()).await;
            }
        }
    }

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
