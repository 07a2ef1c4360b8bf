//! Settings and rights of the server that could hide rows, lose commits or stop timers. They run on the server of `setup`.

use std::time::Duration;

use datad_gossip::{
    Durable,
    admin::Finding,
    durable_actors::{MessageStore, MessageSupport, PostgresStore, QueueId, StateId, Store},
};

use super::{
    assert_fails, assert_not_applied, id,
    servers::{both_kinds, client, count, database, execute},
    stored,
};
use crate::{
    common::eventually,
    durable::host,
    durable_messages::{Log, Step},
    postgres::Postgres,
};

const TABLES: [&str; 3] = ["datad_actors", "datad_messages", "datad_outcomes"];

/// Creates a database with all tables, and a role of the same name with the rights to them. Returns the URLs of the owner and the role.
async fn database_with_role(server: &Postgres, name: &str) -> (String, String) {
    let owner = database(server, name).await;
    PostgresStore::connect(&owner).await.unwrap().prepare().await.unwrap();
    execute(&owner, &format!("CREATE ROLE {name} LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO {name}")).await;
    let url = format!("{owner} user={name}");
    (owner, url)
}

fn set_timer(name: &str) -> Step {
    Step::Set(name.to_owned(), Duration::from_secs(3_600), Vec::new())
}

fn all_queues() -> QueueId {
    QueueId { actor: Log::NAME, id: String::new(), name: String::new() }
}

#[track_caller]
fn assert_error<T, E: ToString>(result: Result<T, E>, cause: &str) {
    let error = result.err().expect("it must fail").to_string();
    assert!(error.contains(cause), "expected {cause:?}: {error}");
}

pub(super) async fn row_security_gives_an_error_instead_of_hiding_rows(server: &Postgres) {
    let (owner, url) = database_with_role(server, "secured").await;
    let stores = both_kinds(&url).await;
    let id = id(1);
    stores[0].save(&id, 0, "x".into()).await.unwrap();
    // The store with its own connections prepares this statement before row-level security is enabled.
    stores[0].load(&id).await.unwrap();
    for table in TABLES {
        execute(&owner, &format!("ALTER TABLE {table} ENABLE ROW LEVEL SECURITY")).await;
    }
    for store in &stores {
        assert_error(store.load(&id).await, "BYPASSRLS");
        assert_not_applied(store.save(&id, 1, "y".into()).await, "BYPASSRLS");
        assert_error(store.ids(&id, 1).await, "BYPASSRLS");
        assert_error(store.head(&all_queues(), 1).await, "BYPASSRLS");
        assert_error(store.due(Log::NAME, None, 1).await, "BYPASSRLS");
        assert_error(store.outcome(&id, "key").await, "BYPASSRLS");
        assert_error(store.prepare().await, "BYPASSRLS");
    }
    execute(&owner, "ALTER ROLE secured BYPASSRLS").await;
    for store in &stores {
        assert_eq!(store.prepare().await.unwrap(), MessageSupport::Available);
        assert_eq!(store.load(&id).await.unwrap(), stored(1, "x"));
    }
}

pub(super) async fn a_table_in_a_forbidden_schema_is_not_replaced(server: &Postgres) {
    let (owner, url) = database_with_role(server, "excluded").await;
    execute(&owner, "CREATE SCHEMA excluded AUTHORIZATION excluded; REVOKE ALL ON SCHEMA public FROM PUBLIC").await;
    for options in ["", "options='-c search_path=excluded,PUBLIC'", r#"options='-c search_path="public",excluded'"#] {
        assert_fails(PostgresStore::connect(&format!("{url} {options}")).await, "lacks USAGE on the schema public");
    }
    PostgresStore::connect(&format!("{url} options='-c search_path=excluded'")).await.unwrap();
}

