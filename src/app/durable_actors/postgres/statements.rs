//! The SQL for a batch of calls, and the reply for each call.
//!
//! A batch is one message of the simple query protocol: `SET LOCAL` commands, followed by one statement that reads or writes the
//! table. The server runs such a message as one transaction and commits it without waiting for the client. So a paused node holds no
//! row lock, and the settings hold behind a pooler without staying in the session.
//!
//! Bound parameters would allow only one command in a message, and a statement cannot limit its own wait for a table lock. Values
//! are therefore literals, one array for each column: ids pass through [`push_element`], and states are Base64.
//!
//! Planning costs as much as writing ten rows. So the statements are prepared, but only in a session that belongs to the store alone.
//!
//! The table is accessed only by correlated subqueries and `ON CONFLICT`, never by a join. That leaves the planner no choice but
//! one index lookup for each row, whatever its statistics say.

use std::time::Duration;

use bytes::Bytes;
use deadpool_postgres::tokio_postgres::SimpleQueryRow;

use super::{
    failure::Failure,
    values::{
        decode_base64, malformed, of_primary, parsed, push_array, push_bytes, push_element, push_plain, push_texts,
        text,
    },
};
use crate::app::durable_actors::store::{StateId, Stored};

/// The server ends a statement after this time, which is before a host gives up by default.
pub(super) const STATEMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// A connection counts as dead if not even the error of the statement timeout has arrived.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(12);
/// The states that the loads of a batch return together, and the size of a batch of writes. A larger state travels alone.
pub(super) const BATCH_BYTES_MAX: usize = 4 << 20;

/// The check spares a role the right to create tables. The lock orders nodes that start together.
const CREATE: &str = "DO $$ BEGIN IF to_regclass('datad_actors') IS NULL THEN
    PERFORM pg_advisory_xact_lock(hashtext('datad_actors'));
    CREATE TABLE IF NOT EXISTS datad_actors (actor text, id text, version bigint NOT NULL, state bytea, PRIMARY KEY (actor, id));
END IF; END $$";

/// A physical standby has the same three numbers. None of them depends on the role or the address.
const IDENTIFY: &str = "SELECT 'postgres:' || system_identifier
    || ':' || (SELECT oid FROM pg_database WHERE datname = current_database())
    || ':' || 'datad_actors'::regclass::oid FROM pg_control_system()";

