//! Accounts that survive `kill -9`. Each actor writes to SQLite before it replies, and its fence keeps a predecessor that
//! was only paused from overwriting newer data. SQLite stands for any database that all nodes reach.
//!
//! ```sh
//! export DATAD_CLUSTER_KEY=$(openssl rand -hex 32) DATAD_SEED=127.0.0.1:8401,127.0.0.1:8402
//! # In two terminals with the same variables; type lines such as `savings 5`, and kill either process.
//! DATAD_NAME=a DATAD_LISTEN=127.0.0.1:8401 cargo run --release --example durable_actor -- target/accounts.db
//! DATAD_NAME=b DATAD_LISTEN=127.0.0.1:8402 cargo run --release --example durable_actor -- target/accounts.db
//! ```

use std::{
    path::Path,
    sync::{Arc, Mutex},
};

use anyhow::Context;
use datad_gossip::{
    Activation, Client, KeyActor, Node,
    key::Key,
    ractor::{Actor, ActorProcessingErr, ActorRef, Message, RpcReplyPort},
};
use rusqlite::{Connection, OptionalExtension};

const SCHEMA: &str = "CREATE TABLE IF NOT EXISTS accounts (key TEXT PRIMARY KEY, fence INTEGER, balance INTEGER)";
/// Raises the fence and reads the balance in one step, so that no older instance can write in between.
const TAKE_OVER: &str = "INSERT INTO accounts VALUES (?1, ?2, ?3)
    ON CONFLICT (key) DO UPDATE SET fence = ?2 WHERE fence < ?2 RETURNING balance";
const SAVE: &str = "UPDATE accounts SET balance = ?3 WHERE key = ?1 AND fence = ?2 RETURNING balance";

#[derive(Clone)]
pub(crate) struct Account(Arc<Mutex<Connection>>);

#[derive(Clone)]
pub(crate) struct Row {
    key: Key,
    fence: i64,
    balance: i64,
}

pub(crate) struct Deposit(i64, RpcReplyPort<i64>);

impl Message for Deposit {}

impl Account {
    pub(crate) fn open(path: &Path) -> rusqlite::Result<Self> {
        let connection = Connection::open(path)?;
        connection.execute(SCHEMA, ())?;
        Ok(Self(Arc::new(Mutex::new(connection))))
    }

    /// Runs a fenced statement, and returns the stored row.
    async fn write(&self, statement: &'static str, row: Row) -> Result<Row, ActorProcessingErr> {
        let connection = self.0.clone();
        let write = move || {
            let mut connection = connection.lock().unwrap();
            let (transaction, values) = (connection.transaction()?, (row.key.as_str(), row.fence, row.balance));
            let balance = transaction.query_row(statement, values, |stored| stored.get(0)).optional()?;
            transaction.commit()?;
            Ok(Row { balance: balance.ok_or("a newer instance has taken over")?, ..row })
        };
        tokio::task::spawn_blocking(write).await?
    }
}

impl Actor for Account {
    type Msg = Deposit;
    type State = Row;
    type Arguments = Activation<()>;

    async fn pre_start(&self, _: ActorRef<Deposit>, start: Activation<()>) -> Result<Row, ActorProcessingErr> {
        self.write(TAKE_OVER, Row { key: start.key, fence: start.fence.try_into()?, balance: 0 }).await
    }

    async fn handle(&self, _: ActorRef<Deposit>, deposit: Deposit, row: &mut Row) -> Result<(), ActorProcessingErr> {
        let balance = row.balance.checked_add(deposit.0).ok_or("the balance would overflow")?;
        *row = self.write(SAVE, Row { balance, ..row.clone() }).await?;
        let _ = deposit.1.send(row.balance);
        Ok(())
    }
}

impl KeyActor for Account {
    type Request = i64;
    type Reply = i64;
    type Memory = ();
    const NAME: &'static str = "account";

    fn message(amount: i64, reply: RpcReplyPort<i64>) -> Deposit {
        Deposit(amount, reply)
    }
}

/// Carries out a line such as `savings 5`, and returns the new balance.
pub(crate) async fn deposit(client: &Client, line: &str) -> anyhow::Result<i64> {
    let (account, amount) = line.split_once(' ').context("expected an account and an amount")?;
    Ok(client.actor::<Account>(&Key::new(account)?).ask(amount.parse()?).await?)
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let account = Account::open(std::env::args().nth(1).context("name the database file")?.as_ref())?;
    let node = Node::from_env()?.actor(move || account.clone()).start().await?;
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
