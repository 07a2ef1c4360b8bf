//! The SQL for a batch of calls, and the reply for each call.
//!
//! A batch is one statement, with one array parameter for each column.
//!
//! The table is accessed only by correlated subqueries and `ON CONFLICT`, never by a join. That leaves the planner no choice but
//! one index lookup for each row, whatever its statistics say.

use std::{borrow::Cow, sync::Arc, time::Duration};

use bytes::Bytes;
use deadpool_postgres::tokio_postgres::Row;

use super::{
    failure::Failure,
    primary::{NO_LOAD_BALANCE, with_proof},
    values::{Parameters, bigint, malformed, number, value},
};
use crate::app::durable_actors::store::{StateId, Stored};

/// The server ends a statement after this time, which is before a host gives up by default. That does not apply to its commit.
pub(super) const STATEMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// Leaves time to repeat a read on a new connection before the host gives up on it.
pub(super) const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(4);
/// The states that the loads of a batch return together, and the size of a batch of writes. A larger state travels alone.
pub(super) const BATCH_BYTES_MAX: usize = 4 << 20;
/// For a write whose loss is harmless. It waits neither for the disk nor for a standby.
pub(super) const WITHOUT_WAIT: &str = "synchronous_commit = off";

/// An expression that makes its transaction's commit wait for the disk. It changes `synchronous_commit` only from `off`, because the other
/// values already wait, and also say how long to wait for a standby.
///
/// Each write has to evaluate it: a setting of the session would miss or override a reload of the server's configuration.
macro_rules! durable_commit {
    () => {
        "set_config('synchronous_commit', coalesce(nullif(current_setting('synchronous_commit'), 'off'), 'on'), true)"
    };
}
pub(super) use durable_commit;

const FIND_TABLE: Statement = Statement::read(
    "SELECT string_agg(quote_ident(name), ', ' ORDER BY place) FROM unnest(current_schemas(false)) WITH ORDINALITY AS path (name, place)
    WHERE to_regclass('datad_actors') IS NOT NULL",
);

/// The lock orders nodes that start together. The server silently skips a schema of the search path that the role may not use. If the table
/// is in such a schema, a new one would make all actors look empty.
const CREATE: Statement = Statement::write(concat!(
    r#"DO $$ DECLARE hidden_schema text; BEGIN IF to_regclass('datad_actors') IS NULL THEN
    SELECT nspname INTO hidden_schema FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace
    WHERE relname = 'datad_actors' AND NOT has_schema_privilege(relnamespace, 'USAGE') AND nspname IN (
        SELECT coalesce(nullif(coalesce(replace(entry[1], '""', '"'), lower(entry[2])), '$user'), current_user)
        FROM regexp_matches(current_setting('search_path'), '"((?:[^"]|"")*)"|([^[:space:],"]+)', 'g') AS entry);
    IF FOUND THEN
        RAISE insufficient_privilege USING MESSAGE = format(
            'the role lacks USAGE on the schema %I, which has the table; grant that, or remove the schema from its search_path', hidden_schema);
    END IF;
    PERFORM pg_advisory_xact_lock(hashtext('datad_actors'));
    CREATE TABLE IF NOT EXISTS datad_actors (
        actor text COLLATE "C", id text COLLATE "C", version bigint NOT NULL, state bytea, PRIMARY KEY (actor, id));
    PERFORM "#,
    durable_commit!(),
    ";
    END IF; END $$",
));

/// A physical standby has the same three numbers. None of them depends on the role or the address.
const IDENTIFY: Statement = Statement::read(
    "SELECT 'postgres:' || system_identifier
    || ':' || (SELECT oid FROM pg_database WHERE datname = current_database())
    || ':' || 'datad_actors'::text::regclass::oid FROM pg_control_system()",
);

