//! Configures and starts a node.

use std::{path::PathBuf, sync::Arc};

use super::Node;
use crate::{
    client::Client,
    config::NodeConfig,
    key::NodeName,
    key_actors::{Host, Hosting, KeyActor},
    net::identity::Credentials,
    provider::{Handlers, Provider},
    wiring::{Coordination, Plan, StartError},
    world::{Machine, World},
};

/// Configures a [`Node`].
pub struct NodeBuilder {
    name: NodeName,
    config: NodeConfig,
    coordination: Coordination,
    credentials: Option<Credentials>,
    provider: Option<Arc<dyn Provider>>,
    handlers: Handlers,
    hosts: Vec<Arc<dyn Hosting>>,
    world: Option<Arc<dyn World>>,
    folder: Option<PathBuf>,
    http: Option<String>,
}

impl NodeBuilder {
    fn new(name: NodeName) -> Self {
        Self {
            name,
            config: NodeConfig::default(),
            coordination: Coordination::default(),
            credentials: None,
            provider: None,
            handlers: Handlers::new(),
            hosts: Vec::new(),
            world: None,
            folder: None,
            http: None,
        }
    }

    /// Replaces the default settings.
    #[must_use]
    pub fn config(mut self, config: NodeConfig) -> Self {
        self.config = config;
        self
    }

    /// Coordinates through etcd instead of gossip. All nodes must use the same etcd, and need no seeds.
    #[cfg(feature = "etcd-coordination")]
    #[must_use]
    pub fn etcd(mut self, etcd: crate::etcd::EtcdConfig) -> Self {
        self.coordination = Coordination::Etcd(etcd);
        self
    }

    /// Sets the credentials that prove cluster membership.
    #[must_use]
    pub fn credentials(mut self, credentials: Credentials) -> Self {
        self.credentials = Some(credentials);
        self
    }

    /// Sets the provider. A node without one is an observer: it routes requests but stores no keys.
    #[must_use]
    pub fn provider(mut self, provider: Arc<dyn Provider>) -> Self {
        self.provider = Some(provider);
        self
    }

    /// Sets the handlers for [messages](crate::provider::Message) to the keys that this node holds.
    #[must_use]
    pub fn handlers(mut self, handlers: Handlers) -> Self {
        self.handlers = handlers;
        self
    }

    /// Hosts [key actors](KeyActor) of the type that `make` returns. Requires a provider.
    #[must_use]
    pub fn actor<A: KeyActor>(mut self, make: impl Fn() -> A + Send + Sync + 'static) -> Self {
        self.hosts.push(Arc::new(Host::new(make)));
        self
    }

    /// Sets the folder for the node's own state, such as pins. Without one, that state is lost on restart.
    #[must_use]
    pub fn data_folder(mut self, folder: impl Into<PathBuf>) -> Self {
        self.folder = Some(folder.into());
        self
    }

    /// Sets the gateway URL that is shown in the member list.
    #[must_use]
    pub fn advertise_http(mut self, url: impl Into<String>) -> Self {
        self.http = Some(url.into());
        self
    }

    /// Replaces the machine that the node runs on; for simulators.
    #[must_use]
    pub fn world(mut self, world: Arc<dyn World>) -> Self {
        self.world = Some(world);
        self
    }

    /// Starts the node and waits until it is serving: it has learned what the other members hold, or has found none.
    ///
    /// Cancelling leaves nothing running.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start(self) -> Result<Node, StartError> {
        let node = self.launch().await?;
        node.serving().await?;
        Ok(node)
    }

    /// Starts an observer with these settings, ignoring any provider. See [`Client::join`].
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn join(mut self) -> Result<Client, StartError> {
        self.provider = None;
        Ok(self.start().await?.into_client())
    }

    /// Like [`NodeBuilder::start`], but returns while the node may still be joining. Wait for [`Node::serving`] before
    /// relying on its lookups.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn launch(self) -> Result<Node, StartError> {
        let Self { name, config, coordination, credentials, provider, handlers, hosts, world, folder, http } = self;
        let handlers = hosts.iter().cloned().fold(handlers, |handlers, host| host.register(handlers));
        let world = world.unwrap_or_else(|| match folder {
            Some(folder) => Arc::new(Machine::with_folder(folder)),
            None => Arc::new(Machine::default()),
        });
        let plan = Plan { name, config, coordination, credentials, provider, handlers, world, http };
        Ok(Node::new(plan.launch().await?, hosts))
    }
}

impl Node {
    /// Returns a builder for a node with this name.
    #[must_use]
    pub fn builder(name: NodeName) -> NodeBuilder {
        NodeBuilder::new(name)
    }
}

impl Client {
    /// Joins the cluster as an observer, which has local lookups but never owns a key. Observers subscribe to two
    /// members instead of gossiping, so a cluster can have thousands. They are not listed as members, but the name must
    /// be unique among members and observers.
    ///
    /// The observer leaves on [`Client::leave`], or when the last clone of the client is dropped.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn join(name: NodeName, credentials: Credentials, config: NodeConfig) -> Result<Self, StartError> {
        Node::builder(name).credentials(credentials).config(config).join().await
    }
}

impl std::fmt::Debug for NodeBuilder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeBuilder").field("name", &self.name).field("config", &self.config).finish_non_exhaustive()
    }
}
