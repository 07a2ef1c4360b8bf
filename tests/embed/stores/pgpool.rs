//! Pgpool-II, which balances reads between a primary and a standby that is behind.

use std::{fs::File, io::Write, path::Path, process::Child};

use datad_gossip::{
    durable_actors::{MessageStore, MessageSupport, PostgresStore, Store},
    testing::store_suite,
};
use rustix::process::{Pid, Signal, kill_process};
use tokio::net::UnixStream;

use super::{
    assert_fails, id, race_for_counters,
    servers::{both_kinds, client, count, database, execute, pool},
    stored,
};
use crate::{
    common::eventually,
    durable::host,
    durable_messages::{Log, Step},
    postgres::Postgres,
};

const PORT: u16 = 9999;

/// The primary's number among the backends, and further settings. If the primary is the last, a connection passes for a direct one.
/// With a list of functions, Pgpool-II does not look up which ones are volatile.
const CONFIGURATIONS: [(usize, &str); 5] = [
    (0, ""),
    (1, ""),
    (1, "write_function_list = 'nextval,setval'\ndisable_load_balance_on_write = off"),
    (0, "statement_level_load_balance = on\nallow_sql_comments = on\nmemory_cache_enabled = on"),
    (1, "allow_sql_comments = on\nwrite_function_list = 'pg_is_in_recovery'"),
];

struct Pgpool {
    process: Child,
    url: String,
}

impl Pgpool {
    /// Starts it so that it sends all reads that it may to the standby.
    async fn start(primary: &Postgres, standby: &Postgres, (primary_number, further_settings): (usize, &str)) -> Self {
        let standby_number = 1 - primary_number;
        let folder = primary.path().display();
        let settings = format!(
            "backend_clustering_mode = streaming_replication\nlisten_addresses = ''\nport = {PORT}\nnum_init_children = 80\n\
             socket_dir = '{folder}'\nunix_socket_directories = '{folder}'\npcp_listen_addresses = ''\npcp_socket_dir = '{folder}'\n\
             pid_file_name = '{folder}/pgpool.pid'\nlogdir = '{folder}'\nmemqcache_oiddir = '{folder}/oids'\npool_passwd = ''\n\
             sr_check_user = 'test'\nbackend_hostname{primary_number} = '{folder}'\nbackend_hostname{standby_number} = '{}'\n\
             backend_port0 = 5432\nbackend_port1 = 5432\nbackend_weight{primary_number} = 0\nbackend_weight{standby_number} = 1\n\
             log_min_messages = fatal\n{further_settings}\n",
            standby.path().display()
        );
        std::fs::write(primary.path().join("pgpool.conf"), settings).unwrap();
        let mut command = primary.command(Path::new("/usr/sbin/pgpool"));
        command.args(["--dont-detach", "--discard-status", "--config-file", "pgpool.conf"]);
        let process = command.spawn().expect("tests/long installs Pgpool-II");
        let pgpool = Self { process, url: format!("host={folder} port={PORT} user=test") };
        let socket = primary.path().join(format!(".s.PGSQL.{PORT}"));
        eventually("Pgpool-II listens", || async { UnixStream::connect(&socket).await.is_ok() }).await;
        // Until it has found the primary, it sends everything to the first backend. It never balances a read of the catalog.
        let url = format!("{} dbname=postgres", pgpool.url);
        let on_primary = "SELECT count(*) FROM pg_database WHERE oid = 1 AND NOT pg_is_in_recovery()";
        eventually("it knows the primary", || async { count(&client(&url).await, on_primary).await == 1 }).await;
        pgpool
    }
}

impl Drop for Pgpool {
    fn drop(&mut self) {
        // With this signal, it ends its children, and does not wait for their clients.
        let _ = kill_process(Pid::from_child(&self.process), Signal::INT);
        let _ = self.process.wait();
    }
}

#[tokio::test]
#[ignore = "it needs Pgpool-II; tests/long runs it"]
async fn stores_read_only_the_primary_behind_pgpool() {
    let primary = Postgres::start();
    execute(&primary.url(), "CREATE ROLE app LOGIN; CREATE TABLE control (number int)").await;
    for number in 0..2 * CONFIGURATIONS.len() {
        let url = database(&primary, &format!("shop{number}")).await;
        execute(&url, "GRANT ALL ON SCHEMA public TO app").await;
    }
    // The standby has the databases, but applies no later commit while the test runs.
    let standby = Postgres::without_data(5432);
    standby
        .run("pg_basebackup", &["--pgdata=data", "--no-sync", "--checkpoint=fast", "-R", "--dbname", &primary.url()]);
    let mut file = File::options().append(true).open(standby.path().join("data/postgresql.conf")).unwrap();
    writeln!(file, "recovery_min_apply_delay = '1h'").unwrap();
    standby.listen("");
    execute(&primary.url(), "INSERT INTO control VALUES (1)").await;

    for (number, settings) in CONFIGURATIONS.into_iter().enumerate() {
        let pgpool = Pgpool::start(&primary, &standby, settings).await;
        let control = client(&format!("{} dbname=postgres", pgpool.url)).await;
        assert_eq!(count(&control, "SELECT count(*) FROM control").await, 0, "a plain read goes to the standby");
        for kind in 0..2 {
            let name = format!("shop{}", 2 * number + kind);
            let url = format!("{} dbname={name} user=app", pgpool.url);
            let store = both_kinds(&url).await[kind].clone();
            check_store(store, &format!("{} dbname={name}", primary.url())).await;
        }
    }
    let log = standby.log();
    assert!(!log.contains("ERROR"), "{log}");
    reads_that_go_to_the_standby_fail(&primary, &standby).await;
}

/// With these settings, a transaction begins on the primary, and its read runs on the standby.
async fn reads_that_go_to_the_standby_fail(primary: &Postgres, standby: &Postgres) {
    let settings = "allow_sql_comments = on\nwrite_function_list = 'nextval'";
    let pgpool = Pgpool::start(primary, standby, (0, settings)).await;
    let url = format!("{} dbname=postgres", pgpool.url);
    assert_fails(PostgresStore::connect(&url).await, "standby");
    assert_fails(PostgresStore::with_pool(pool(&url)).await, "standby");
}

/// The standby lacks the tables, so any statement fails there.
async fn check_store<S: Store + MessageStore + Clone>(store: S, owner: &str) {
    assert_eq!(store.prepare().await.unwrap(), MessageSupport::Available);
    assert!(store.identity().await.unwrap().is_some());
    store_suite(store.clone()).await.unwrap();
    race_for_counters([store.clone(), store.clone()]).await;
    for (record, former) in [("a", None), ("b", Some("a".into()))] {
        assert_eq!(store.swap_heartbeat(&id("heartbeat"), record.into()).await.unwrap(), former);
    }

    let cluster = host::<Log>(store.clone()).await;
    for actor in 0..24 {
        let log = cluster.client(0).durable::<Log>(&actor);
        for _ in 0..2 {
            assert_eq!(log.ask_once("deposit", vec![Step::Push(1)]).await, Ok(vec![1]));
        }
    }

    // The settings must reach the server that runs the statement.
    let id = id("hidden");
    store.save(&id, 0, "x".into()).await.unwrap();
    assert_eq!(store.load(&id).await.unwrap(), stored(1, "x"));
    execute(owner, "ALTER TABLE datad_actors ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY").await;
    for error in [store.load(&id).await.unwrap_err(), store.ids(&id, 1).await.unwrap_err()] {
        assert!(error.to_string().contains("BYPASSRLS"), "{error}");
    }
}
