//! Accounts that survive `kill -9`. Each is a durable actor, and this file has its store.
//! SQLite stands for any database that all nodes reach.
//!
//! ```sh
//! export DATAD_CLUSTER_KEY=$(openssl rand -hex 32) DATAD_SEED=127.0.0.1:8401,127.0.0.1:8402
//! # In two terminals with the same variables; type lines such as `savings 5`, and kill either process.
//! DATAD_NAME=a DATAD_LISTEN=127.0.0.1:8401 cargo run --no-default-features --example durable_actor -- target/states.db
//! DATAD_NAME=b DATAD_LISTEN=127.0.0.1:8402 cargo run --no-default-features --example durable_actor -- target/states.db
//! ```

use std::{
    path::Path,
    sync::{Arc, Mutex},
};

use anyhow::Context as _;
use datad_gossip::{
    Client, Durable, Node,
    durable_actors::{Context, SaveError, StateId, Store, Stored},
    provider::{BoxError, Bytes, async_trait},
};
use rusqlite::{Connection, OptionalExtension};

#[derive(Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Account {
    balance: i64,
}

impl Durable for Account {
    const NAME: &str = "account";
    type Id = str;
    type Request = i64;
    type Reply = i64;

    async fn handle(&mut self, amount: i64, _: &Context) -> anyhow::Result<i64> {
        self.balance = self.balance.checked_add(amount).context("the balance would overflow")?;
        Ok(self.balance)
    }
}

const SCHEMA: &str =
    "CREATE TABLE IF NOT EXISTS states (actor TEXT, id TEXT, version INTEGER, state BLOB, PRIMARY KEY (actor, id))";
const LOAD: &str = "SELECT version, state FROM states WHERE actor = ?1 AND id = ?2";
const INSERT: &str = "INSERT INTO states VALUES (?1, ?2, ?3 + 1, ?4) ON CONFLICT DO NOTHING";
const UPDATE: &str = "UPDATE states SET version = ?3 + 1, state = ?4 WHERE actor = ?1 AND id = ?2 AND version = ?3";

pub(crate) struct Sqlite(Arc<Mutex<Connection>>);

impl Sqlite {
    pub(crate) fn open(path: &Path) -> anyhow::Result<Self> {
        let connection = Connection::open(path)?;
        connection.execute(SCHEMA, ())?;
        Ok(Self(Arc::new(Mutex::new(connection))))
    }

    async fn run<T: Send + 'static>(
        &self,
        query: impl FnOnce(&Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, BoxError> {
        let connection = self.0.clone();
        Ok(tokio::task::spawn_blocking(move || query(&connection.lock().unwrap())).await??)
    }

    /// A deletion keeps the row, so that its version is never used again.
    async fn write(&self, id: &StateId, expected: u64, state: Option<Bytes>) -> Result<u64, SaveError> {
        let sql = if expected == 0 { INSERT } else { UPDATE };
        let values = (id.actor, id.id.clone(), expected.cast_signed(), state.map(Vec::from));
        let changed = self.run(move |connection| connection.execute(sql, values)).await.map_err(SaveError::Unknown)?;
        if changed == 1 { Ok(expected + 1) } else { Err(SaveError::Conflict) }
    }
}

#[async_trait]
impl Store for Sqlite {
    async fn load(&self, id: &StateId) -> Result<Stored, BoxError> {
        let values = (id.actor, id.id.clone());
        let row = self.run(move |connection| connection.query_row(LOAD, values, |row| row.try_into()).optional());
        let (version, state): (i64, Option<Vec<u8>>) = row.await?.unwrap_or_default();
        Ok(Stored { version: version.try_into()?, state: state.map(Bytes::from) })
    }

    async fn save(&self, id: &StateId, expected: u64, state: Bytes) -> Result<u64, SaveError> {
        self.write(id, expected, Some(state)).await
    }

    async fn delete(&self, id: &StateId, expected: u64) -> Result<u64, SaveError> {
        self.write(id, expected, None).await
    }
}

/// Carries out a line such as `savings 5`, and returns the new balance.
pub(crate) async fn deposit(client: &Client, line: &str) -> anyhow::Result<i64> {
    let (account, amount) = line.split_once(' ').context("expected an account and an amount")?;
    Ok(client.durable::<Account>(account).ask(amount.parse()?).await?)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let store = Sqlite::open(std::env::args().nth(1).context("name the database file")?.as_ref())?;
    let node = Node::from_env()?.durable::<Account>(store).start().await?;
    // Blocking is harmless here: the node runs on the runtime's other threads.
    for line in std::io::stdin().lines() {
        match deposit(&node.client(), &line?).await {
            Ok(balance) => println!("balance {balance}"),
            Err(error) => eprintln!("{error}"),
        }
    }
    node.shutdown().await;
    Ok(())
}
