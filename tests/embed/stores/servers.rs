//! What stands between a store and PostgreSQL: a pool, PgBouncer, and a relay that fails on command.

use std::{
    path::{Path, PathBuf},
    process::{Child, Stdio},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
};

use datad_gossip::durable_actors::{
    PostgresStore,
    deadpool_postgres::{
        Manager, Pool,
        tokio_postgres::{self, Client, NoTls},
    },
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UnixStream},
    task::{JoinHandle, JoinSet},
};

use crate::{common::eventually, postgres::Postgres};

pub(crate) async fn client(url: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(url, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

pub(super) async fn execute(url: &str, sql: &str) {
    client(url).await.batch_execute(sql).await.unwrap();
}

pub(crate) async fn count(client: &Client, sql: &str) -> i64 {
    client.query_typed(sql, &[]).await.unwrap()[0].get(0)
}

/// Returns how many statements in the client's database wait for a lock.
pub(super) async fn blocked(client: &Client) -> i64 {
    count(
        client,
        "SELECT count(*) FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND datname = current_database()",
    )
    .await
}

/// Creates a database, and returns its URL.
pub(super) async fn database(server: &Postgres, name: &str) -> String {
    execute(&server.url(), &format!("CREATE DATABASE {name}")).await;
    format!("{} dbname={name}", server.url())
}

pub(super) fn pool(url: &str) -> Pool {
    Pool::builder(Manager::new(url.parse().unwrap(), NoTls)).max_size(16).build().unwrap()
}

/// Returns a store with its own connections, and one on a pool.
pub(super) async fn both_kinds(url: &str) -> [PostgresStore; 2] {
    [PostgresStore::connect(url).await.unwrap(), PostgresStore::with_pool(pool(url)).await.unwrap()]
}

/// PgBouncer in transaction mode.
pub(crate) struct PgBouncer {
    process: Child,
    folder: PathBuf,
}

impl PgBouncer {
    /// Starts it with three connections to the server, so that its clients have to share them.
    pub(super) async fn start(server: &Postgres) -> Self {
        Self::with_pool_size(server, 3).await
    }

    pub(crate) async fn with_pool_size(server: &Postgres, size: usize) -> Self {
        let folder = server.path().display();
        let settings = format!(
            "[databases]\n* = host={folder} user=test\n[pgbouncer]\nlisten_port = 6432\nunix_socket_dir = {folder}\n\
             auth_type = any\npool_mode = transaction\ndefault_pool_size = {size}\nserver_round_robin = 1\n"
        );
        std::fs::write(server.path().join("pgbouncer.ini"), settings).unwrap();
        let mut command = server.command(Path::new("/usr/sbin/pgbouncer"));
        let process = command.arg("pgbouncer.ini").stderr(Stdio::null()).spawn().expect("tests/run installs PgBouncer");
        let pooler = Self { process, folder: server.path().to_owned() };
        let socket = pooler.folder.join(".s.PGSQL.6432");
        eventually("PgBouncer listens", || async { UnixStream::connect(&socket).await.is_ok() }).await;
        pooler
    }

    pub(crate) fn url(&self, database: &str) -> String {
        format!("host={} port=6432 user=test dbname={database}", self.folder.display())
    }
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Forwards TCP connections to the server's socket.
pub(super) struct Relay {
    port: u16,
    faults: Arc<RelayFaults>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct RelayFaults {
    accepted: AtomicUsize,
    /// Connections with a lower number stay open, and forward nothing.
    silent_below: AtomicUsize,
    /// The next reply to a write closes its connection instead of arriving.
    loses_reply: AtomicBool,
    /// The next connection that sends `COMMIT` falls silent right before that message.
    withholds_commit: AtomicBool,
}

impl Relay {
    pub(super) async fn start(server: &Postgres) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let faults = Arc::new(RelayFaults::default());
        let task = tokio::spawn(accept(listener, server.path().join(".s.PGSQL.5432"), faults.clone()));
        Self { port, faults, task }
    }

    pub(super) fn url(&self, database: &str) -> String {
        format!("postgres://test@127.0.0.1:{}/{database}", self.port)
    }

    /// Silences the connections that exist. New ones work.
    pub(super) fn silence(&self) {
        self.faults.silent_below.store(self.faults.accepted.load(SeqCst), SeqCst);
    }

    pub(super) fn lose_next_reply_to_a_write(&self) {
        self.faults.loses_reply.store(true, SeqCst);
    }

    pub(super) fn withhold_next_commit(&self) {
        self.faults.withholds_commit.store(true, SeqCst);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn accept(listener: TcpListener, socket: PathBuf, faults: Arc<RelayFaults>) {
    let mut connections = JoinSet::new();
    while let Ok((client, _)) = listener.accept().await {
        let number = faults.accepted.fetch_add(1, SeqCst);
        let server = UnixStream::connect(&socket).await.unwrap();
        connections.spawn(forward(client, server, number, faults.clone()));
    }
}

async fn forward(
    mut client: TcpStream,
    mut server: UnixStream,
    number: usize,
    faults: Arc<RelayFaults>,
) -> std::io::Result<()> {
    const COMMIT: &[u8] = b"Q\0\0\0\x0bCOMMIT\0";
    client.set_nodelay(true)?;
    loop {
        let mut request = Vec::with_capacity(1 << 16);
        let mut reply = Vec::with_capacity(1 << 16);
        let length = tokio::select! {
            length = client.read_buf(&mut request) => length?,
            length = server.read_buf(&mut reply) => length?,
        };
        if number < faults.silent_below.load(SeqCst) {
            std::future::pending::<()>().await;
        }
        let confirms_write = reply.windows(6).any(|bytes| bytes == b"INSERT");
        if length == 0 || (confirms_write && faults.loses_reply.swap(false, SeqCst)) {
            return Ok(());
        }
        let commit = request.windows(COMMIT.len()).position(|bytes| bytes == COMMIT);
        if let Some(start) = commit.filter(|_| faults.withholds_commit.swap(false, SeqCst)) {
            server.write_all(&request[..start]).await?;
            std::future::pending::<()>().await;
        }
        server.write_all(&request).await?;
        client.write_all(&reply).await?;
    }
}
