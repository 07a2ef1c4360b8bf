//! Configures and starts a node.

use std::{path::PathBuf, sync::Arc, time::Duration};

use super::{
    Node,
    lazy_client::{LazyClient, LazyClients},
    no_data::NoData,
};
use crate::{
    app::{
        cache::{Cache, CacheKey, Cacheable},
        common::{Home, Service, StoreSettings, calls::Link, deadlock::Waits},
        durable_actors::{Durable, DurableType, Store},
        inspect,
        key_actors::{ActorType, Behavior, KeyActor},
        methods::{self, InMemory},
    },
    client::Client,
    config::{ConfigError, LastCopies, NodeConfig},
    core::{membership::Services, router::Wait},
    key::NodeName,
    net::identity::{ClusterKey, Credentials},
    provider::{Handlers, Provider, is_name},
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
    services: Vec<Box<dyn Service>>,
    resources: http::Extensions,
    handoff_timeout: Duration,
    stores: StoreSettings,
    grace_period: Duration,
    is_hosting: bool,
    is_under_test: bool,
    clients: LazyClients,
    world: Option<Arc<dyn World>>,
    folder: Option<PathBuf>,
    http: Option<String>,
    is_offline: bool,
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
            services: Vec::new(),
            resources: http::Extensions::new(),
            clients: LazyClients::default(),
            handoff_timeout: Node::HANDOFF_TIMEOUT,
            stores: StoreSettings::default(),
            grace_period: Node::GRACE_PERIOD,
            is_hosting: true,
            is_under_test: false,
            world: None,
            folder: None,
            http: None,
            is_offline: false,
        }
    }

    /// Replaces the default settings.
    #[must_use]
    pub fn config(mut self, config: NodeConfig) -> Self {
        self.config = config;
        self
    }

    /// Changes some settings and keeps the others, such as those of [`Node::from_env`].
    #[must_use]
    pub fn configure(mut self, change: impl FnOnce(&mut NodeConfig)) -> Self {
        change(&mut self.config);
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
        self.stores.has_key = true;
        self
    }

    /// Sets a random cluster key, so no other node can join. A store of durable actors does not tell such nodes apart by their keys.
    pub(super) fn without_key(mut self) -> Self {
        self.credentials = Some(Credentials::ClusterKey(ClusterKey::generate()));
        self
    }

    /// Sets the provider. A node without one routes requests but stores no keys. Unless it has actors or caches, it is
    /// an observer.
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

    /// Returns the future client of this node, for a provider or a handler that calls the cluster.
    #[must_use]
    pub fn client(&self) -> LazyClient {
        self.clients.subscribe()
    }

    /// Adds a cache. It holds values on this node, unless that [joins](NodeBuilder::join) as an observer.
    #[must_use]
    pub fn cache<K: CacheKey, V: Cacheable>(mut self, cache: &Cache<K, V>) -> Self {
        self.services.push(cache.service());
        self
    }

    /// Hosts actors of type `A`, which has an [`actor`](crate::actor) block. Their state is in memory.
    #[must_use]
    pub fn in_memory<A: InMemory>(mut self) -> Self {
        self.services.push(Box::new(methods::actor_type::<A>()));
        self
    }

    /// Hosts [key actors](KeyActor) of the type that `make` returns.
    #[must_use]
    pub fn actor<A: KeyActor>(mut self, make: impl Fn() -> A + Send + Sync + 'static) -> Self {
        self.services.push(Box::new(ActorType::new(Behavior::of_key_actor(make))));
        self
    }

    /// Hosts [durable actors](Durable) of type `D`. All nodes must use the same database for them.
    #[must_use]
    pub fn durable<D: Durable>(mut self, store: impl Store) -> Self {
        self.services.push(Box::new(DurableType::new::<D>(Arc::new(store))));
        self
    }

    /// Gives the handlers of actors a value of the application, such as an HTTP client. They find it by its type, with
    /// [`ActorContext::resource`](crate::ActorContext::resource). A later value of that type replaces it.
    #[must_use]
    pub fn resource<T: Send + Sync + 'static>(mut self, value: T) -> Self {
        self.resources.insert(Arc::new(value));
        self
    }

    /// Sets whether the node hosts actors from its start; default true. With false, call [`Client::set_hosting`] once the
    /// application is healthy. A release that crashes before that takes no actors with it.
    #[must_use]
    pub fn hosting(mut self, is_hosting: bool) -> Self {
        self.is_hosting = is_hosting;
        self
    }

    /// Sets how long actors with state wait for a silent host, before they start empty. Default [`Node::GRACE_PERIOD`]. The wait is
    /// at most half the request timeout. Use the same value on all nodes, because the longest one applies.
    ///
    /// With gossip, the period goes on for as long as the host answers at all, and a host that only sends gets one more. A waiting node's
    /// own stalls do not count towards it. Calls do not wait for a host that has restarted or left.
    #[must_use]
    pub fn grace_period(mut self, period: Duration) -> Self {
        self.grace_period = period;
        self
    }

    pub(crate) fn under_test(mut self) -> Self {
        self.is_under_test = true;
        self
    }

    /// Sets how long a key actor may take to finish its request, hand over its state and run `post_stop`, before it is
    /// killed. A stopping node gives up when no actor has moved for twice as long. Default [`Node::HANDOFF_TIMEOUT`]; keep it below
    /// the request timeout, because callers wait during the handoff.
    #[must_use]
    pub fn handoff_timeout(mut self, timeout: Duration) -> Self {
        self.handoff_timeout = timeout;
        self
    }

    /// Lets this node host its durable types beside other clusters that use the same stores. Each cluster then handles some of the
    /// others' messages and timers. By default, only the cluster that a store has known for longest hosts the actors.
    #[must_use]
    pub fn shared_stores(mut self, is_intended: bool) -> Self {
        self.stores.are_shared = is_intended;
        self
    }

    /// Declares a planned move away from the store with this identity. A node with another store shows the identity in
    /// its log and in `doctor`, in hexadecimal. This node then becomes ready beside the hosts of the old store, and
    /// takes over when they have all left. Call it once for each store.
    #[must_use]
    pub fn replaces_store(mut self, identity: u64) -> Self {
        self.stores.replaced.insert(identity);
        self
    }

    /// Sets the folder for the node's own state, such as pins. Without one, that state is lost on restart.
    #[must_use]
    pub fn data_folder(mut self, folder: impl Into<PathBuf>) -> Self {
        self.folder = Some(folder.into());
        self
    }

    /// Makes the node serve only what the cluster holds. It never asks its provider to fetch from or validate with an origin, and evicts
    /// no last copy. Other keys fail with [`RouteError::Offline`](crate::RouteError::Offline). Set it on all members.
    #[must_use]
    pub fn offline(mut self, is_offline: bool) -> Self {
        self.is_offline = is_offline;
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
    #[doc(hidden)]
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
        self.services()?;
        let node = self.assemble(Services::default()).await?;
        node.serving().await?;
        Ok(node.into_client())
    }

    /// Like [`NodeBuilder::start`], but returns while the node may still be joining. Wait for [`Node::serving`] before
    /// relying on its lookups.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn launch(mut self) -> Result<Node, StartError> {
        let mut services = self.services()?;
        if self.provider.is_none() && !self.services.is_empty() {
            self.provider = Some(Arc::new(NoData));
            services.has_no_data = true;
        }
        self.assemble(services).await
    }

    /// Checks and collects the names of the actor types and caches.
    fn services(&self) -> Result<Services, ConfigError> {
        let mut services = Services { defers_hosting: !self.is_hosting, ..Services::default() };
        for service in &self.services {
            service.check()?;
            let id = service.id();
            let invalid = |range| ConfigError { field: "name", value: id.name.clone(), range };
            if !id.name.split_once('/').is_some_and(|(_, name)| is_name(name.as_bytes())) {
                return Err(invalid("letters, digits, `.`, `-` and `_`"));
            }
            if !services.ids.insert(id.clone()) {
                return Err(invalid("registered only once"));
            }
        }
        Ok(services)
    }

    /// Starts a node that announces `services`.
    async fn assemble(self, services: Services) -> Result<Node, StartError> {
        if self.handoff_timeout.is_zero() {
            return Err(ConfigError { field: "handoff_timeout", value: "0".to_owned(), range: "more than 0" }.into());
        }
        let Self {
            name,
            mut config,
            coordination,
            credentials,
            provider,
            handlers,
            world,
            folder,
            http,
            is_offline,
            ..
        } = self;
        let long_wait = if config.validation_timeout.is_some() { Wait::Brief } else { Wait::Verdict };
        let rechecks_absences = config.not_found_ttl.is_none();
        if is_offline {
            config.last_copies = LastCopies::Keep;
            config.refresh.clear();
        }
        let waits = Arc::<Waits>::default();
        let surveyed = Link::default();
        let handlers = inspect::register(waits.register(handlers), &surveyed);
        let handlers = self.services.iter().fold(handlers, |all, service| service.register(all));
        let world = world.unwrap_or_else(|| match folder {
            Some(folder) => Arc::new(Machine::with_folder(folder)),
            None => Arc::new(Machine::default()),
        });
        let plan = Plan {
            name,
            config,
            coordination,
            credentials,
            provider,
            handlers,
            services,
            is_offline,
            long_wait,
            rechecks_absences,
            world,
            http,
        };
        let node = Node::new(plan.launch().await?);
        let shared = node.running.shared.clone();
        let supervisor = node.running.supervisor.get_cell();
        let home = Home {
            is_under_test: self.is_under_test || shared.context.world.is_simulated(),
            shared,
            supervisor,
            waits,
            handoff_timeout: self.handoff_timeout,
            stores: self.stores,
            grace_period: self.grace_period,
            resources: Arc::new(self.resources),
        };
        for service in self.services {
            service.start(home.clone());
        }
        let _ = surveyed.set(Arc::downgrade(&home.shared));
        self.clients.resolve(&home.shared);
        Ok(node)
    }
}

impl Node {
    /// Returns a builder for a node with this name.
    #[must_use]
    pub fn builder(name: NodeName) -> NodeBuilder {
        NodeBuilder::new(name)
    }
}

/// # Joining as an observer
impl Client {
    /// Joins the cluster as an observer, which has local lookups but never owns a key. Observers subscribe to two
    /// members instead of gossiping, so a cluster can have more of them. They are not listed as members, but the name must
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
