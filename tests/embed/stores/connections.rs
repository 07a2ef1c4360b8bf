//! Poolers, locked tables, dead connections and changing runtimes.

use std::time::Duration;

use datad_gossip::{
    durable_actors::{PostgresStore, SaveError, Store},
    testing::store_suite,
};
use futures::future::join_all;
use tokio::task::JoinSet;

use super::{
    assert_not_applied, id, race_for_counters,
    servers::{PgBouncer, Relay, blocked, both_kinds, client, count, database, pool},
    stored,
};
use crate::{common::eventually, postgres::Postgres};

#[tokio::test]
async fn stores_work_behind_pgbouncer_and_leave_no_session_state() {
    let server = Postgres::start();
    let pooler = PgBouncer::start(&server).await;
    let url = pooler.url("postgres");
    let stores = both_kinds(&url).await;
    store_suite(stores[0].clone()).await.unwrap();
    race_for_counters(stores.clone()).await;

    let direct = PostgresStore::connect(&server.url()).await.unwrap();
    assert_eq!(stores[1].identity().await.unwrap(), direct.identity().await.unwrap());
    let other_user = client(&url).await;
    let changed = "SELECT count(*) FROM pg_settings WHERE context = 'user' AND setting <> reset_val AND name <> 'application_name'";
    for _ in 0..3 {
        assert_eq!(count(&other_user, changed).await, 0);
        assert_eq!(count(&other_user, "SELECT count(*) FROM pg_prepared_statements").await, 0);
    }

    // The other user leaves its own search path in all sessions of the pooler.
    let id = id("public");
    direct.save(&id, 0, "x".into()).await.unwrap();
    other_user
        .batch_execute("CREATE SCHEMA tenant; CREATE TABLE tenant.datad_actors (LIKE datad_actors)")
        .await
        .unwrap();
    for path in ["tenant", "''"] {
        for _ in 0..6 {
            other_user.batch_execute(&format!("SET search_path = {path}")).await.unwrap();
        }
        for store in &stores {
            assert_eq!(store.load(&id).await.unwrap(), stored(1, "x"));
        }
    }
}

/// The checks mostly wait for timeouts, so they run together, each in its own database.
#[tokio::test]
async fn locked_tables_and_dead_connections_have_bounded_effects() {
    let server = Postgres::start();
    let pooler = PgBouncer::start(&server).await;
    let direct = database(&server, "direct").await;
    let pooled = database(&server, "pooled").await;
    let patient = database(&server, "patient").await;
    let crowded = database(&server, "crowded").await;
    let pooler_url = pooler.url("pooled");
    PostgresStore::connect(&server.url()).await.unwrap();
    tokio::join!(
        the_server_ends_abandoned_statements(&direct, &direct),
        the_server_ends_abandoned_statements(&pooler_url, &pooled),
        the_server_ends_a_blocked_write_while_reads_go_on(&patient),
        impatient_callers_use_a_bounded_number_of_connections(&crowded),
        one_dead_connection_condemns_the_others(&server),
        dead_connections_are_replaced_while_all_writes_are_unanswered(&server),
        a_paused_node_loses_its_row_locks(&server),
    );
    assert!(!server.log().contains("due to user request"), "a cancellation could end the wait for a standby");
}

async fn the_server_ends_abandoned_statements(store_url: &str, direct_url: &str) {
    let holder = client(direct_url).await;
    let observer = client(direct_url).await;
    for (number, store) in both_kinds(store_url).await.into_iter().enumerate() {
        let id = id(number);
        holder.batch_execute("BEGIN; LOCK TABLE datad_actors").await.unwrap();
        tokio::select! {
            results = async { tokio::join!(store.save(&id, 0, "x".into()), store.load(&id)) } => panic!("{results:?}"),
            () = eventually("both wait", || async { blocked(&observer).await == 2 }) => {}
        }
        eventually("both have ended", || async { blocked(&observer).await == 0 }).await;
        holder.batch_execute("COMMIT").await.unwrap();
        assert_eq!(store.save(&id, 0, "y".into()).await.unwrap(), 1);
    }
}

async fn the_server_ends_a_blocked_write_while_reads_go_on(url: &str) {
    let store = PostgresStore::connect(url).await.unwrap();
    let holder = client(url).await;
    let observer = client(url).await;
    holder.batch_execute("BEGIN; LOCK TABLE datad_actors IN SHARE MODE").await.unwrap();
    let id = id("blocked");
    let read = async {
        eventually("the write waits", || async { blocked(&observer).await == 1 }).await;
        assert_eq!(store.version(&id).await.unwrap(), 0);
        assert_eq!(blocked(&observer).await, 1);
    };
    let (write, ()) = tokio::join!(store.save(&id, 0, "x".into()), read);
    assert_not_applied(write, "statement timeout");
}

