//! What an application does in its own database: it sends messages in transactions, and queries summaries.

use std::{path::Path, time::Duration};

use datad_gossip::{
    Client, durable,
    durable_actors::{
        Context, MessageSource, PostgresStore, PreparedMessage, SentMessage, SqliteStore, StateId, Store,
        deadpool_postgres::tokio_postgres::SimpleQueryMessage,
    },
    testing::Cluster,
};
use futures::future::{join_all, try_join_all};
use serde::{Deserialize, Serialize};

use super::{
    assert_fails,
    servers::{PgBouncer, client, count, database, execute},
};
use crate::{
    common::eventually,
    durable::host,
    durable_time::{Job, assert_dates_work},
    postgres::Postgres,
};

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Plan {
    name: String,
    pub(crate) changes: u64,
}

#[durable(name = "plan", id = u64)]
impl Plan {
    #[summary]
    fn summary(&self) -> impl Serialize {
        assert_ne!(self.name, "panic");
        serde_json::json!({ "name": self.name, "changes": self.changes })
    }

    pub(crate) async fn choose(&mut self, name: String) {
        self.name = name;
        self.changes += 1;
    }

    async fn remind(&self, context: &Context) -> anyhow::Result<()> {
        Ok(context.timer::<Self>("remind", Duration::from_hours(1)).changes()?)
    }

    async fn fail(&mut self) -> anyhow::Result<()> {
        self.name.clear();
        anyhow::bail!("it fails")
    }

    async fn delete(&self, context: &Context) {
        context.delete();
    }

    async fn changes(&self) -> u64 {
        self.changes
    }
}

#[derive(Serialize)]
struct OldId {
    number: u64,
}

