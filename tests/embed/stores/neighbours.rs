//! What the store costs the other users of its server, what they can see of it, and what they cost it.

use datad_gossip::{
    Client, Durable, NodeBuilder,
    admin::Severity,
    durable_actors::{Context, MemoryStore, MessageStore, PostgresStore, QueueId, SqliteStore, Store},
    testing::Cluster,
};
use serde::{Deserialize, Serialize};

use super::{
    id,
    servers::{PgBouncer, blocked, client, count, database, execute},
};
use crate::{common::eventually, durable::host, postgres::Postgres};

#[derive(Default, Serialize, Deserialize)]
struct Import(u64);

#[derive(Serialize, Deserialize)]
enum Request {
    /// Sends so many rows to actor 2.
    Send(u64),
    Row,
    /// Sends a message that fails with this text to actor 2.
    SendFailure(String),
    Fail(String),
    Read,
}

impl Durable for Import {
    const NAME: &str = "import";
    type Id = u64;
    type Request = Request;
    type Reply = u64;

    async fn handle(&mut self, request: Request, context: &Context) -> anyhow::Result<u64> {
        match request {
            Request::Send(rows) => (0..rows).try_for_each(|_| context.send::<Self>(&2, Request::Row))?,
            Request::Row => self.0 += 1,
            Request::SendFailure(text) => context.send::<Self>(&2, Request::Fail(text))?,
            Request::Fail(text) => anyhow::bail!(text),
            Request::Read => {}
        }
        Ok(self.0)
    }
}

async fn finding(client: &Client, kind: &str) -> Option<(Severity, String)> {
    client.check().await.into_iter().find(|one| one.kind == kind).map(|one| (one.severity, one.message))
}

#[tokio::test]
async fn the_store_is_a_good_guest_of_postgresql() {
    let server = Postgres::start();
    execute(&server.url(), "ALTER SYSTEM SET shared_preload_libraries = pg_stat_statements").await;
    server.crash();
    execute(&server.url(), "CREATE EXTENSION pg_stat_statements").await;
    statements_are_few_and_show_no_values(&server).await;
    a_backlog_causes_no_compilation(&server).await;
    let shared = database(&server, "shared").await;
    let stores = [(); 2].map(|()| PostgresStore::connect_lazy(&shared).unwrap());
    tokio::join!(
        an_open_snapshot_is_named_and_costs_one_search_for_a_queue(&server),
        a_failure_is_recorded_in_any_encoding(&server),
        a_second_cluster_is_reported(stores),
    );
}

#[tokio::test]
async fn a_second_cluster_is_reported_on_the_other_stores() {
    let memory = MemoryStore::default();
    let folder = tempfile::tempdir().unwrap();
    let open = async || SqliteStore::open(folder.path().join("shared.db")).await.unwrap();
    let files = [open().await, open().await];
    tokio::join!(a_second_cluster_is_reported([memory.clone(), memory]), a_second_cluster_is_reported(files));
}

async fn statements_are_few_and_show_no_values(server: &Postgres) {
    let pooler = PgBouncer::start(server).await;
    let observer = client(&server.url()).await;
    let holder = client(&server.url()).await;
    for (number, url) in [server.url(), pooler.url("postgres")].iter().enumerate() {
        let store = PostgresStore::connect(url).await.unwrap();
        for other in 0..100 {
            store.version(&id(other)).await.unwrap();
        }
        let secret = id(format!("secret-{number}"));
        holder.batch_execute("BEGIN; LOCK TABLE datad_actors").await.unwrap();
        let watch = async {
            eventually("the write waits", || async { blocked(&observer).await == 1 }).await;
            let visible = "SELECT count(*) FROM pg_stat_activity WHERE query LIKE '%sec' || 'ret%'";
            assert_eq!(count(&observer, visible).await, 0);
            holder.batch_execute("COMMIT").await.unwrap();
        };
        let (saved, ()) = tokio::join!(store.save(&secret, 0, "secret".into()), watch);
        saved.unwrap();

        let contested = id(format!("secret-contested-{number}"));
        holder.batch_execute("BEGIN").await.unwrap();
        holder.execute("INSERT INTO datad_actors VALUES ('test', $1, 1, '')", &[&contested.id]).await.unwrap();
        let timeouts = || server.log().matches("due to lock timeout").count();
        let before = timeouts();
        let release = async {
            eventually("the write times out", || async { timeouts() > before }).await;
            holder.batch_execute("ROLLBACK").await.unwrap();
        };
        let (saved, ()) = tokio::join!(store.save(&contested, 0, "secret".into()), release);
        saved.unwrap();
    }
    assert!(!server.log().contains("secret"));
    let entries = count(&observer, "SELECT count(*) FROM pg_stat_statements").await;
    assert!(entries < 60, "{entries}");
}

