//! A custom provider backed by SQLite. Three nodes run in this process, each with its own database, which persists
//! across restarts.
//!
//! ```sh
//! cargo run --no-default-features --example sqlite -- target/texts one two/three   # a second time, nothing is fetched
//! sqlite3 target/texts/node-1.db 'SELECT key, value FROM held'
//! ```

use std::{path::Path, sync::Arc};

use anyhow::Context;
use async_trait::async_trait;
use bytes::Bytes;
use datad_gossip::{
    ClusterKey, Credentials, Node,
    config::{NodeConfig, Profile},
    key::{Key, NodeName},
    provider::{
        Body, BoxError, DataVersion, Provider, ProviderError, ScrubThrottle, ServeError, UpdateContext, UpdateError,
        VERSION, empty, full,
    },
    providers::Origin,
};
use futures::stream::{self, BoxStream, StreamExt};
use http::{Request, Response};
use http_body_util::BodyExt;
use rusqlite::{Connection, OptionalExtension};
use tokio::sync::Mutex;
use tower::ServiceExt;

/// With a write-ahead log, `FULL` makes each statement durable. The version column comes first, so that reading it does
/// not load the value.
const SCHEMA: &str = "
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = FULL;
    CREATE TABLE IF NOT EXISTS held (key TEXT PRIMARY KEY, version TEXT NOT NULL, value BLOB NOT NULL) STRICT;
";

/// The keys and values of one node.
pub(crate) struct Sqlite<O> {
    origin: O,
    database: Arc<Mutex<Connection>>,
}

impl<O: Origin> Sqlite<O> {
    /// Opens the database, or creates it. `origin` returns the values of keys that no node has.
    pub(crate) fn open(file: impl AsRef<Path>, origin: O) -> rusqlite::Result<Self> {
        let database = Connection::open(file)?;
        database.execute_batch(SCHEMA)?;
        Ok(Self { origin, database: Arc::new(Mutex::new(database)) })
    }

    /// Runs `work` on the blocking pool. The lock is acquired first and held until the work completes, even if the
    /// caller is dropped, so a cancelled update never writes after a later call.
    async fn run<T, W>(&self, work: W) -> Result<T, ProviderError>
    where
        T: Send + 'static,
        W: FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    {
        let database = self.database.clone().lock_owned().await;
        let done = tokio::task::spawn_blocking(move || work(&database)).await;
        done.map_err(ProviderError::new)?.map_err(ProviderError::new)
    }

    /// Reads a key's value and version.
    async fn read(&self, key: &Key) -> Result<(Vec<u8>, String), ServeError> {
        let (key, query) = (key.to_string(), "SELECT value, version FROM held WHERE key = ?1");
        let found = self.run(move |database| database.query_row(query, [key], |row| row.try_into()).optional()).await?;
        found.ok_or(ServeError::NotHeld)
    }
}

/// Copies a value from the first peer that sends it completely.
async fn copy(key: &Key, context: &UpdateContext) -> Result<Bytes, UpdateError> {
    let mut reasons = Vec::new();
    for peer in context.peers() {
        let copied = async {
            let response = context.fetch(peer, key, Request::new(empty())).await?;
            Ok::<_, BoxError>(response.into_body().collect().await?.to_bytes())
        };
        match copied.await {
            Ok(value) => return Ok(value),
            Err(error) => reasons.push(format!("{peer}: {error}")),
        }
    }
    Err(UpdateError::Unavailable(reasons.join("; ")))
}

#[async_trait]
impl<O: Origin> Provider for Sqlite<O> {
    async fn has(&self, key: &Key) -> Result<bool, ProviderError> {
        Ok(self.version(key).await?.is_some())
    }

    /// Fetches one key per query, so that other calls are not blocked.
    fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
        let after = move |last: String| async move {
            let query = "SELECT min(key) FROM held WHERE key > ?1";
            let next: Option<String> =
                self.run(move |database| database.query_row(query, [last], |row| row.get(0))).await?;
            next.map(|key| Ok((Key::new(&key).map_err(ProviderError::new)?, key))).transpose()
        };
        stream::try_unfold(String::new(), after).boxed()
    }

    async fn update(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError> {
        let value = match context.peers() {
            [] => self.origin.fetch(key.clone()).await?,
            _ => copy(key, &context).await?,
        };
        let (before, version) = (self.version(key).await?, context.version(&value));
        let (key, write) = (key.to_string(), "REPLACE INTO held (key, version, value) VALUES (?1, ?2, ?3)");
        self.run(move |database| database.execute(write, (key, version.to_string(), &value[..]))).await?;
        context.report_changed(!before.is_some_and(|before| before.is_same_data(version)));
        Ok(())
    }

    async fn version(&self, key: &Key) -> Result<Option<DataVersion>, ProviderError> {
        let (key, query) = (key.to_string(), "SELECT version FROM held WHERE key = ?1");
        let found = self.run(move |database| database.query_row(query, [key], |row| row.get(0)).optional()).await?;
        found.map(|version: String| version.parse()).transpose().map_err(ProviderError::new)
    }

    /// The version contains a checksum of the value.
    async fn verify(&self, key: &Key, reading: &ScrubThrottle) -> Result<(), ServeError> {
        let (value, version) = self.read(key).await?;
        reading.note(value.len()).await;
        let is_sound = version.parse().is_ok_and(|version| DataVersion::of_unknown_age(value).is_same_data(version));
        if is_sound { Ok(()) } else { Err(ServeError::Failed("the value differs from its checksum".into())) }
    }

    async fn remove(&self, key: &Key) -> Result<(), ProviderError> {
        let key = key.to_string();
        self.run(move |database| database.execute("DELETE FROM held WHERE key = ?1", [key])).await.map(drop)
    }

    /// Responds to every request with the value.
    async fn serve(&self, key: &Key, _request: Request<Body>) -> Result<Response<Body>, ServeError> {
        let (value, version) = self.read(key).await?;
        let response = Response::builder().header(VERSION, version).body(full(value));
        response.map_err(|error| ServeError::Failed(error.into()))
    }
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let folder = arguments.next().context("missing argument: the database folder")?;
    std::fs::create_dir_all(&folder)?;
    let (secret, mut nodes) = (ClusterKey::generate(), Vec::<Node>::new());
    for number in 1..=3 {
        let name = NodeName::new(format!("node-{number}"))?;
        let origin = |key: Key| async move {
            println!("{key} is fetched");
            Ok(format!("the text {key}").into())
        };
        let provider = Sqlite::open(Path::new(&folder).join(format!("{name}.db")), origin)?;
        let seeds = nodes.iter().map(|node| node.address().to_string()).collect();
        let listen = "127.0.0.1:0".parse()?;
        let config = NodeConfig { listen, seeds, profile: Profile::local(), ..NodeConfig::default() };
        let builder = Node::builder(name).config(config).credentials(Credentials::ClusterKey(secret.clone()));
        nodes.push(builder.provider(Arc::new(provider)).start().await?);
    }
    let client = nodes[0].client();
    client.view_when(|view| view.ring().nodes().len() == 3).await;
    for key in arguments {
        let response = client.transport_for_key(Key::new(&key)?).oneshot(Request::new(empty())).await?;
        println!("{key}: {:?}", response.into_body().collect().await?.to_bytes());
    }
    for node in nodes {
        node.shutdown().await;
    }
    Ok(())
}