#[derive(Serialize)]
struct NewId {
    serial: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Order(u64);

#[durable(name = "order", id = OldId)]
impl Order {
    async fn add(&mut self) {
        self.0 += 1;
    }
}

#[derive(Default, Serialize, Deserialize)]
struct ChangedOrder(u64);

#[durable(name = "order", id = NewId)]
impl ChangedOrder {
    async fn add(&mut self) {
        self.0 += 1;
    }
}

/// The application's access to its database.
#[derive(Clone, Copy)]
pub(super) enum Database<'a> {
    Postgres(&'a str),
    Sqlite(&'a Path),
}

impl Database<'_> {
    /// Returns the first column.
    pub(super) async fn query(self, sql: &str) -> Vec<Option<String>> {
        match self {
            Self::Postgres(url) => {
                let messages = client(url).await.simple_query(sql).await.unwrap();
                let text = |message| match message {
                    SimpleQueryMessage::Row(row) => Some(row.get(0).map(str::to_owned)),
                    _ => None,
                };
                messages.into_iter().filter_map(text).collect()
            }
            Self::Sqlite(file) => {
                let connection = rusqlite::Connection::open(file).unwrap();
                let mut statement = connection.prepare(sql).unwrap();
                statement.query_map((), |row| row.get(0)).unwrap().map(Result::unwrap).collect()
            }
        }
    }

    async fn name_of(self, id: u64) -> Vec<Option<String>> {
        self.query(&format!("SELECT summary->>'name' FROM datad_summaries WHERE actor = 'plan' AND id = '{id}'")).await
    }

    pub(super) async fn send(self, message: &PreparedMessage, commits: bool) -> anyhow::Result<SentMessage> {
        match self {
            Self::Postgres(url) => {
                let mut client = client(url).await;
                let transaction = client.transaction().await?;
                let sent = message.send_in_postgres(&transaction).await?;
                if commits {
                    transaction.commit().await?
                } else {
                    transaction.rollback().await?
                }
                Ok(sent)
            }
            Self::Sqlite(file) => {
                let mut connection = rusqlite::Connection::open(file)?;
                let transaction = connection.transaction()?;
                let sent = message.send_in_sqlite(&transaction)?;
                if commits {
                    transaction.commit()?
                } else {
                    transaction.rollback()?
                }
                Ok(sent)
            }
        }
    }
}

fn choose(id: u64, name: &str) -> PreparedMessage {
    PreparedMessage::to::<Plan>(&id).choose(name.to_owned()).unwrap()
}

fn named(name: &str) -> [Option<String>; 1] {
    [Some(name.to_owned())]
}

async fn finding(client: &Client, kind: &str) -> String {
    client.check().await.into_iter().find(|one| one.kind == kind).map(|one| one.message).unwrap_or_default()
}

async fn check_all(database: Database<'_>, store: impl Store + Clone) {
    assert_fails(
        database.send(&choose(1, "a"), true).await,
        if matches!(database, Database::Sqlite(_)) { "ever hosted" } else { "datad_messages" },
    );
    let (cluster, jobs, orders) =
        tokio::join!(host::<Plan>(store.clone()), host::<Job>(store.clone()), host::<Order>(store.clone()));
    // These wait for the first writes of their hosts.
    Plan::at(&cluster.client(0), &0).changes().await.unwrap();
    eventually("the type is known", async || database.send(&choose(1, "a"), false).await.is_ok()).await;
    let unhosted = PreparedMessage::new::<crate::durable_messages::Log>(&1, Vec::new()).unwrap();
    assert_fails(database.send(&unhosted, true).await, "no node has ever hosted the durable type log");

    messages_take_effect_only_if_they_commit(database, &cluster.client(0)).await;
    summaries_follow_each_reply(database, &cluster.client(0)).await;
    a_refused_summary_fails_no_call(database, &cluster.client(0)).await;
    outdated_summaries_are_null_until_a_refresh(database, &cluster.client(0), &store).await;
    assert_dates_work(&jobs).await;
    a_message_to_a_changed_id_waits(database, &orders).await;
}

async fn messages_take_effect_only_if_they_commit(database: Database<'_>, client: &Client) {
    let plan = Plan::at(client, &1);
    let later = database.send(&choose(1, "later").due(Duration::from_hours(1)).unwrap(), true).await.unwrap();
    client.hint(&later);
    client.hint(&database.send(&choose(1, "rolled back"), false).await.unwrap());
    let message = choose(1, "'é' \\x00");
    database.send(&message, true).await.unwrap();
    client.hint(&database.send(&message.due(std::time::UNIX_EPOCH).unwrap(), true).await.unwrap());
    eventually("both take effect", async || plan.pending(None).await.unwrap().items.len() == 1).await;
    assert_eq!((plan.changes().await.unwrap(), database.name_of(1).await), (2, named("'é' \\x00").into()));

    let pending = plan.pending(None).await.unwrap().items.remove(0);
    assert_eq!((pending.id, &pending.from), (later.id(), &MessageSource::Transaction));
    assert_eq!(pending.due, pending.created + Duration::from_hours(1));
    assert!(plan.discard(later.id()).await.unwrap());
}

async fn summaries_follow_each_reply(database: Database<'_>, client: &Client) {
    let plan = Plan::at(client, &2);
    plan.remind().await.unwrap();
    assert_eq!(database.name_of(2).await, []);
    plan.choose("a".to_owned()).await.unwrap();
    assert_eq!(database.name_of(2).await, named("a"));
    plan.choose("b".to_owned()).once("1").await.unwrap();
    plan.remind().await.unwrap();
    plan.fail().once("2").await.unwrap_err();
    assert_eq!(database.name_of(2).await, named("b"));
    plan.delete().await.unwrap();
    assert_eq!(
        database.query("SELECT CAST(summary AS text) FROM datad_actors WHERE actor = 'plan' AND id = '2'").await,
        [None]
    );
    assert_eq!(database.query("SELECT actor FROM datad_summaries").await, named("plan"));
}

async fn a_refused_summary_fails_no_call(database: Database<'_>, client: &Client) {
    database.query("CREATE UNIQUE INDEX names ON datad_actors ((summary->>'name')) WHERE actor = 'plan'").await;
    Plan::at(client, &10).choose("taken".to_owned()).await.unwrap();
    Plan::at(client, &11).choose("earlier".to_owned()).await.unwrap();
    let names = ["taken", "taken", "panic", "a\0b", "free"];
    try_join_all((11..).zip(names).map(|(id, name)| Plan::at(client, &id).choose(name.to_owned()).into_future()))
        .await
        .unwrap();
    let found = join_all((11..=15).map(|id| database.name_of(id))).await.concat();
    let with_nul = matches!(database, Database::Sqlite(_)).then(|| "a\0b".to_owned());
    assert_eq!(found, [None, None, None, with_nul, Some("free".to_owned())]);

    client.hint(&database.send(&choose(15, "taken"), true).await.unwrap());
    eventually("the message takes effect", async || database.name_of(15).await == [None]).await;
    assert_eq!(Plan::at(client, &15).changes().await.unwrap(), 2);
    for id in 10..=15 {
        Plan::at(client, &id).delete().await.unwrap();
    }
}

async fn outdated_summaries_are_null_until_a_refresh(database: Database<'_>, client: &Client, store: &impl Store) {
    Plan::at(client, &20).choose("first".to_owned()).await.unwrap();
    let id = |number: u64| StateId { actor: "plan", id: number.to_string() };
    let state = store.load(&id(20)).await.unwrap().state.unwrap();
    // Save as release 0.7.0 does, without a summary.
    store.save(&id(20), 1, state.clone()).await.unwrap();
    try_join_all((100..400).map(async |number| store.save(&id(number), 0, state.clone()).await)).await.unwrap();
    let _ = Plan::at(client, &20).changes().await;
    Plan::at(client, &20).remind().await.unwrap();
    assert_eq!(database.name_of(20).await, [None]);

    let refreshed = client.durable_actors::<Plan>().refresh_summaries().await.unwrap();
    assert_eq!((refreshed.written, refreshed.failed), (2, 300), "the index takes each name once");
    eventually("they are counted", async || {
        let message = finding(client, "summaries_missing").await;
        message.contains("for 300 actors") && message.to_lowercase().contains("unique")
    })
    .await;
    database.query("DROP INDEX names").await;
    assert_eq!(client.durable_actors::<Plan>().refresh_summaries().await.unwrap().written, 302);
    assert_eq!(database.query("SELECT id FROM datad_summaries WHERE actor = 'plan' AND summary IS NULL").await, []);
    assert_eq!(store.version(&id(20)).await.unwrap(), 3);

    store.delete(&id(20), 3).await.unwrap();
    let stored = "SELECT CAST(summary AS text) FROM datad_actors WHERE actor = 'plan' AND id = '20'";
    eventually("nothing remains of a deleted actor", async || database.query(stored).await == [None]).await;
}

async fn a_message_to_a_changed_id_waits(database: Database<'_>, cluster: &Cluster) {
    let orders = cluster.client(0).durable_actors::<Order>();
    let send = async |message| cluster.client(0).hint(&database.send(&message, true).await.unwrap());
    send(PreparedMessage::to::<Order>(&OldId { number: 1 }).add().unwrap()).await;
    eventually("it takes effect", async || orders.ids(None).await.unwrap().items.len() == 1).await;
    send(PreparedMessage::to::<ChangedOrder>(&NewId { serial: 1 }).add().unwrap()).await;
    eventually("it fails", async || {
        let errors = Vec::from_iter(orders.pending(None).await.unwrap().items.into_iter().filter_map(|it| it.error));
        errors.concat().contains("the id has the fields {serial}")
    })
    .await;
}

#[tokio::test]
async fn in_the_applications_sqlite_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("app.db");
    let own = rusqlite::Connection::open(&file).unwrap();
    own.execute_batch("PRAGMA application_id = 7; PRAGMA user_version = 8; CREATE TABLE users (name)").unwrap();
    let database = Database::Sqlite(&file);
    assert_fails(database.send(&choose(1, "a"), true).await, "no such table");
    assert_fails(SqliteStore::open(&file).await, "open_application_file");
    let stores = try_join_all([(); 3].map(|()| SqliteStore::open_application_file(&file))).await.unwrap();
    Box::pin(check_all(database, stores[0].clone())).await;
    assert_eq!(
        database.query("SELECT application_id || user_version FROM pragma_application_id, pragma_user_version").await,
        named("78")
    );
    own.execute_batch("CREATE INDEX by_name ON datad_actors (actor, current_summary->>'name')").unwrap();
    let query = "EXPLAIN QUERY PLAN SELECT id FROM datad_summaries WHERE actor = 'plan' AND summary->>'name' = 'a'";
    let plan: String = own.query_row(query, (), |row| row.get("detail")).unwrap();
    assert!(plan.contains("by_name (actor=? AND <expr>=?)"), "{plan}");
}

