//! Runs one statement in a session, in one round trip.
//!
//! | session | settings | messages |
//! | --- | --- | --- |
//! | private: a direct connection of the store | set once | one prepared statement, which commits by itself |
//! | shared: behind a pooler, or from the application's pool | local to a transaction | `BEGIN`, the statement and `COMMIT`, pipelined |
//!
//! The settings are one message of several commands. Pgpool-II sends such a message to the primary, where the statement runs too.

use std::time::Duration;

use deadpool_postgres::{
    ClientWrapper,
    tokio_postgres::{Client, Row, SimpleQueryMessage},
};

use super::{failure::Failure, statements::Statement, values::Parameters};

/// The plans must not depend on statistics: a bitmap scan would read and sort a whole queue, and JIT would compile each statement once
/// any queue is long. Without `row_security`, a policy gives an error, instead of hiding rows and making their actors look empty.
const SETTINGS: [&str; 4] = ["enable_seqscan = off", "enable_bitmapscan = off", "jit = off", "row_security = off"];
/// A node that is paused between its statement and its `COMMIT` loses its row locks after this time.
const IDLE_IN_TRANSACTION_TIMEOUT: Duration = Duration::from_secs(3);

/// The schemas in which the store has first found its table, as the server has quoted them. Another user of a shared session may have left
/// others, as `pg_dump` does.
pub(super) struct SearchPath(pub(super) String);

/// What the store has changed in a session that nobody else uses.
pub(super) struct PrivateSession {
    pub(super) statement_timeout: Duration,
}

impl PrivateSession {
    /// Applies the settings. Returns `None` if the server rejects one.
    pub(super) async fn start(client: &Client, statement_timeout: Duration) -> Option<Self> {
        // With a stricter isolation level, one changed row would fail all others. Without a generic plan, the server may plan each batch.
        let mut sql = format!(
            "SET default_transaction_isolation = 'read committed'; SET plan_cache_mode = force_generic_plan; {};",
            set_timeout(statement_timeout)
        );
        for setting in SETTINGS {
            sql.push_str(&format!(" SET {setting};"));
        }
        client.batch_execute(&sql).await.ok()?;
        Some(Self { statement_timeout })
    }

    pub(super) async fn run(
        &mut self,
        client: &ClientWrapper,
        statement: &Statement,
        parameters: &Parameters<'_>,
        timeout: Duration,
    ) -> Result<Vec<Row>, Failure> {
        if self.statement_timeout != timeout {
            client.batch_execute(&set_timeout(timeout)).await.map_err(|error| Failure::of(&error))?;
            self.statement_timeout = timeout;
        }
        let prepared = client.prepare_typed_cached(&statement.text(), &parameters.types()).await;
        let prepared = prepared.map_err(|error| Failure::of(&error))?;
        let result = client.query(&prepared, &parameters.values()).await.map_err(|error| Failure::of(&error));
        // A changed table can make a prepared statement fail for good.
        if result.as_ref().is_err_and(|failure| !failure.is_lock_conflict()) {
            client.statement_cache.clear();
        }
        result
    }
}

/// Runs `statement` in a transaction of its own, which leaves nothing in the session.
pub(super) async fn run_in_transaction(
    client: &Client,
    search_path: Option<&SearchPath>,
    statement: &Statement,
    parameters: &Parameters<'_>,
    timeout: Duration,
) -> Result<Vec<Row>, Failure> {
    let preamble = preamble(statement, search_path, timeout);
    let text = statement.text();
    let typed = Vec::from_iter(parameters.values().into_iter().zip(parameters.types()));
    // The driver sends each message when its future is first polled. After an error, `COMMIT` rolls back.
    let (begun, rows, committed) = futures::join!(
        client.simple_query(&preamble),
        client.query_typed(&text, &typed),
        client.batch_execute("COMMIT")
    );
    let rows = rows.map_err(|error| Failure::of(begun.as_ref().err().unwrap_or(&error)));
    if let Err(error) = committed {
        return Err(Failure::of(&error));
    }
    let rows = rows?;
    if statement.access.is_read() {
        let begun = begun.map_err(|error| Failure::of(&error))?;
        if column(&begun, 0) != Some("f") {
            return Err(Failure::Standby);
        }
    }
    Ok(rows)
}

/// Returns a column of the first row.
pub(super) fn column(messages: &[SimpleQueryMessage], index: usize) -> Option<&str> {
    messages.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.try_get(index).ok().flatten(),
        _ => None,
    })
}

/// Returns the commands that begin a statement's transaction. For a read, they end with a check that the server is the primary.
///
/// A pooler can change the server behind a connection. A read's own [proof](super::primary) is evaluated after its snapshot is taken, so
/// it would miss a standby that is promoted in between. This check runs before the snapshot.
fn preamble(statement: &Statement, search_path: Option<&SearchPath>, timeout: Duration) -> String {
    let mut sql = format!(
        "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = {}; SET LOCAL idle_in_transaction_session_timeout = {};",
        timeout.as_millis(),
        IDLE_IN_TRANSACTION_TIMEOUT.as_millis()
    );
    for setting in SETTINGS.iter().chain(statement.settings) {
        sql.push_str(" SET LOCAL ");
        sql.push_str(setting);
        sql.push(';');
    }
    if let Some(SearchPath(schemas)) = search_path {
        sql.push_str(&format!(" SET LOCAL search_path = {schemas};"));
    }
    if statement.access.is_read() {
        sql.push_str(" SELECT pg_is_in_recovery()");
    }
    sql
}

fn set_timeout(timeout: Duration) -> String {
    format!("SET statement_timeout = {}", timeout.as_millis())
}
