//! Messages, timers, outcomes and summaries that a release has stored take effect in this one.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use datad_gossip::{
    Durable, DurableError,
    durable_actors::{Context, PostgresStore, PreparedMessage, SqliteStore, Store, Summary},
};
use serde::{Deserialize, Serialize};

use super::{application::Database, servers::execute};
use crate::{common::eventually, durable::host, postgres::Postgres};

const RELEASES: [&str; 3] = ["0.6.0", "0.7.0", "0.8.0"];
/// These had neither summaries nor messages from transactions.
const WITHOUT_SUMMARIES: [&str; 2] = ["0.6.0", "0.7.0"];

/// Unless it `ACCEPTS` credits, its messages and timers stay pending.
#[derive(Default, Serialize, Deserialize)]
struct Account<const ACCEPTS: bool> {
    balance: i64,
}

#[derive(Serialize, Deserialize)]
enum Request {
    /// Sends the amount to account 2, and sets a timer for a bonus of 100.
    Pay(i64),
    Credit(i64),
    Read,
}

impl<const ACCEPTS: bool> Durable for Account<ACCEPTS> {
    const NAME: &str = "account";
    const KEY_RETENTION: Duration = Duration::from_secs(100 * 365 * 24 * 3_600);
    const SUMMARY: Option<fn(&Self) -> Summary> = Some(Summary::of);
    type Id = u64;
    type Request = Request;
    type Reply = i64;

    async fn handle(&mut self, request: Request, context: &Context) -> anyhow::Result<i64> {
        match request {
            Request::Pay(amount) => {
                self.balance -= amount;
                context.send::<Self>(&2, Request::Credit(amount))?;
                context.set_timer::<Self>("bonus", Duration::from_secs(60), Request::Credit(100))?;
            }
            Request::Credit(amount) => {
                anyhow::ensure!(ACCEPTS, "credits are refused");
                self.balance += amount;
            }
            Request::Read => {}
        }
        Ok(self.balance)
    }
}

fn fixture(release: &str, extension: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/fixtures/messages-{release}.{extension}"))
}

async fn write_rows(database: Database<'_>, store: impl Store + Clone) {
    let cluster = host::<Account<false>>(store).await;
    let account = cluster.client(0).durable::<Account<false>>(&1);
    account.ask_once("first", Request::Pay(5)).await.unwrap();
    account.ask_once("second", Request::Pay(7)).await.unwrap();
    account.ask_once("refused", Request::Credit(1)).await.unwrap_err();
    let credit = PreparedMessage::new::<Account<false>>(&3, Request::Credit(30)).unwrap();
    database.send(&credit, true).await.unwrap();
}

async fn balance_in_summary(database: Database<'_>) -> String {
    let sql = "SELECT CAST(summary->>'balance' AS text) FROM datad_summaries WHERE actor = 'account' AND id = '1'";
    database.query(sql).await.remove(0).unwrap()
}

async fn check_rows(release: &str, database: Database<'_>, store: impl Store + Clone) {
    let has_summaries = !WITHOUT_SUMMARIES.contains(&release);
    if has_summaries {
        assert_eq!(balance_in_summary(database).await, "-12");
    }
    let cluster = host::<Account<true>>(store).await;
    let client = cluster.client(0);
    let account = |id: u64| client.durable::<Account<true>>(&id);
    assert_eq!(account(1).ask_once("first", Request::Pay(5)).await, Ok(-5));
    assert!(matches!(account(1).ask_once("second", Request::Pay(8)).await, Err(DurableError::KeyReused(_))));
    assert!(matches!(account(1).ask_once("refused", Request::Credit(1)).await, Err(DurableError::Handler(_))));
    eventually("nothing is pending", || async {
        client.durable_actors::<Account<true>>().pending(None).await.unwrap().items.is_empty()
    })
    .await;
    assert_eq!(account(1).ask(Request::Read).await, Ok(88));
    assert_eq!(account(2).ask(Request::Read).await, Ok(12));
    if has_summaries {
        assert_eq!(balance_in_summary(database).await, "88");
        assert_eq!(account(3).ask(Request::Read).await, Ok(30));
    }
}

#[tokio::test]
async fn released_rows_take_effect_in_sqlite() {
    for release in RELEASES {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("accounts.db");
        fs::copy(fixture(release, "db"), &file).unwrap();
        check_rows(release, Database::Sqlite(&file), SqliteStore::open(&file).await.unwrap()).await;
    }
}

#[tokio::test]
async fn released_rows_take_effect_in_postgres() {
    for release in RELEASES {
        let server = Postgres::start();
        execute(&server.url(), &fs::read_to_string(fixture(release, "sql")).unwrap()).await;
        check_rows(release, Database::Postgres(&server.url()), PostgresStore::connect(&server.url()).await.unwrap())
            .await;
    }
}

#[tokio::test]
#[ignore = "it writes the fixtures of a release"]
async fn record_the_rows_of_this_release() {
    let release = env!("CARGO_PKG_VERSION");
    assert!(!fixture(release, "db").exists(), "the fixtures of {release} exist");
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("accounts.db");
    write_rows(Database::Sqlite(&file), SqliteStore::open(&file).await.unwrap()).await;
    rusqlite::Connection::open(file).unwrap().execute("VACUUM INTO ?1", [fixture(release, "db").to_str()]).unwrap();

    let server = Postgres::start();
    write_rows(Database::Postgres(&server.url()), PostgresStore::connect(&server.url()).await.unwrap()).await;
    let dump = Command::new("pg_dump").args(["--column-inserts", "--no-owner", &server.url()]).output().unwrap();
    assert!(dump.status.success(), "{dump:?}");
    let mut statements = String::new();
    for line in String::from_utf8(dump.stdout).unwrap().lines() {
        // The others are comments, settings of the session and commands of psql.
        if !line.is_empty() && !["--", "SET ", "SELECT ", "\\"].iter().any(|start| line.starts_with(start)) {
            statements += &format!("{line}\n");
        }
    }
    fs::write(fixture(release, "sql"), statements).unwrap();
}