/// In this database, any statement looks as expensive as one on a long queue.
async fn a_backlog_causes_no_compilation(server: &Postgres) {
    let url = database(server, "compiling").await;
    let observer = client(&url).await;
    let has_counter = "SELECT count(*) FROM pg_attribute WHERE attname = 'jit_functions' AND pg_jit_available()";
    let admin = client(&server.url()).await;
    if count(&admin, has_counter).await == 0 {
        return eprintln!("skipped: this server has no JIT, or does not count it");
    }
    observer.batch_execute("ALTER DATABASE compiling SET jit_above_cost = 0").await.unwrap();
    let pooler = PgBouncer::start(server).await;
    for url in [url, pooler.url("compiling")] {
        let cluster = host::<Import>(PostgresStore::connect(&url).await.unwrap()).await;
        cluster.client(0).durable::<Import>(&1).ask(Request::Send(3)).await.unwrap();
    }
    let compiled = "SELECT count(*) FROM pg_stat_statements WHERE jit_functions > 0 AND query LIKE '%datad\\_%'";
    assert_eq!(count(&admin, compiled).await, 0);
}

async fn an_open_snapshot_is_named_and_costs_one_search_for_a_queue(server: &Postgres) {
    const ROWS: u64 = 500;
    let url = database(server, "dumped").await;
    let cluster = host::<Import>(PostgresStore::connect(&url).await.unwrap()).await;
    let node = cluster.client(0);
    let dump = client(&format!("{url} application_name=nightly-dump")).await;
    dump.batch_execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT 1").await.unwrap();
    for round in 1..=4 {
        node.durable::<Import>(&1).ask(Request::Send(ROWS)).await.unwrap();
        let receiver = node.durable::<Import>(&2);
        eventually("all have arrived", || async { receiver.ask(Request::Read).await == Ok(round * ROWS) }).await;
    }
    let blocks = "SELECT sum(shared_blks_hit + shared_blks_read)::bigint FROM pg_stat_statements, pg_database
        WHERE dbid = pg_database.oid AND datname = 'dumped' AND query LIKE 'WITH input%'";
    let blocks = count(&client(&server.url()).await, blocks).await / (4 * ROWS.cast_signed());
    assert!(blocks < 50, "the saves have touched {blocks} blocks for each message");

    // Before PostgreSQL 15, an idle session keeps its last count of dead rows to itself, so the messages go on.
    eventually("the snapshot is reported", || async {
        node.durable::<Import>(&1).ask(Request::Send(1)).await.unwrap();
        finding(&node, "old_snapshot").await.is_some()
    })
    .await;
    let (_, message) = finding(&node, "old_snapshot").await.unwrap();
    assert!(message.contains("nightly-dump"), "{message}");
    dump.batch_execute("COMMIT").await.unwrap();
    eventually("the report ends", || async { finding(&node, "old_snapshot").await.is_none() }).await;
}

async fn a_failure_is_recorded_in_any_encoding(server: &Postgres) {
    execute(&server.url(), "CREATE DATABASE latin ENCODING 'LATIN1' TEMPLATE template0").await;
    let url = format!("{} dbname=latin client_encoding=UTF8 gssencmode=disable", server.url());
    let store = PostgresStore::connect(&url).await.unwrap();
    let cluster = host::<Import>(store.clone()).await;
    cluster.client(0).durable::<Import>(&1).ask(Request::SendFailure("no 🦀\0".to_owned())).await.unwrap();
    let start = QueueId { actor: Import::NAME, id: String::new(), name: String::new() };
    let recorded = async || store.pending(&start, 0, 1).await.unwrap().pop().unwrap().1.error;
    eventually("it is recorded", || async { recorded().await.is_some() }).await;
    assert!(recorded().await.unwrap().starts_with(r"no \u{1f980}"));
}

/// Both clusters have the same names of nodes, and no name of their own.
async fn a_second_cluster_is_reported<S: Store + Clone>([ours, theirs]: [S; 2]) {
    let production = Cluster::start(2, move |_, node: NodeBuilder| node.durable::<Import>(ours.clone())).await.unwrap();
    let declared = move |_, node: NodeBuilder| node.durable::<Import>(theirs.clone()).shared_stores(true);
    let mut staging = Cluster::start(1, declared).await.unwrap();
    for (node, severity) in [(production.client(1), Severity::Warning), (staging.client(0), Severity::Note)] {
        let is_reported = async || finding(&node, "second_cluster").await.is_some_and(|found| found.0 == severity);
        eventually("the second cluster is reported", is_reported).await;
    }
    staging.stop(0).await;
    let node = production.client(0);
    eventually("the report ends", || async { finding(&node, "second_cluster").await.is_none() }).await;
}
