//! The compared caches, each as several read-through clients of one slow database.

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
use futures::future::try_join_all;
use groupcache::{Groupcache, ValueLoader};
use redis::{AsyncCommands, aio::MultiplexedConnection};
use tokio::process::{Child, Command};
use tonic::transport::{Server, server::TcpIncoming};

const VALUE_BYTES: usize = 256;
/// What an entry counts towards `max_bytes`, so that all systems hold equally many.
const ENTRY_BYTES: u64 = 548;
const TTL: Duration = Duration::from_secs(3_600);

pub static LOADS: AtomicU64 = AtomicU64::new(0);

async fn load(key: &str) -> String {
    LOADS.fetch_add(1, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_millis(1)).await;
    format!("{key:VALUE_BYTES$}")
}

/// One query for many keys takes as long as that for one.
async fn load_many(keys: Vec<String>) -> Vec<(String, String)> {
    LOADS.fetch_add(keys.len() as u64, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_millis(1)).await;
    keys.into_iter().map(|key| (key.clone(), format!("{key:VALUE_BYTES$}"))).collect()
}

pub trait Reader: Clone + Send + 'static {
    #[expect(clippy::ptr_arg, reason = "the caches' key type is String")]
    fn read(&mut self, key: &String) -> impl Future<Output = Result<Arc<String>>> + Send;

    /// Reads several keys. The default, for systems without a batch call, reads them concurrently.
    fn read_many(&mut self, keys: &[String]) -> impl Future<Output = Result<Vec<Arc<String>>>> + Send {
        try_join_all(keys.iter().map(|key| {
            let mut reader = self.clone();
            async move { reader.read(key).await }
        }))
    }
}

/// Starts nodes that hold `entries` each, with two replicas.
pub async fn datad(nodes: usize, entries: u64) -> Result<(Cluster, Vec<impl Reader>)> {
    let cache = Cache::<String, String>::builder("values").ttl(TTL).max_bytes(entries * ENTRY_BYTES);
    let cache = cache.batch_loader(|keys, _| async move { anyhow::Ok(load_many(keys).await) });
    let cache = cache.loader(|key, _| async move { anyhow::Ok(Some(load(&key).await)) });
    let registered = cache.clone();
    let cluster = Cluster::with_config(nodes, NodeConfig::default(), move |_, node| node.cache(&registered)).await?;
    let readers = cluster.clients().iter().map(|client| cache.at(client)).collect();
    Ok((cluster, readers))
}

impl Reader for Cache<String, String> {
    async fn read(&mut self, key: &String) -> Result<Arc<String>> {
        self.get(key).await?.context("no value")
    }

    async fn read_many(&mut self, keys: &[String]) -> Result<Vec<Arc<String>>> {
        self.get_many(keys).await?.into_iter().collect::<Option<_>>().context("no value")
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
pub async fn groupcache(count: usize, hot_entries: u64) -> Result<Vec<impl Reader>> {
    let mut nodes = Vec::new();
    for _ in 0..count {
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
pub async fn redis(nodes: usize) -> Result<(Child, Vec<impl Reader>)> {
    let port = std::net::TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
    let mut command = Command::new("redis-server");
    command.args(["--bind", "127.0.0.1", "--save", "", "--port", &port.to_string()]);
    let mut server = command.stdout(Stdio::null()).kill_on_drop(true).spawn().context("cannot run redis-server")?;
    let (client, mut readers) = (redis::Client::open(("127.0.0.1", port))?, Vec::new());
    while readers.len() < nodes {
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

    async fn read_many(&mut self, keys: &[String]) -> Result<Vec<Arc<String>>> {
        let mut values: Vec<Option<String>> = self.mget(keys).await?;
        let missing = Vec::from_iter((0..keys.len()).filter(|place| values[*place].is_none()));
        if !missing.is_empty() {
            let loaded = load_many(missing.iter().map(|place| keys[*place].clone()).collect()).await;
            let mut writes = redis::pipe();
            for (place, (key, value)) in missing.into_iter().zip(loaded) {
                writes.set_ex(key, &value, TTL.as_secs()).ignore();
                values[place] = Some(value);
            }
            writes.exec_async(self).await?;
        }
        Ok(values.into_iter().flatten().map(Arc::new).collect())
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