#[tokio::test]
async fn no_way_in_which_sqlite_refuses_a_summary_fails_a_call_or_applies_it_twice() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("app.db");
    let cluster = host::<Plan>(SqliteStore::open_application_file(&file).await.unwrap()).await;
    let plans = Vec::from_iter((0..40).map(|id| Plan::at(&cluster.client(0), &id)));
    try_join_all(plans.iter().map(|plan| plan.choose(String::new()).into_future())).await.unwrap();
    let database = Database::Sqlite(&file);
    for (changes, way) in (2..).zip(["FAIL", "ROLLBACK", "ABORT"]) {
        let trigger = format!(
            "CREATE TRIGGER on_{way} AFTER UPDATE ON datad_actors WHEN new.summary->>'name' = '{way}' BEGIN SELECT RAISE({way}, 'no'); END"
        );
        database.query(&trigger).await;
        let names = (0..).map(|number| if number % 10 == 5 { way } else { "fine" });
        try_join_all(plans.iter().zip(names).map(|(plan, name)| plan.choose(name.to_owned()).into_future()))
            .await
            .unwrap();
        assert_eq!((database.name_of(4).await, database.name_of(5).await), (named("fine").into(), vec![None]));
        let versions =
            database.query("SELECT DISTINCT CAST(version AS text) FROM datad_actors WHERE actor = 'plan'").await;
        assert_eq!(versions, named(&changes.to_string()));
    }
}

