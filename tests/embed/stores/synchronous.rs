//! A synchronous standby that is away. Nothing that it lacks may be acknowledged or shown, and the waiting sessions stay few.

use std::time::Duration;

use datad_gossip::{
    Durable, DurableError,
    admin::Finding,
    durable_actors::{Context, PostgresStore, SaveError, Store, deadpool_postgres::tokio_postgres::Client},
};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::{task::JoinSet, time::Instant};

use super::{
    assert_not_applied, id,
    servers::{PgBouncer, client, count, execute},
    stored,
};
use crate::{common::eventually, durable::host, postgres::Postgres};

#[derive(Default, Serialize, Deserialize)]
struct Account(u64);

impl Durable for Account {
    const NAME: &str = "account";
    type Id = u64;
    type Request = u64;
    type Reply = u64;

    async fn handle(&mut self, amount: u64, _: &Context) -> anyhow::Result<u64> {
        self.0 += amount;
        Ok(self.0)
    }
}

/// Returns a primary and its synchronous standby.
async fn pair() -> (Postgres, Postgres) {
    let primary = Postgres::start();
    let standby = Postgres::without_data(5432);
    standby
        .run("pg_basebackup", &["--pgdata=data", "--no-sync", "--checkpoint=fast", "-R", "--dbname", &primary.url()]);
    standby.listen("");
    execute(&primary.url(), "ALTER SYSTEM SET synchronous_standby_names = '*'").await;
    execute(&primary.url(), "SELECT pg_reload_conf()").await;
    let observer = client(&primary.url()).await;
    let synchronous = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'";
    eventually("the standby is synchronous", || async { count(&observer, synchronous).await == 1 }).await;
    (primary, standby)
}

async fn waiting(observer: &Client) -> i64 {
    count(observer, "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'").await
}

#[tokio::test]
async fn a_promotion_loses_nothing_that_was_acknowledged_or_shown() {
    let (primary, standby) = pair().await;
    let url = format!("host={},{} user=test dbname=postgres", primary.path().display(), standby.path().display());
    let store = PostgresStore::connect(&url).await.unwrap();
    let cluster = host::<Account>(store.clone()).await;
    let account = cluster.client(0).durable::<Account>(&1);
    assert_eq!(account.ask_once("first", 1).await, Ok(1));
    store.save(&id("plain"), 0, "old".into()).await.unwrap();

    standby.run("pg_ctl", &["stop"]);
    let observer = client(&primary.url()).await;
    let unanswered = async {
        eventually("the deposit waits", || async { waiting(&observer).await == 1 }).await;
        let saved = store.save(&id("plain"), 1, "new".into()).await;
        assert!(matches!(saved, Err(SaveError::Unknown(_))), "{saved:?}");
        assert_eq!(store.load(&id("plain")).await.unwrap(), stored(1, "old"));
        assert_eq!(account.ask(0).await, Ok(1));
        assert_not_applied(store.save(&id("plain"), 1, "again".into()).await, "synchronous standby");
        let names_standby = |finding: &Finding| finding.kind == "store_failing" && finding.message.contains("standby");
        eventually("it is reported", || async { cluster.client(0).check().await.iter().any(names_standby) }).await;
    };
    tokio::select! {
        result = account.ask_once("second", 100) => panic!("{result:?}"),
        () = unanswered => assert_eq!(waiting(&observer).await, 2),
    }

    primary.run("pg_ctl", &["stop", "--mode=immediate"]);
    standby.listen("");
    standby.run("pg_ctl", &["promote"]);
    eventually("the deposit is repeated", || async { account.ask_once("second", 100).await == Ok(101) }).await;
    assert_eq!(store.save(&id("plain"), 1, "new".into()).await.unwrap(), 2);
}

#[tokio::test]
async fn further_writes_fail_at_once_while_commits_wait_for_the_standby() {
    let (primary, standby) = pair().await;
    let pooler = PgBouncer::with_pool_size(&primary, 8).await;
    let direct = PostgresStore::connect(&primary.url()).await.unwrap();
    let pooled = PostgresStore::connect(&pooler.url("postgres")).await.unwrap();
    let observer = client(&primary.url()).await;
    standby.run("pg_ctl", &["stop"]);
    let mut saves = JoinSet::new();
    for (number, store) in (0..).zip([[&direct; 4], [&pooled; 4]].concat()) {
        let store = store.clone();
        saves.spawn(async move { store.save(&id(number), 0, "x".into()).await });
        eventually("it waits", || async { waiting(&observer).await > number }).await;
    }
    for result in saves.join_all().await {
        assert!(matches!(result, Err(SaveError::Unknown(_))), "{result:?}");
    }
    for store in [&direct, &pooled] {
        assert_not_applied(store.save(&id("later"), 0, "x".into()).await, "synchronous standby");
        assert_eq!(store.version(&id(0)).await.unwrap(), 0);
    }
    assert_eq!(waiting(&observer).await, 8);

    standby.listen("");
    for (name, store) in [("direct", &direct), ("pooled", &pooled)] {
        eventually("writes work", || async { store.save(&id(name), 0, "x".into()).await.is_ok() }).await;
    }
    assert_eq!(direct.load(&id(0)).await.unwrap(), stored(1, "x"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it takes over three minutes; tests/long runs it"]
async fn a_thousand_actors_leave_few_sessions_while_the_standby_is_away() {
    const ACTORS: u64 = 1_000;
    join_all([false, true].map(async |is_pooled| {
        let (primary, standby) = pair().await;
        let pooler = PgBouncer::start(&primary).await;
        let url = if is_pooled { pooler.url("postgres") } else { primary.url() };
        let cluster = host::<Account>(PostgresStore::connect(&url).await.unwrap()).await;
        let accounts = Vec::from_iter((0..ACTORS).map(|id| cluster.client(0).durable::<Account>(&id)));
        for result in join_all(accounts.iter().map(|account| account.ask_once("first", 1))).await {
            assert_eq!(result, Ok(1));
        }
        let observer = client(&primary.url()).await;
        standby.run("pg_ctl", &["stop"]);
        let mut callers = JoinSet::new();
        for account in accounts.clone() {
            callers.spawn(async move {
                loop {
                    match account.ask_once("second", 100).await {
                        Err(DurableError::NotApplied(_) | DurableError::Unknown(_)) => {}
                        result => return result,
                    }
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            });
        }
        let until = Instant::now() + Duration::from_secs(180);
        while Instant::now() < until {
            let sessions = "SELECT count(*) FROM pg_stat_activity WHERE usename = 'test' AND pid <> pg_backend_pid() \
                AND backend_type = 'client backend'";
            let sessions = count(&observer, sessions).await;
            assert!(sessions <= 16, "{sessions} sessions; through a pooler: {is_pooled}");
            assert!(callers.try_join_next().is_none(), "no deposit can be acknowledged");
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        standby.listen("");
        for result in callers.join_all().await {
            assert_eq!(result, Ok(101));
        }
    }))
    .await;
}
