//! The table: its creation, its grants, its identity, and rows of an earlier release.

use datad_gossip::durable_actors::{MessageStore, MessageSupport, OldState, PostgresStore, StateId, Store, Stored};

use super::{
    assert_conflict, assert_fails, assert_not_applied, id, probe, safety,
    servers::{database, execute, pool},
};
use crate::{
    durable_messages::{Log, assert_only_plain_calls_work},
    postgres::Postgres,
};

#[tokio::test]
async fn a_store_finds_or_creates_its_table() {
    let server = Postgres::without_data(5432);
    let url = server.url();
    let lazy = [PostgresStore::connect_lazy(&url).unwrap(), PostgresStore::with_pool_lazy(pool(&url))];
    for store in &lazy {
        assert_not_applied(probe(store).await, "No such file");
        assert!(store.identity().await.is_err());
    }
    server.create_data();
    server.listen("");
    let (one, other) = tokio::join!(probe(&lazy[0]), probe(&lazy[1]));
    assert_conflict(one);
    assert_conflict(other);

    the_documented_grants_are_sufficient_and_necessary(&server).await;
    identities_differ_between_tables(&server).await;
    rows_of_0_5_0_open_unchanged(&server).await;
    a_connection_limit_fails_no_call(&server).await;
    safety::row_security_gives_an_error_instead_of_hiding_rows(&server).await;
    safety::a_table_in_a_forbidden_schema_is_not_replaced(&server).await;
    safety::only_synchronous_commit_off_is_raised(&server).await;
    safety::a_store_fails_while_its_message_tables_are_unusable(&server).await;

    execute(&url, "DROP TABLE datad_actors").await;
    assert!(lazy[0].load(&id(1)).await.is_err(), "a lost table must not look like empty states");
}

async fn the_documented_grants_are_sufficient_and_necessary(server: &Postgres) {
    let owner = database(server, "restricted").await;
    let url = format!("{owner} user=app");
    execute(&owner, "CREATE ROLE app LOGIN; REVOKE ALL ON SCHEMA public FROM PUBLIC").await;
    assert_fails(PostgresStore::connect(&url).await, "cannot open or create the table datad_actors");

    let (_, rest) = include_str!("../../../docs/stores.md").split_once("```sql\n").unwrap();
    execute(&owner, rest.split_once("```").unwrap().0).await;
    let store = PostgresStore::connect(&url).await.unwrap();
    store.save(&id(1), 0, "x".into()).await.unwrap();
    store.delete(&id(1), 1).await.unwrap();
    let identity = PostgresStore::connect(&owner).await.unwrap().identity().await.unwrap();
    assert!(identity.is_some());
    assert_eq!(store.identity().await.unwrap(), identity);

    let cluster = crate::durable::host::<Log>(store.clone()).await;
    assert_only_plain_calls_work(&cluster.client(0), "cannot be created (permission denied").await;
    let (_, rest) = rest.split_once("```sql\n").unwrap();
    execute(&owner, rest.split_once("```").unwrap().0).await;
    assert_eq!(store.prepare().await.unwrap(), MessageSupport::Available);
    datad_gossip::testing::store_suite(store.clone()).await.unwrap();

    for right in ["SELECT", "INSERT", "UPDATE"] {
        execute(&owner, &format!("REVOKE {right} ON datad_actors FROM app")).await;
        assert_not_applied(probe(&store).await, "permission denied");
        execute(&owner, &format!("GRANT {right} ON datad_actors TO app")).await;
        assert_conflict(probe(&store).await);
    }
    execute(&owner, "REVOKE EXECUTE ON FUNCTION pg_control_system FROM PUBLIC").await;
    assert_eq!(store.identity().await.unwrap(), None);

    let read_only = format!("{url} options='-c default_transaction_read_only=on'");
    let read_only = PostgresStore::connect(&read_only).await.unwrap();
    assert_eq!(read_only.version(&id(1)).await.unwrap(), 2);
    assert_not_applied(probe(&read_only).await, "read-only");
}

async fn identities_differ_between_tables(server: &Postgres) {
    let identity = async |url: &str| PostgresStore::connect(url).await.unwrap().identity().await.unwrap().unwrap();
    let url = database(server, "original").await;
    let original = identity(&url).await;
    execute(&url, "CREATE SCHEMA empty; CREATE SCHEMA other").await;
    assert_eq!(identity(&format!("{url} options='-c search_path=empty,public'")).await, original);
    assert_ne!(identity(&format!("{url} options='-c search_path=other'")).await, original);
    execute(&server.url(), "CREATE DATABASE copy TEMPLATE original").await;
    assert_ne!(identity(&format!("{url} dbname=copy")).await, original);
}

async fn rows_of_0_5_0_open_unchanged(server: &Postgres) {
    #[derive(Default, serde::Serialize, serde::Deserialize)]
    struct Account {
        balance: u64,
    }

    impl datad_gossip::Durable for Account {
        const NAME: &str = "account";
        type Id = u64;
        type Request = u64;
        type Reply = u64;

        async fn handle(&mut self, amount: u64, _: &datad_gossip::durable_actors::Context) -> anyhow::Result<u64> {
            self.balance += amount;
            Ok(self.balance)
        }
    }

    let url = database(server, "released").await;
    execute(&url, include_str!("../../fixtures/durable-actors-0.5.0.sql")).await;
    let store = PostgresStore::connect(&url).await.unwrap();
    let account = |number: u64| StateId { actor: "account", id: number.to_string() };
    for (number, version, balance) in [(1, 1, 5), (2, 42, 1_000_000)] {
        let stored = store.load(&account(number)).await.unwrap();
        let record: OldState = ciborium::from_reader(&stored.state.unwrap()[..]).unwrap();
        assert_eq!(stored.version, version);
        assert_eq!(record.decode::<Account>().unwrap().balance, balance);
    }
    assert_eq!(store.load(&account(3)).await.unwrap(), Stored { version: 2, state: None });
    assert_conflict(store.save(&account(3), 0, "x".into()).await);
    let cluster = crate::durable::host::<Account>(store).await;
    for (number, balance) in [(1, 6), (2, 1_000_001), (3, 1)] {
        assert_eq!(cluster.client(0).durable::<Account>(&number).ask(1).await, Ok(balance));
    }
}

async fn a_connection_limit_fails_no_call(server: &Postgres) {
    execute(&server.url(), "CREATE ROLE limited LOGIN CONNECTION LIMIT 1; GRANT ALL ON datad_actors TO limited").await;
    let store = PostgresStore::connect(&format!("{} user=limited", server.url())).await.unwrap();
    let id = id("limited");
    for version in 0..5 {
        let (saved, read) = tokio::join!(store.save(&id, version, "x".into()), store.version(&id));
        saved.unwrap();
        read.unwrap();
    }
}