pub(super) async fn only_synchronous_commit_off_is_raised(server: &Postgres) {
    const RECORD: &str = "CREATE TABLE seen (setting text);
        CREATE FUNCTION record() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            INSERT INTO seen VALUES (current_setting('synchronous_commit')); RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER record AFTER INSERT OR UPDATE ON datad_actors INITIALLY DEFERRED
            FOR EACH ROW WHEN (NEW.actor IN ('log', 'test')) EXECUTE FUNCTION record();
        CREATE CONSTRAINT TRIGGER record AFTER DELETE ON datad_messages INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION record()";
    let url = database(server, "hasty").await;
    let observer = client(&url).await;
    let stores = both_kinds(&url).await;
    for store in &stores {
        store.prepare().await.unwrap();
    }
    observer.batch_execute(RECORD).await.unwrap();
    let cluster = host::<Log>(stores[0].clone()).await;
    let actor = StateId { actor: Log::NAME, id: "1".to_owned() };
    // The stores' sessions were opened before each reload of the server's configuration.
    for (configured, expected) in [("off", "on"), ("remote_apply", "remote_apply"), ("local", "local")] {
        observer.batch_execute(&format!("ALTER SYSTEM SET synchronous_commit = {configured}")).await.unwrap();
        observer.batch_execute("SELECT pg_reload_conf(); TRUNCATE seen").await.unwrap();
        let is_loaded = format!("SELECT count(*) WHERE current_setting('synchronous_commit') = '{configured}'");
        eventually("it is loaded", || async { count(&client(&url).await, &is_loaded).await == 1 }).await;
        for (number, store) in stores.iter().enumerate() {
            store.save(&id(format!("{configured}-{number}")), 0, "x".into()).await.unwrap();
            cluster.client(0).durable::<Log>(&1).ask(vec![set_timer("a"), set_timer("b")]).await.unwrap();
            let (_, timer) = store.pending(&all_queues(), 0, 1).await.unwrap().remove(0);
            assert!(store.discard(&actor, timer.id).await.unwrap());
            assert_eq!(store.discard_many(&actor, 9).await.unwrap(), 1);
        }
        let seen = observer.query_one("SELECT array_agg(setting) FROM seen", &[]).await.unwrap();
        assert_eq!(seen.get::<_, Vec<&str>>(0), [expected; 8]);
    }
    observer.batch_execute("ALTER SYSTEM RESET synchronous_commit").await.unwrap();
    observer.batch_execute("SELECT pg_reload_conf()").await.unwrap();
}

pub(super) async fn a_store_fails_while_its_message_tables_are_unusable(server: &Postgres) {
    let (owner, url) = database_with_role(server, "revoked").await;
    let store = PostgresStore::connect(&url).await.unwrap();
    let cluster = host::<Log>(store.clone()).await;
    let node = cluster.client(0);
    node.durable::<Log>(&1).ask(vec![Step::Push(1), set_timer("a")]).await.unwrap();

    execute(&owner, "REVOKE DELETE ON datad_messages FROM revoked").await;
    assert_error(node.durable::<Log>(&1).ask(vec![Step::Delete]).await, "datad_messages");
    let is_reported = |finding: &Finding| finding.kind == "store_failing" && finding.message.contains("lacks DELETE");
    eventually("it is reported", || async { node.check().await.iter().any(is_reported) }).await;
    assert_error(PostgresStore::connect(&url).await.unwrap().prepare().await, "lacks DELETE");
    assert_not_applied(store.delete(&id(1), 0).await, "timers");

    execute(&owner, "GRANT DELETE ON datad_messages TO revoked").await;
    assert_eq!(store.prepare().await.unwrap(), MessageSupport::Available);
    assert_eq!(node.durable::<Log>(&1).ask(vec![Step::Delete]).await, Ok(vec![1]));
    assert!(store.pending(&all_queues(), 0, 1).await.unwrap().is_empty());

    let owners = PostgresStore::connect(&owner).await.unwrap();
    owners.prepare().await.unwrap();
    execute(&owner, "REVOKE CREATE ON SCHEMA public FROM PUBLIC; DROP TABLE datad_outcomes").await;
    assert_error(PostgresStore::connect(&url).await.unwrap().prepare().await, "datad_outcomes cannot be created");
    execute(&owner, "DROP TABLE datad_messages").await;
    for _ in 0..2 {
        assert_error(owners.prepare().await, "datad_messages has disappeared");
    }
}