/// The table lock is taken before the statement runs, and may take the whole statement timeout. After that, the short lock timeout ends
/// the only wait that `SKIP LOCKED` does not avoid: that for another transaction's uncommitted insert.
///
/// An existing row passes the filter only once it is locked, so the insert neither waits for it nor revives it after a `DELETE`. The
/// statement needs the rights to insert and to update even if no row passes, which hosts rely on when they probe the store.
macro_rules! write_sql {
    ($($argument:literal, $name:literal, $columns:literal, $values:literal, $assignments:literal)?) => {
        concat!(
            "INSERT INTO datad_actors AS stored (actor, id, version, state", $($columns,)? ")
            SELECT actor, id, expected + 1, state", $($values,)? "
            FROM unnest($1, $2, $3, $4", $($argument,)? ") AS call (actor, id, expected, state", $($name,)? ")
            WHERE (SELECT set_config('lock_timeout', '50', true) || ", durable_commit!(), ") IS NOT NULL AND CASE WHEN expected = 0
                THEN (SELECT true FROM datad_actors WHERE actor = call.actor AND id = call.id) IS NULL
                ELSE (SELECT true FROM datad_actors WHERE actor = call.actor AND id = call.id AND version = expected
                    FOR NO KEY UPDATE SKIP LOCKED) END
            ON CONFLICT (actor, id) DO UPDATE SET version = excluded.version, state = excluded.state", $($assignments,)? "
                WHERE stored.version = excluded.version - 1
            RETURNING actor::text, id::text",
        )
    };
}
const WRITE: Statement = Statement::write(write_sql!());
const WRITE_WITH_SUMMARY: Statement = Statement::write(write_sql!(
    ", $5",
    ", summary",
    ", summary, summary_version",
    ", summary::jsonb, expected + 1",
    ", summary = excluded.summary, summary_version = excluded.version"
));

/// The limit keeps the planner from turning the subquery into a join.
const READ: Statement = Statement::lookup(
    "SELECT number - 1, version::bigint, state IS NOT NULL, CASE WHEN octet_length(state) <= bytes_max THEN state END,
        is_found, pg_is_in_recovery()
    FROM unnest($1, $2, $3) WITH ORDINALITY AS call (actor, id, bytes_max, number)
    LEFT JOIN LATERAL (SELECT version, state, true AS is_found FROM datad_actors WHERE actor = call.actor AND id = call.id LIMIT 1)
        AS stored ON true",
);

/// One SQL command. Its text is constant, so that it takes one entry in `pg_stat_statements`.
#[derive(Clone, Copy)]
pub(super) struct Statement {
    pub(super) sql: &'static str,
    pub(super) access: Access,
    /// Further settings for its transaction. With any, it is not prepared.
    pub(super) settings: &'static [&'static str],
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    /// A query that changes nothing. It fails on a standby.
    Read,
    /// The same, but its own text has the columns for [`check_proof`](super::primary::check_proof).
    Lookup,
    /// A write that never waits for a synchronous standby.
    Unchecked,
    /// Its commit may wait for a synchronous standby. It has to evaluate [`durable_commit`].
    Write,
}

impl Access {
    pub(super) fn is_read(self) -> bool {
        matches!(self, Self::Read | Self::Lookup)
    }
}

impl Statement {
    pub(super) const fn read(sql: &'static str) -> Self {
        Self { sql, access: Access::Read, settings: &[] }
    }

    pub(super) const fn lookup(sql: &'static str) -> Self {
        Self { sql, access: Access::Lookup, settings: &[] }
    }

    pub(super) const fn write(sql: &'static str) -> Self {
        Self { sql, access: Access::Write, settings: &[] }
    }

    /// Returns the text to send.
    pub(super) fn text(&self) -> Cow<'static, str> {
        match self.access {
            Access::Read => with_proof(self.sql).into(),
            Access::Lookup => format!("{NO_LOAD_BALANCE} {}", self.sql).into(),
            Access::Unchecked | Access::Write => self.sql.into(),
        }
    }
}

