//! The compared caches, each as three read-through clients of one slow database.

use std::{
    process::Stdio,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, Result};
use datad_gossip::{
    Cache,
    config::NodeConfig,
    provider::{BoxError, async_trait},
    testing::Cluster,
};
use groupcache::{Groupcache, ValueLoader};
use redis::{AsyncCommands, aio::MultiplexedConnection};
use tokio::process::{Child, Command};
use tonic::transport::{Server, server::TcpIncoming};

pub const NODES: usize = 3;
pub const VALUE_BYTES: usize = 256;
/// What an entry counts towards `max_bytes`, so that all systems hold equally many.
const ENTRY_BYTES: u64 = 548;
const TTL: Duration = Duration::from_secs(3_600);

pub static LOADS: AtomicU64 = AtomicU64::new(0);

async fn load(key: &str) -> String {
    LOADS.fetch_add(1, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_millis(1)).await;
    format!("{key:VALUE_BYTES$}")
}

pub trait Reader: Clone + Send + 'static {
    #[expect(clippy::ptr_arg, reason = "the caches' key type is String")]
    fn read(&mut self, key: &String) -> impl Future<Output = Result<Arc<String>>> + Send;
}

/// Starts nodes that hold `entries` each.
pub async fn datad(entries: u64, replicas: usize) -> Result<(Cluster, Vec<impl Reader>)> {
    let cache = Cache::<String, String>::builder("values").ttl(TTL).max_bytes(entries * ENTRY_BYTES);
    let cache = cache.loader(|key, _| async move { anyhow::Ok(Some(load(&key).await)) });
    let registered = cache.clone();
    let config = NodeConfig { replicas, ..NodeConfig::default() };
    let cluster = Cluster::with_config(NODES, config, move |_, node| node.cache(&registered)).await?;
    let readers = cluster.clients().iter().map(|client| cache.at(client)).collect();
    Ok((cluster, readers))
}

impl Reader for Cache<String, String> {
    async fn read(&mut self, key: &String) -> Result<Arc<String>> {
        self.get(key).await?.context("no value")
    }
}

struct Database;

#[async_trait]
impl ValueLoader for Database {
    type Value = Arc<String>;

    async fn load(&self, key: &str) -> Result<Arc<String>, BoxError> {
        Ok(load(key).await.into())
    }
}

/// Starts nodes that hold all of their own keys, and `hot_entries` of the others.
pub async fn groupcache(hot_entries: u64) -> Result<Vec<impl Reader>> {
    let mut nodes = Vec::new();
    for _ in 0..NODES {
        let incoming = TcpIncoming::bind("127.0.0.1:0".parse()?)?.with_nodelay(Some(true));
        let node = Groupcache::builder(incoming.local_addr()?.into(), Database).hot_cache(moka(hot_entries)).build();
        tokio::spawn(Server::builder().add_service(node.grpc_service()).serve_with_incoming(incoming));
        nodes.push(node);
    }
    for node in &nodes {
        node.set_peers(nodes.iter().map(|peer| peer.addr().into()).collect()).await?;
    }
    Ok(nodes)
}

impl Reader for Groupcache<Arc<String>> {
    async fn read(&mut self, key: &String) -> Result<Arc<String>> {
        Ok(self.get(key).await?)
    }
}

/// Starts one server without a size limit, and a pipelined connection for each node.
pub async fn redis() -> Result<(Child, Vec<impl Reader>)> {
    let port = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
    let mut command = Command::new("redis-server");
    command.args(["--bind", "127.0.0.1", "--save", "", "--port", &port.to_string()]);
    let mut server = command.stdout(Stdio::null()).kill_on_drop(true).spawn().context("cannot run redis-server")?;
    let (client, mut readers) = (redis::Client::open(("127.0.0.1", port))?, Vec::new());
    while readers.len() < NODES {
        tokio::time::sleep(Duration::from_millis(50)).await;
        anyhow::ensure!(server.try_wait()?.is_none(), "redis-server has exited");
        readers.extend(client.get_multiplexed_async_connection().await.ok());
    }
    Ok((server, readers))
}

impl Reader for MultiplexedConnection {
    async fn read(&mut self, key: &String) -> Result<Arc<String>> {
        if let Some(value) = self.get::<_, Option<String>>(key).await? {
            return Ok(value.into());
        }
        let value = load(key).await;
        self.set_ex::<_, _, ()>(key, &value, TTL.as_secs()).await?;
        Ok(value.into())
    }
}

pub fn moka(entries: u64) -> moka::future::Cache<String, Arc<String>> {
    moka::future::Cache::builder().max_capacity(entries).time_to_live(TTL).build()
}

impl Reader for moka::future::Cache<String, Arc<String>> {
    async fn read(&mut self, key: &String) -> Result<Arc<String>> {
        match self.get(key).await {
            Some(value) => Ok(value),
            None => Ok(Box::pin(self.get_with_by_ref(key, async { load(key).await.into() })).await),
        }
    }
}