#[tokio::test]
async fn in_postgres_directly_and_behind_pgbouncer() {
    let server = Postgres::start();
    let pooler = PgBouncer::start(&server).await;
    database(&server, "pooled").await;
    let check =
        async |url: String| check_all(Database::Postgres(&url), PostgresStore::connect(&url).await.unwrap()).await;
    tokio::join!(
        Box::pin(check(server.url())),
        Box::pin(check(pooler.url("pooled"))),
        Box::pin(the_columns_wait_for_a_right_or_a_lock(&server))
    );
    transactions_do_not_wait_for_each_other(&server.url()).await;
}

async fn the_columns_wait_for_a_right_or_a_lock(server: &Postgres) {
    let owner = database(server, "restricted").await;
    let store = PostgresStore::connect(&owner).await.unwrap();
    let without_summary = host::<Job>(store.clone()).await;
    assert_eq!(Job::at(&without_summary.client(0), &1).pending(None).await.unwrap().items.len(), 0);
    let reader = client(&owner).await;
    assert_eq!(count(&reader, "SELECT count(*) FROM pg_attribute WHERE attname = 'summary_version'").await, 0);

    reader.batch_execute("BEGIN; SELECT FROM datad_actors").await.unwrap();
    let cluster = host::<Plan>(store).await;
    Plan::at(&cluster.client(0), &1).choose("a".to_owned()).await.unwrap();
    assert!(finding(&cluster.client(0), "summaries_unavailable").await.contains("locked"));
    reader.batch_execute("COMMIT").await.unwrap();
    eventually("they are added", async || cluster.client(0).durable_actors::<Plan>().refresh_summaries().await.is_ok())
        .await;
    drop(cluster);

    let restrict = "DROP VIEW datad_summaries; ALTER TABLE datad_actors DROP summary, DROP summary_version;
        CREATE ROLE app LOGIN; GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO app";
    execute(&owner, restrict).await;
    let url = format!("{owner} user=app");
    let cluster = host::<Plan>(PostgresStore::connect(&url).await.unwrap()).await;
    Plan::at(&cluster.client(0), &1).choose("b".to_owned()).await.unwrap();
    let message = finding(&cluster.client(0), "summaries_unavailable").await;
    execute(&owner, message.split_once("let an administrator run: ").unwrap().1).await;
    eventually("they are found", async || cluster.client(0).durable_actors::<Plan>().refresh_summaries().await.is_ok())
        .await;
    assert_eq!(Database::Postgres(&url).name_of(1).await, named("b"));
}

/// The first one commits last, and is delivered all the same.
async fn transactions_do_not_wait_for_each_other(url: &str) {
    let cluster = host::<Plan>(PostgresStore::connect(url).await.unwrap()).await;
    let database = Database::Postgres(url);
    let mut connection = client(url).await;
    let open = connection.transaction().await.unwrap();
    choose(30, "first").send_in_postgres(&open).await.unwrap();
    cluster.client(0).hint(&database.send(&choose(30, "second"), true).await.unwrap());
    eventually("the second takes effect", async || database.name_of(30).await == named("second")).await;
    open.commit().await.unwrap();
    eventually("the first takes effect", async || database.name_of(30).await == named("first")).await;
}