/// A call that can share a statement with others of its kind.
pub(super) trait Request: Sized + Send + Sync + 'static {
    type Reply: Send + 'static;

    /// Whether each call is a row, so that a batch may fail because of one. Otherwise all calls of a batch ask the same.
    const IS_ROW: bool = true;
    /// The statement timeout of most calls.
    const USUAL_TIMEOUT: Duration = STATEMENT_TIMEOUT;

    fn statement(&self) -> Statement;

    /// Returns the row that it changes. A batch is sorted by these, and has each only once.
    fn written_id(&self) -> Option<&StateId> {
        None
    }

    /// Returns about how much it adds to the parameters.
    fn size_bytes(&self) -> usize {
        0
    }

    fn statement_timeout(&self) -> Duration {
        Self::USUAL_TIMEOUT
    }

    fn bind<'a>(_batch: &'a [Self], _parameters: &mut Parameters<'a>) {}

    /// Returns one reply for each call, in their order.
    fn replies(batch: &[Self], rows: Vec<Row>) -> Result<Vec<Self::Reply>, Failure>;
}

/// Returns after how long a connection counts as dead, because not even the error of the statement timeout has arrived.
///
/// It adds a second for each MiB, because the statement timeout starts only after the upload.
pub(super) fn reply_timeout(statement_timeout: Duration, size_bytes: usize) -> Duration {
    statement_timeout + statement_timeout / 5 + Duration::from_secs((size_bytes >> 20) as u64)
}

/// What a write does with the columns of the summary. All writes of a batch have the same variant.
#[derive(Clone)]
pub(super) enum SummaryColumns {
    /// They need not exist.
    Ignored,
    /// With the JSON for a new state.
    Written(Option<Arc<str>>),
}

impl SummaryColumns {
    pub(super) fn json(&self) -> Option<&str> {
        let Self::Written(json) = self else { return None };
        json.as_deref()
    }

    pub(super) fn size_bytes(&self) -> usize {
        self.json().map_or(0, str::len)
    }
}

/// A save or a deletion.
#[derive(Clone)]
pub(super) struct Write {
    pub(super) id: StateId,
    pub(super) expected: u64,
    pub(super) state: Option<Bytes>,
    pub(super) summary: SummaryColumns,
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

    fn statement(&self) -> Statement {
        match self.summary {
            SummaryColumns::Ignored => WRITE,
            SummaryColumns::Written(_) => WRITE_WITH_SUMMARY,
        }
    }

    fn written_id(&self) -> Option<&StateId> {
        Some(&self.id)
    }

    fn size_bytes(&self) -> usize {
        self.id.id.len() + self.state.as_ref().map_or(0, Bytes::len) + self.summary.size_bytes()
    }

    fn bind<'a>(batch: &'a [Self], parameters: &mut Parameters<'a>) {
        parameters.push_array(batch.iter().map(|write| write.id.actor));
        parameters.push_array(batch.iter().map(|write| write.id.id.as_str()));
        parameters.push_array(batch.iter().map(|write| write.expected.cast_signed()));
        parameters.push_array(batch.iter().map(|write| write.state.as_deref()));
        if let SummaryColumns::Written(_) = batch[0].summary {
            parameters.push_array(batch.iter().map(|write| write.summary.json()));
        }
    }

    fn replies(batch: &[Self], rows: Vec<Row>) -> Result<Vec<WriteReply>, Failure> {
        let mut replies = vec![WriteReply::Skipped; batch.len()];
        for row in &rows {
            let actor: &str = value(row, 0)?;
            let id: &str = value(row, 1)?;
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

    const USUAL_TIMEOUT: Duration = FIRST_READ_TIMEOUT;

    fn statement(&self) -> Statement {
        READ
    }

    fn size_bytes(&self) -> usize {
        self.id.id.len()
    }

    fn statement_timeout(&self) -> Duration {
        self.timeout
    }

    fn bind<'a>(batch: &'a [Self], parameters: &mut Parameters<'a>) {
        let loads = batch.iter().filter(|read| read.wants_state).count();
        let share_bytes = if batch.len() == 1 { i64::MAX } else { bigint(BATCH_BYTES_MAX / loads.max(1)) };
        parameters.push_array(batch.iter().map(|read| read.id.actor));
        parameters.push_array(batch.iter().map(|read| read.id.id.as_str()));
        parameters.push_array(batch.iter().map(|read| if read.wants_state { share_bytes } else { -1 }));
    }

    fn replies(batch: &[Self], rows: Vec<Row>) -> Result<Vec<ReadReply>, Failure> {
        let mut replies = vec![ReadReply::Found(Stored::default()); batch.len()];
        for row in &rows {
            let index: usize = number(row, 0)?;
            let read = batch.get(index).ok_or_else(malformed)?;
            let Ok(version) = number(row, 1) else {
                replies[index] = ReadReply::Damaged;
                continue;
            };
            let has_state: bool = value(row, 2)?;
            replies[index] = match value(row, 3)? {
                Some(state) => ReadReply::Found(Stored { version, state: Some(Bytes::copy_from_slice(state)) }),
                None if has_state && read.wants_state => ReadReply::TooLarge,
                None => ReadReply::Found(Stored { version, state: None }),
            };
        }
        Ok(replies)
    }
}

