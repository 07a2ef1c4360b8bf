//! The embeddable node: supervised actors, one QUIC endpoint and one provider.
//!
//! Lifecycle: `builder` -> `start` (bind, take an incarnation, join, catch up) -> serve -> `shutdown` (announce the
//! departure, finish running requests, stop). A dropped node stops immediately, and peers consider it dead. No task
//! survives in either case.

mod builder;
mod env;
#[cfg(test)]
pub(crate) mod fixtures;
mod lazy_client;
mod mounts;
mod no_data;
mod waiting;

use std::{net::SocketAddr, time::Duration};

use async_trait::async_trait;
use futures::{
    future::BoxFuture,
    stream::{self, StreamExt},
};
use tracing::debug;

pub use self::{builder::NodeBuilder, env::EnvError, lazy_client::LazyClient};
use crate::{
    client::{Client, Observer},
    core::events::What,
    key::NodeName,
    operations::{drain, inherit_rules, recency, retire::retire, storage_upgrade::upgrade_storage, usage},
    runtime::lifecycle::ActorKind,
    wiring::{Running, StopReason},
};

/// How often a stopping node checks for running requests.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(20);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// A running member of the cluster.
pub struct Node {
    running: Running,
}

impl Node {
    /// How long [`Node::shutdown`] waits for running requests.
    pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

    /// The default of [`NodeBuilder::handoff_timeout`].
    pub const HANDOFF_TIMEOUT: Duration = Duration::from_secs(30);
    /// The default of [`NodeBuilder::grace_period`].
    pub const GRACE_PERIOD: Duration = Duration::from_secs(15);

    fn new(running: Running) -> Self {
        mounts::attach(&running.shared);
        let node = Self { running };
        if let Some(provider) = &node.running.shared.context.provider {
            let client = node.client();
            provider.follow_ownership(&|prefix| client.ownership(prefix).unwrap_or_else(|| stream::empty().boxed()));
            node.running.shared.context.spawn(upgrade_storage(node.running.shared.clone()));
            inherit_rules::start(&node.running.shared);
        }
        node
    }

    /// Returns the node's name.
    #[must_use]
    pub fn name(&self) -> &NodeName {
        &self.running.shared.context.name
    }

    /// Returns the advertised address, which other nodes can use as a seed. It may change if the node derives it from its routes.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.running.shared.peers.net.advertise()
    }

    /// Returns a cheap handle to the cluster. It does not keep the node running.
    #[must_use]
    pub fn client(&self) -> Client {
        Client::new(self.running.shared.clone())
    }

    /// Converts the node to a client that owns it.
    fn into_client(self) -> Client {
        Client::of_observer(self.running.shared.clone(), Box::new(self))
    }

    #[cfg(test)]
    pub(crate) fn shared(&self) -> &std::sync::Arc<crate::runtime::Shared> {
        &self.running.shared
    }

    /// Waits until the node fails, and returns the reason. Never completes for a healthy node. Cancel safe.
    pub async fn failed(&self) -> StopReason {
        let mut ended = self.running.ended.clone();
        let reason = ended.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
        match reason {
            Some(reason) => reason,
            None => std::future::pending().await,
        }
    }

    /// Announces a restart, and spends up to `timeout` handing off keys that no remaining node holds (zero skips the
    /// handoff). The node keeps serving until [`Node::shutdown`], and stays on the ring for `repair_delay`, so a quick
    /// restart moves no other data. To remove a node permanently, use [`Client::drain`].
    ///
    /// Cancelling leaves the node announced as leaving.
    pub async fn retire(&self, timeout: Duration) {
        retire(&self.running.shared, timeout).await;
    }

    /// Announces the departure, waits up to [`Node::SHUTDOWN_TIMEOUT`] for running requests, and stops. The departure
    /// is temporary unless the node was drained or is [disposable](crate::Member::is_disposable).
    /// Local data is kept. Key actors move to other nodes first; see
    /// [`NodeBuilder::handoff_timeout`].
    /// Caches hand off their values for up to [`drain_timeout`](crate::config::NodeConfig::drain_timeout).
    pub async fn shutdown(self) {
        self.shutdown_within(Self::SHUTDOWN_TIMEOUT).await;
    }

    /// Like [`Node::shutdown`], but waits up to `timeout` for running requests.
    pub async fn shutdown_within(self, timeout: Duration) {
        self.stop(timeout).await;
    }

    fn stop(mut self, timeout: Duration) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.running.shared.events.note(&What::Stopping);
            if !self.running.shared.context.services.announced.ids.is_empty() {
                // Other nodes take over the actors once they see this one leaving.
                retire(&self.running.shared, Duration::ZERO).await;
            }
            self.running.shared.context.services.hand_off().await;
            drain::say_goodbye(&self.running.shared).await;
            self.finish_requests(timeout).await;
            let _ = tokio::time::timeout(timeout, recency::save(&self.running.shared)).await;
            self.running.shared.context.end();
            self.running.supervisor.stop(None);
            if let Some(supervising) = self.running.supervising.take() {
                let _ = tokio::time::timeout(CLOSE_TIMEOUT, supervising).await;
            }
            self.running.shared.context.tasks.close();
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.running.shared.context.tasks.wait()).await;
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.running.shared.events.flush()).await;
            let _ = tokio::time::timeout(CLOSE_TIMEOUT, usage::save(&self.running.shared)).await;
            self.running.shared.peers.net.close(CLOSE_TIMEOUT).await;
            debug!(node = %self.running.shared.context.name, "stopped");
        })
    }

    async fn finish_requests(&self, timeout: Duration) {
        let busy = || self.running.shared.admission.taken();
        if busy() > 0 {
            debug!(busy = busy(), "waiting for requests from peers to finish");
        }
        let idle = async {
            while busy() > 0 {
                tokio::time::sleep(IDLE_POLL_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(timeout, idle).await;
    }

    /// Makes an actor panic, for recovery tests: immediately, or on its next request within the given time.
    #[doc(hidden)]
    pub fn inject_panic(&self, kind: ActorKind, at_request_within: Option<Duration>) {
        let ports = &self.running.shared.ports;
        let _ = match kind {
            ActorKind::Membership => ports.membership.panic(at_request_within),
            ActorKind::Registry => ports.registry.panic(at_request_within),
            ActorKind::Balancer => ports.balancer.panic(at_request_within),
            ActorKind::Updater => ports.updater.panic(at_request_within),
            ActorKind::Router => ports.router.panic(at_request_within),
            ActorKind::Refresher => ports.refresher.panic(at_request_within),
            ActorKind::Catalog => ports.catalog.panic(at_request_within),
        };
    }
}

#[async_trait]
impl Observer for Node {
    async fn leave(self: Box<Self>) {
        self.shutdown().await;
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.running.supervisor.kill();
        self.running.shared.context.end();
        self.running.shared.peers.net.abort();
    }
}

impl std::fmt::Debug for Node {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Node")
            .field("name", &self.running.shared.context.name)
            .field("address", &self.address())
            .finish_non_exhaustive()
    }
}
