//! A cluster of real nodes in one process, for an application's tests.

use std::{collections::BTreeMap, fmt, net::SocketAddr, time::Duration};

use crate::{
    client::Client,
    config::{NodeConfig, Profile},
    core::membership::{MemberState, View},
    key::NodeName,
    net::identity::{ClusterKey, Credentials},
    node::{Node, NodeBuilder},
    wiring::StartError,
};

/// How long the nodes may take to agree on the members.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

type Setup = Box<dyn Fn(usize, NodeBuilder) -> NodeBuilder + Send + Sync>;

/// Nodes on loopback, numbered from 0. Each change returns when all running nodes agree on the members. Dropping the
/// cluster kills its nodes. See the [guide](crate::guide#tests) for an example.
///
/// The node that loads a cached value keeps the decoded copy, as all others do. So a test sees at once what the encoding leaves out.
///
/// # Panics
/// Methods panic if they need a node that is not running, or if the nodes do not agree within a minute.
pub struct Cluster {
    setup: Setup,
    config: NodeConfig,
    key: ClusterKey,
    running: BTreeMap<usize, Node>,
    added: usize,
}

impl Cluster {
    /// Starts `nodes` nodes. At each start of a node, `setup` gets its number and adds caches, actors or a provider to
    /// its builder. It must not replace the configuration, which has the seeds.
    ///
    /// # Errors
    /// A node did not start.
    pub async fn start(
        nodes: usize,
        setup: impl Fn(usize, NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) -> Result<Self, StartError> {
        Self::with_config(nodes, NodeConfig { profile: Profile::local(), ..NodeConfig::default() }, setup).await
    }

    /// Like [`Cluster::start`], with other settings. The addresses and seeds in `config` are ignored.
    ///
    /// # Errors
    /// A node did not start.
    pub async fn with_config(
        nodes: usize,
        config: NodeConfig,
        setup: impl Fn(usize, NodeBuilder) -> NodeBuilder + Send + Sync + 'static,
    ) -> Result<Self, StartError> {
        let setup = Box::new(setup);
        let key = ClusterKey::generate();
        let mut cluster = Self { setup, config, key, running: BTreeMap::new(), added: 0 };
        cluster.add_many(nodes).await?;
        Ok(cluster)
    }

    /// Starts another node, and returns its number.
    ///
    /// # Errors
    /// It did not start.
    pub async fn add(&mut self) -> Result<usize, StartError> {
        self.add_many(1).await?;
        Ok(self.added - 1)
    }

    /// Starts `count` more nodes at once.
    ///
    /// # Errors
    /// One of them did not start.
    pub async fn add_many(&mut self, count: usize) -> Result<(), StartError> {
        for _ in 0..count {
            self.launch(self.added).await?;
            self.added += 1;
        }
        self.serve().await
    }

    /// Ends a node as a crash would: without a goodbye or a handoff.
    pub async fn kill(&mut self, number: usize) {
        drop(self.take(number));
        self.settle().await;
    }

    /// Shuts a node down gracefully.
    pub async fn stop(&mut self, number: usize) {
        self.take(number).shutdown().await;
        self.settle().await;
    }

    /// Starts a node again, after a graceful shutdown if it is running. It keeps its name, and gets a new client.
    ///
    /// # Errors
    /// It did not start.
    pub async fn restart(&mut self, number: usize) -> Result<(), StartError> {
        assert!(number < self.added, "the cluster has no node {number}");
        if self.running.contains_key(&number) {
            self.stop(number).await;
        }
        self.launch(number).await?;
        self.serve().await
    }

    /// Returns a running node.
    #[must_use]
    pub fn node(&self, number: usize) -> &Node {
        self.running.get(&number).unwrap_or_else(|| panic!("node {number} is not running"))
    }

    /// Returns the client of a running node.
    #[must_use]
    pub fn client(&self, number: usize) -> Client {
        self.node(number).client()
    }

    /// Returns the clients of all running nodes, in order.
    #[must_use]
    pub fn clients(&self) -> Vec<Client> {
        self.running.values().map(Node::client).collect()
    }

    /// Returns a builder with this cluster's key and seeds, for an [observer](NodeBuilder::join).
    #[must_use]
    pub fn builder(&self, name: NodeName) -> NodeBuilder {
        let seeds = self.running.values().map(|node| node.address().to_string()).collect();
        let listen = SocketAddr::from(([127, 0, 0, 1], 0));
        let config = NodeConfig { listen, advertise: None, seeds, ..self.config.clone() };
        Node::builder(name).config(config).credentials(Credentials::ClusterKey(self.key.clone())).under_test()
    }

    async fn launch(&mut self, number: usize) -> Result<(), StartError> {
        let name = NodeName::new(format!("node-{number}")).expect("a valid name");
        let node = Box::pin((self.setup)(number, self.builder(name)).launch()).await?;
        self.running.insert(number, node);
        Ok(())
    }

    fn take(&mut self, number: usize) -> Node {
        self.running.remove(&number).unwrap_or_else(|| panic!("node {number} is not running"))
    }

    async fn serve(&self) -> Result<(), StartError> {
        futures::future::try_join_all(self.running.values().map(Node::serving)).await?;
        self.settle().await;
        Ok(())
    }

    /// Waits until each node sees the members as they see themselves.
    async fn settle(&self) {
        let states = |view: &View| -> BTreeMap<NodeName, MemberState> {
            view.alive().filter(|member| !member.observer).map(|member| (member.name.clone(), member.state)).collect()
        };
        let own_state = |node: &Node| states(&node.client().view()).remove_entry(node.name());
        for client in self.clients() {
            let agreed = client.view_when(|view| states(view) == self.running.values().filter_map(own_state).collect());
            let is_in_time = tokio::time::timeout(SETTLE_TIMEOUT, agreed).await.is_ok();
            assert!(is_in_time, "{client:?} still sees {:?}", states(&client.view()));
        }
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(&self.running).finish()
    }
}