/// Returns the session's search path, if that has the table.
#[derive(Clone)]
pub(super) struct FindTable;

impl Request for FindTable {
    type Reply = Option<String>;

    const IS_ROW: bool = false;

    fn statement(&self) -> Statement {
        FIND_TABLE
    }

    fn replies(batch: &[Self], rows: Vec<Row>) -> Result<Vec<Option<String>>, Failure> {
        let schemas = value(rows.first().ok_or_else(malformed)?, 0)?;
        Ok(vec![schemas; batch.len()])
    }
}

/// Creates the table if it is missing.
pub(super) struct CreateTable;

impl Request for CreateTable {
    type Reply = ();

    const IS_ROW: bool = false;

    fn statement(&self) -> Statement {
        CREATE
    }

    fn replies(batch: &[Self], _: Vec<Row>) -> Result<Vec<()>, Failure> {
        Ok(vec![(); batch.len()])
    }
}

/// Asks for the identity of the table.
#[derive(Clone)]
pub(super) struct Identify;

impl Request for Identify {
    type Reply = Option<String>;

    const IS_ROW: bool = false;

    fn statement(&self) -> Statement {
        IDENTIFY
    }

    fn replies(batch: &[Self], rows: Vec<Row>) -> Result<Vec<Option<String>>, Failure> {
        let identity = rows.first().and_then(|row| value(row, 0).ok());
        Ok(vec![identity; batch.len()])
    }
}

/// The statement of one caller, which is not batched.
#[derive(Clone)]
pub(super) struct Script {
    pub(super) statement: Statement,
    pub(super) arguments: Vec<Argument>,
}

#[derive(Clone)]
pub(super) enum Argument {
    Text(String),
    Number(i64),
    Bytes(Bytes),
}

impl Argument {
    pub(super) fn text(text: impl ToString) -> Self {
        Self::Text(text.to_string())
    }

    pub(super) fn number(number: impl TryInto<i64>) -> Self {
        Self::Number(bigint(number))
    }
}

impl Request for Script {
    type Reply = Vec<Row>;

    const IS_ROW: bool = false;

    fn statement(&self) -> Statement {
        self.statement
    }

    fn bind<'a>(batch: &'a [Self], parameters: &mut Parameters<'a>) {
        for argument in &batch[0].arguments {
            match argument {
                Argument::Text(text) => parameters.push(text.as_str()),
                Argument::Number(number) => parameters.push(*number),
                Argument::Bytes(bytes) => parameters.push(&bytes[..]),
            }
        }
    }

    fn replies(batch: &[Self], rows: Vec<Row>) -> Result<Vec<Self::Reply>, Failure> {
        assert!(batch.len() == 1, "scripts are not batched");
        Ok(vec![rows])
    }
}