async fn impatient_callers_use_a_bounded_number_of_connections(url: &str) {
    let store = PostgresStore::connect(url).await.unwrap();
    let holder = client(url).await;
    let observer = client(url).await;
    holder.batch_execute("BEGIN; LOCK TABLE datad_actors").await.unwrap();
    for number in 0..60 {
        let id = id(number);
        let calls = async { tokio::join!(store.save(&id, 0, "x".into()), store.load(&id)) };
        assert!(tokio::time::timeout(Duration::from_millis(50), calls).await.is_err());
        assert!(blocked(&observer).await <= 16);
    }
}

async fn one_dead_connection_condemns_the_others(server: &Postgres) {
    let relay = Relay::start(server).await;
    let url = relay.url("postgres");
    let holder = client(&server.url()).await;
    let observer = client(&server.url()).await;
    let stores = [both_kinds(&url).await, both_kinds(&url).await].concat();
    // Blocked statements make each store open several connections.
    holder.batch_execute("BEGIN; LOCK TABLE datad_actors").await.unwrap();
    let mut saves = JoinSet::new();
    for number in 0..3 * stores.len() {
        let store = stores[number % stores.len()].clone();
        saves.spawn(async move { store.save(&id(number), 0, "x".into()).await.unwrap() });
        eventually("it waits", || async { blocked(&observer).await > number as i64 }).await;
    }
    holder.batch_execute("COMMIT").await.unwrap();
    saves.join_all().await;

    relay.silence();
    let checks = stores.iter().enumerate().map(async |(number, store)| {
        if number < 2 {
            assert_eq!(store.load(&id(number)).await.unwrap(), stored(1, "x"), "a read is retried");
        } else {
            let first = store.save(&id(format!("first-{number}")), 0, "x".into()).await;
            assert!(matches!(first, Ok(1) | Err(SaveError::Unknown(_))), "{first:?}");
        }
        for version in 1..5 {
            store.save(&id(number), version, "x".into()).await.unwrap();
        }
    });
    join_all(checks).await;
}

async fn dead_connections_are_replaced_while_all_writes_are_unanswered(server: &Postgres) {
    let url = database(server, "failover").await;
    let relay = Relay::start(server).await;
    let store = PostgresStore::connect(&relay.url("failover")).await.unwrap();
    let holder = client(&url).await;
    let observer = client(&url).await;
    holder.batch_execute("BEGIN; LOCK TABLE datad_actors").await.unwrap();
    let mut saves = JoinSet::new();
    for number in 0..4 {
        let store = store.clone();
        saves.spawn(async move { store.save(&id(number), 0, "x".into()).await });
        eventually("it waits", || async { blocked(&observer).await > number }).await;
    }
    relay.silence();
    holder.batch_execute("COMMIT").await.unwrap();
    assert_eq!(store.save(&id("later"), 0, "x".into()).await.unwrap(), 1);
    for result in saves.join_all().await {
        assert!(matches!(result, Err(SaveError::Unknown(_))), "{result:?}");
    }
}

async fn a_paused_node_loses_its_row_locks(server: &Postgres) {
    let url = database(server, "paused").await;
    let healthy = PostgresStore::connect(&url).await.unwrap();
    let relay = Relay::start(server).await;
    let paused = PostgresStore::with_pool(pool(&relay.url("paused"))).await.unwrap();
    let observer = client(&url).await;
    let id = id("contested");
    healthy.save(&id, 0, "x".into()).await.unwrap();
    relay.withhold_next_commit();
    let takeover = async {
        let holders = "SELECT count(*) FROM pg_stat_activity WHERE datname = 'paused' AND backend_xid IS NOT NULL";
        eventually("the row is locked", || async { count(&observer, holders).await == 1 }).await;
        healthy.save(&id, 1, "healthy".into()).await.unwrap();
    };
    let (withheld, ()) = tokio::join!(paused.save(&id, 1, "paused".into()), takeover);
    assert!(withheld.is_err());
    assert_eq!(healthy.load(&id).await.unwrap(), stored(2, "healthy"));
}

#[test]
fn a_store_works_on_several_runtimes_in_turn() {
    let server = Postgres::start();
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let idle = runtime();
    for (number, store) in idle.block_on(both_kinds(&server.url())).into_iter().enumerate() {
        let id = id(number);
        idle.block_on(store.save(&id, 0, "x".into())).unwrap();
        runtime().block_on(store.save(&id, 1, "x".into())).unwrap();
        runtime().block_on(store.save(&id, 2, "x".into())).unwrap();
        assert_eq!(idle.block_on(store.version(&id)).unwrap(), 3);
    }
}
