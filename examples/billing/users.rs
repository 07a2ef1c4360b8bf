//! The application's own table, and its two statements that involve actors.

use std::sync::{Arc, Mutex};

use datad_gossip::durable_actors::{PreparedMessage, SentMessage};
use rusqlite::{Connection, TransactionBehavior};

use crate::subscription::Subscription;

const CREATE: &str = "CREATE TABLE IF NOT EXISTS users (id INTEGER PRIMARY KEY AUTOINCREMENT, name TEXT NOT NULL)";
const OVERDUE: &str = "SELECT users.id, name, summary->>'owes', summary->>'ends'
    FROM users JOIN datad_summaries AS s ON s.actor = 'subscription' AND s.id = json_quote(users.id)
    WHERE summary->>'status' = 'overdue' ORDER BY users.id";

#[derive(Clone)]
pub(crate) struct Users(Arc<Mutex<Connection>>);

pub(crate) struct Overdue {
    pub(crate) id: i64,
    pub(crate) name: String,
    pub(crate) owes: i64,
    pub(crate) ends: String,
}

impl Users {
    pub(crate) fn open(path: &str) -> rusqlite::Result<Self> {
        let connection = Connection::open(path)?;
        connection.execute_batch(CREATE)?;
        Ok(Self(Arc::new(Mutex::new(connection))))
    }

    /// Adds a user and starts the subscription, or does neither, even if the process is killed.
    pub(crate) async fn add(&self, name: String, price: u32) -> anyhow::Result<(i64, SentMessage)> {
        self.run(move |connection| {
            let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
            transaction.execute("INSERT INTO users (name) VALUES (?1)", [name])?;
            let id = transaction.last_insert_rowid();
            let sent = PreparedMessage::to::<Subscription>(&id).subscribe(price)?.send_in_sqlite(&transaction)?;
            transaction.commit()?;
            Ok((id, sent))
        })
        .await
    }

    pub(crate) async fn overdue(&self) -> anyhow::Result<Vec<Overdue>> {
        self.run(|connection| {
            let mut statement = connection.prepare_cached(OVERDUE)?;
            let rows = statement.query_and_then((), |row| {
                Ok(Overdue { id: row.get(0)?, name: row.get(1)?, owes: row.get(2)?, ends: row.get(3)? })
            });
            rows?.collect()
        })
        .await
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Connection) -> anyhow::Result<T> + Send + 'static,
    ) -> anyhow::Result<T> {
        let connection = self.0.clone();
        tokio::task::spawn_blocking(move || work(&mut connection.lock().expect("no panic under this lock"))).await?
    }
}
