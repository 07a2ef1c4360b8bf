//! Several hosts, standbys and a failover.

use datad_gossip::durable_actors::{MessageStore, PostgresStore, Store};
use tokio::net::TcpListener;

use super::{
    assert_conflict, assert_fails, assert_not_applied, id, probe,
    servers::{PgBouncer, execute, pool},
    stored,
};
use crate::postgres::Postgres;

#[tokio::test]
async fn stores_use_only_the_primary_and_follow_a_failover() {
    let primary = Postgres::start();
    let direct = PostgresStore::connect(&primary.url()).await.unwrap();
    let identity = direct.identity().await.unwrap();
    direct.save(&id("replicated"), 0, "x".into()).await.unwrap();

    // The standby has no connection to the primary, so it stays behind.
    let standby = Postgres::without_data(5432);
    standby.run("pg_basebackup", &["--pgdata=data", "--no-sync", "--checkpoint=fast", "--dbname", &primary.url()]);
    std::fs::write(standby.path().join("data/standby.signal"), "").unwrap();
    standby.listen("");
    direct.save(&id("new"), 0, "x".into()).await.unwrap();

    let pooler = PgBouncer::start(&standby).await;
    for url in [standby.url(), pooler.url("postgres")] {
        assert_fails(PostgresStore::connect(&url).await, "standby");
        assert_fails(PostgresStore::with_pool(pool(&url)).await, "standby");
    }
    a_store_refuses_a_server_that_becomes_a_standby(&primary, &standby).await;

    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!(
        "host=127.0.0.1,{},{} port={},5432,5432 user=test dbname=postgres connect_timeout=3600",
        standby.path().display(),
        primary.path().display(),
        silent.local_addr().unwrap().port()
    );
    let store = PostgresStore::connect(&url).await.unwrap();
    assert_eq!(store.load(&id("new")).await.unwrap(), stored(1, "x"));
    assert_eq!(store.identity().await.unwrap(), identity);

    // The former primary stays up, but is read-only for new connections.
    standby.run("pg_ctl", &["promote"]);
    execute(&primary.url(), "ALTER SYSTEM SET default_transaction_read_only = on").await;
    primary.crash();
    assert_eq!(store.load(&id("replicated")).await.unwrap(), stored(1, "x"));
    assert_conflict(probe(&store).await);
    assert_eq!(store.identity().await.unwrap(), identity);

    let unrelated = Postgres::start();
    assert_ne!(PostgresStore::connect(&unrelated.url()).await.unwrap().identity().await.unwrap(), identity);
}

/// The pool's host is a symbolic link, which first points to the primary's socket folder.
async fn a_store_refuses_a_server_that_becomes_a_standby(primary: &Postgres, standby: &Postgres) {
    let link = primary.path().join("link");
    std::os::unix::fs::symlink(primary.path(), &link).unwrap();
    let pool = pool(&format!("host={} user=test dbname=postgres", link.display()));
    let store = PostgresStore::with_pool(pool.clone()).await.unwrap();
    std::fs::remove_file(&link).unwrap();
    std::os::unix::fs::symlink(standby.path(), &link).unwrap();
    pool.retain(|_, _| false);
    let errors = [
        store.load(&id("replicated")).await.unwrap_err(),
        store.version(&id("new")).await.unwrap_err(),
        store.ids(&id(""), 1).await.unwrap_err(),
        store.identity().await.unwrap_err(),
        store.prepare().await.unwrap_err(),
    ];
    for error in errors {
        assert!(error.to_string().contains("standby"), "{error}");
    }
    assert_not_applied(probe(&store).await, "read-only");
}