/// The table lock may take the whole statement timeout. After that, the short lock timeout ends the only wait that `SKIP LOCKED`
/// does not avoid: that for another transaction's uncommitted insert.
///
/// An existing row passes the filter only once it is locked, so the insert neither waits for it nor revives it after a `DELETE`. The
/// statement needs the rights to insert and to update even if no row passes, which hosts rely on when they probe the store.
const WRITE: RowsStatement = RowsStatement {
    name: "datad_write",
    preamble: "LOCK TABLE datad_actors IN ROW EXCLUSIVE MODE; SET LOCAL lock_timeout = 50;",
    before: "INSERT INTO datad_actors AS stored (actor, id, version, state)
        SELECT actor, id, expected + 1, decode(state, 'base64') FROM unnest(",
    parameters: "$1::text[], $2::text[], $3::bigint[], $4::text[]",
    after: ") AS call (actor, id, expected, state)
        WHERE CASE WHEN expected = 0
            THEN (SELECT true FROM datad_actors WHERE actor = call.actor AND id = call.id) IS NULL
            ELSE (SELECT true FROM datad_actors WHERE actor = call.actor AND id = call.id AND version = expected
                FOR NO KEY UPDATE SKIP LOCKED) END
        ON CONFLICT (actor, id) DO UPDATE SET version = excluded.version, state = excluded.state
            WHERE stored.version = excluded.version - 1
        RETURNING actor, id",
};

/// It checks for a standby each time, because a pooler can change the server behind a connection. The check precedes the read's
/// snapshot, so a promotion between the two is harmless. The limit keeps the planner from turning the subquery into a join.
const READ: RowsStatement = RowsStatement {
    name: "datad_read",
    preamble: "SELECT pg_is_in_recovery();",
    before: "SELECT number - 1, version, state IS NOT NULL,
            CASE WHEN octet_length(state) <= bytes_max THEN encode(state, 'base64') END
        FROM unnest(",
    parameters: "$1::text[], $2::text[], $3::bigint[]",
    after: ") WITH ORDINALITY AS call (actor, id, bytes_max, number),
        LATERAL (SELECT version, state FROM datad_actors WHERE actor = call.actor AND id = call.id LIMIT 1) AS stored",
};

pub(super) enum Statement {
    /// All calls of a batch ask the same.
    Constant(&'static str),
    /// Each call is a row, so a batch may fail because of one.
    Rows(RowsStatement),
}

/// A statement whose text has either its parameters or their values between `before` and `after`.
pub(super) struct RowsStatement {
    pub(super) name: &'static str,
    /// Commands that run first.
    pub(super) preamble: &'static str,
    pub(super) before: &'static str,
    pub(super) parameters: &'static str,
    pub(super) after: &'static str,
}

/// A call that can share a statement with others of its kind.
pub(super) trait Request: Sized + Send + 'static {
    type Reply: Send + 'static;

    const STATEMENT: Statement;

    /// Returns the row that it changes. A batch is sorted by these, and has each only once.
    fn written_id(&self) -> Option<&StateId> {
        None
    }

    /// Returns about how much it adds to the statement.
    fn size_bytes(&self) -> usize {
        0
    }

    fn reply_timeout(&self) -> Duration {
        REPLY_TIMEOUT
    }

    /// Appends the values of the statement's parameters.
    fn push_arguments(_batch: &[Self], _sql: &mut String) {}

    /// Returns one reply for each call, in their order.
    fn replies(batch: &[Self], rows: Vec<SimpleQueryRow>) -> Result<Vec<Self::Reply>, Failure>;
}

/// Returns the message for `batch`, with a `tag` by which it can be cancelled. `prepared` lists the statements of the session,
/// if it may have any. Clear that list if the message fails.
///
/// With a stricter isolation level, one changed row would fail all others.
pub(super) fn message<R: Request>(batch: &[R], tag: u64, prepared: Option<&mut Vec<&'static str>>) -> String {
    let timeout_ms = STATEMENT_TIMEOUT.as_millis();
    let mut sql = format!(
        "/* datad {tag:x} */ SET TRANSACTION ISOLATION LEVEL READ COMMITTED; SET LOCAL statement_timeout = {timeout_ms}; \
         SET LOCAL enable_seqscan = off; "
    );
    let RowsStatement { name, preamble, before, parameters, after } = match R::STATEMENT {
        Statement::Constant(text) => {
            sql.push_str(text);
            R::push_arguments(batch, &mut sql);
            return sql;
        }
        Statement::Rows(statement) => statement,
    };
    sql.push_str(preamble);
    let Some(prepared) = prepared else {
        sql.push_str(before);
        R::push_arguments(batch, &mut sql);
        return sql + after;
    };
    if prepared.is_empty() {
        // A rollback does not undo `PREPARE`, so a failed message may have left a statement.
        sql.push_str("DEALLOCATE ALL;");
    }
    if !prepared.contains(&name) {
        sql.push_str(&format!("PREPARE {name} AS {before}{parameters}{after};"));
        prepared.push(name);
    }
    sql.push_str(&format!("EXECUTE {name}("));
    R::push_arguments(batch, &mut sql);
    sql.push(')');
    sql
}

/// Returns the statement that cancels the message with `tag`, if that still runs.
///
/// The driver's cancel request is no alternative. It needs the TLS settings of the application's pool, and it closes its socket so
/// early that PgBouncer 1.18 crashes.
pub(super) fn cancellation(tag: u64) -> String {
    format!(
        "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE state = 'active' AND query LIKE '/* datad {tag:x} */%'"
    )
}

/// A save or a deletion.
#[derive(Clone)]
pub(super) struct Write {
    pub(super) id: StateId,
    pub(super) expected: u64,
    pub(super) state: Option<Bytes>,
}

#[derive(Clone)]
pub(super) enum WriteReply {
    /// With the lengths of the queues that it has appended to.
    Written(Vec<u64>),
    /// A message that it consumes does not exist.
    MessageGone,
    /// The row has another version, or is locked.
    Skipped,
}

impl Request for Write {
    type Reply = WriteReply;

    const STATEMENT: Statement = Statement::Rows(WRITE);

    fn written_id(&self) -> Option<&StateId> {
        Some(&self.id)
    }

    fn size_bytes(&self) -> usize {
        self.id.id.len() + self.state.as_ref().map_or(0, Bytes::len)
    }

    fn reply_timeout(&self) -> Duration {
        write_timeout(self.size_bytes())
    }

    fn push_arguments(batch: &[Self], sql: &mut String) {
        push_array(sql, "text", batch, |sql, write| push_element(sql, write.id.actor));
        push_texts(sql, batch, |write| &write.id.id);
        push_plain(sql, "bigint", batch, |write| write.expected.cast_signed());
        push_bytes(sql, batch, |write| write.state.as_deref());
    }

    fn replies(batch: &[Self], rows: Vec<SimpleQueryRow>) -> Result<Vec<WriteReply>, Failure> {
        let mut replies = vec![WriteReply::Skipped; batch.len()];
        for row in &rows {
            let actor = text(row, 0).ok_or_else(malformed)?;
            let id = text(row, 1).ok_or_else(malformed)?;
            let index = batch.binary_search_by_key(&(actor, id), |write| (write.id.actor, &write.id.id));
            replies[index.map_err(|_| malformed())?] = WriteReply::Written(Vec::new());
        }
        Ok(replies)
    }
}

/// A load, or a check of the version.
pub(super) struct Read {
    pub(super) id: StateId,
    pub(super) wants_state: bool,
    pub(super) timeout: Duration,
}

#[derive(Clone)]
pub(super) enum ReadReply {
    Found(Stored),
    /// The state exceeds its share of the batch, and has to be loaded alone.
    TooLarge,
    /// The row has no valid version.
    Damaged,
}

impl Request for Read {
    type Reply = ReadReply;

    const STATEMENT: Statement = Statement::Rows(READ);

    fn size_bytes(&self) -> usize {
        self.id.id.len()
    }

    fn reply_timeout(&self) -> Duration {
        self.timeout
    }

    fn push_arguments(batch: &[Self], sql: &mut String) {
        let loads = batch.iter().filter(|read| read.wants_state).count();
        let share_bytes = if batch.len() == 1 { i32::MAX as usize } else { BATCH_BYTES_MAX / loads.max(1) };
        let share_bytes = share_bytes.to_string();
        push_array(sql, "text", batch, |sql, read| push_element(sql, read.id.actor));
        sql.push(',');
        push_array(sql, "text", batch, |sql, read| push_element(sql, &read.id.id));
        sql.push(',');
        push_array(sql, "bigint", batch, |sql, read| sql.push_str(if read.wants_state { &share_bytes } else { "-1" }));
    }

    fn replies(batch: &[Self], rows: Vec<SimpleQueryRow>) -> Result<Vec<ReadReply>, Failure> {
        let mut replies = vec![ReadReply::Found(Stored::default()); batch.len()];
        for row in of_primary(&rows)? {
            let index: usize = parsed(row, 0)?;
            let read = batch.get(index).ok_or_else(malformed)?;
            let Ok(version) = parsed(row, 1) else {
                replies[index] = ReadReply::Damaged;
                continue;
            };
            let has_state = text(row, 2) == Some("t");
            replies[index] = match text(row, 3) {
                Some(state) => ReadReply::Found(Stored { version, state: Some(decode_base64(state)?) }),
                None if has_state && read.wants_state => ReadReply::TooLarge,
                None => ReadReply::Found(Stored { version, state: None }),
            };
        }
        Ok(replies)
    }
}

/// Creates the table if it is missing.
pub(super) struct CreateTable;

impl Request for CreateTable {
    type Reply = ();

    const STATEMENT: Statement = Statement::Constant(CREATE);

    fn replies(batch: &[Self], _: Vec<SimpleQueryRow>) -> Result<Vec<()>, Failure> {
        Ok(vec![(); batch.len()])
    }
}

/// Asks for the identity of the table.
#[derive(Clone)]
pub(super) struct Identify;

impl Request for Identify {
    type Reply = Option<String>;

    const STATEMENT: Statement = Statement::Constant(IDENTIFY);

    fn replies(batch: &[Self], rows: Vec<SimpleQueryRow>) -> Result<Vec<Option<String>>, Failure> {
        let identity = rows.first().and_then(|row| text(row, 0));
        Ok(vec![identity.map(str::to_owned); batch.len()])
    }
}

/// Commands of one caller, which get a message of their own.
#[derive(Clone)]
pub(super) enum Script {
    /// It follows a check for a standby.
    Query(String),
    Update(String),
}

impl Request for Script {
    type Reply = Vec<SimpleQueryRow>;

    const STATEMENT: Statement = Statement::Constant("");

    fn push_arguments(batch: &[Self], sql: &mut String) {
        match &batch[0] {
            Self::Query(text) => sql.push_str(&format!("SELECT pg_is_in_recovery(); {text}")),
            Self::Update(text) => sql.push_str(text),
        }
    }

    fn replies(batch: &[Self], mut rows: Vec<SimpleQueryRow>) -> Result<Vec<Self::Reply>, Failure> {
        assert!(batch.len() == 1, "scripts are not batched");
        if matches!(batch[0], Self::Query(_)) {
            of_primary(&rows)?;
            rows.remove(0);
        }
        Ok(vec![rows])
    }
}

/// Adds a second for each MiB, because the statement timeout starts only after the upload.
pub(super) fn write_timeout(size_bytes: usize) -> Duration {
    REPLY_TIMEOUT + Duration::from_secs((size_bytes >> 20) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_statement_is_prepared_once_and_only_in_a_private_session() {
        let batch = [Write { id: StateId { actor: "a", id: "1".to_owned() }, expected: 0, state: None }];
        let mut prepared = Vec::new();
        assert!(!message(&batch, 0, None).contains("PREPARE"));
        assert!(message(&batch, 0, Some(&mut prepared)).contains("PREPARE"));
        assert!(!message(&batch, 0, Some(&mut prepared)).contains("PREPARE"));
    }
}
