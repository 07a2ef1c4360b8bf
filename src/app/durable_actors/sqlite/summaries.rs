//! The SQL for summaries.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use rusqlite::{Connection, ErrorCode, Transaction};

use super::SqliteStore;
use crate::{
    app::durable_actors::store::{Committed, SaveError, StateId, SummarySetup, SummaryStore},
    core::app::change::{Change, StateChange},
    provider::BoxError,
};

const DESCRIBE: &str = "SELECT EXISTS (SELECT 1 FROM pragma_table_info('datad_actors') WHERE name = 'summary_version'),
    EXISTS (SELECT 1 FROM sqlite_schema WHERE name = 'datad_summaries')";
const ADD_COLUMNS: &str =
    "ALTER TABLE datad_actors ADD COLUMN summary TEXT; ALTER TABLE datad_actors ADD COLUMN summary_version INTEGER";
/// With the union, a filter can use a plain index on `summary`.
const CREATE_VIEW: &str = "CREATE VIEW IF NOT EXISTS datad_summaries AS
    SELECT actor, id, summary FROM datad_actors WHERE state IS NOT NULL AND summary_version = version
    UNION ALL SELECT actor, id, NULL FROM datad_actors WHERE state IS NOT NULL AND summary_version IS NOT version AND actor NOT LIKE '%/%'";
const ADVANCE: &str =
    "UPDATE datad_actors SET version = ?3 + 1, summary_version = iif(summary_version = ?3, ?3 + 1, NULL)
    WHERE actor = ?1 AND id = ?2 AND version = ?3";
const INSERT: &str = "INSERT INTO datad_actors (actor, id, version, state, summary, summary_version) VALUES (?1, ?2, ?3 + 1, ?4, ?5, ?3 + 1)
    ON CONFLICT (actor, id) DO NOTHING";
const UPDATE: &str = "UPDATE datad_actors SET version = ?3 + 1, state = ?4, summary = ?5, summary_version = ?3 + 1
    WHERE actor = ?1 AND id = ?2 AND version = ?3";
const REPLACE: &str =
    "UPDATE datad_actors SET summary = ?4, summary_version = version WHERE actor = ?1 AND id = ?2 AND state = ?3";
const COUNT_MISSING: &str = "SELECT count(*) FILTER (WHERE is_missing), max(id) FROM (
    SELECT id, state IS NOT NULL AND (summary IS NULL OR summary_version IS NOT version) AS is_missing
    FROM datad_actors WHERE actor = ?1 AND id > ?2 ORDER BY id LIMIT ?3)";

#[async_trait]
impl SummaryStore for SqliteStore {
    async fn prepare_summaries(&self) -> Result<SummarySetup, BoxError> {
        if self.read(|connection| Ok(describe(connection)?)).await? != (true, true) {
            self.write(0, create).await?;
        }
        Ok(SummarySetup::Complete)
    }

    async fn commit_with_summary(
        &self,
        id: &StateId,
        expected: u64,
        change: &Change,
    ) -> Result<(Committed, Option<String>), SaveError> {
        self.commit_with(id, expected, change, write_row).await
    }

    async fn replace_summary(
        &self,
        id: &StateId,
        state: Bytes,
        summary: Option<Arc<str>>,
    ) -> Result<Option<String>, SaveError> {
        let id = id.clone();
        let replace = self.write(state.len(), move |transaction| {
            let mut statement = transaction.prepare_cached(REPLACE)?;
            or_without_summary(transaction, summary.as_deref(), |json| {
                statement.execute((id.actor, &id.id, &state[..], json))
            })
        });
        Ok(replace.await?.1)
    }

    async fn count_missing_summaries(&self, after: &StateId, limit: usize) -> Result<(u64, Option<String>), BoxError> {
        let values = (after.actor, after.id.clone(), i64::try_from(limit)?);
        let count = self.read(|connection| Ok(connection.query_row(COUNT_MISSING, values, |row| row.try_into())?));
        let (missing, last): (i64, _) = count.await?;
        Ok((missing.try_into()?, last))
    }
}

/// Returns whether the columns exist, and whether the view does.
fn describe(connection: &Connection) -> rusqlite::Result<(bool, bool)> {
    connection.query_row(DESCRIBE, (), |row| row.try_into())
}

fn create(transaction: &mut Transaction<'_>) -> rusqlite::Result<()> {
    let save = transaction.savepoint()?;
    let (has_columns, _) = describe(&save)?;
    if !has_columns {
        save.execute_batch(ADD_COLUMNS)?;
    }
    save.execute_batch(CREATE_VIEW)?;
    save.commit()
}

/// Returns `None` for a conflict, and otherwise why the summary was refused, if it was.
fn write_row(
    connection: &Connection,
    id: &StateId,
    expected: u64,
    change: &Change,
) -> rusqlite::Result<Option<Option<String>>> {
    let expected = expected.cast_signed();
    let state = match change.state() {
        StateChange::Keep if expected != 0 => {
            let rows = connection.prepare_cached(ADVANCE)?.execute((id.actor, &id.id, expected))?;
            return Ok((rows > 0).then_some(None));
        }
        StateChange::Keep | StateChange::Delete => None,
        StateChange::Save(state) => Some(&state[..]),
    };
    let mut statement = connection.prepare_cached(if expected == 0 { INSERT } else { UPDATE })?;
    let write = |json: Option<&str>| statement.execute((id.actor, &id.id, expected, state, json));
    let (rows, refusal) = or_without_summary(connection, change.summary().map(|json| &**json), write)?;
    Ok((rows > 0).then_some(refusal))
}

/// Runs `write`, and again without the summary if an index or a trigger has refused it. Returns the rows, and the error of that refusal.
fn or_without_summary(
    connection: &Connection,
    summary: Option<&str>,
    mut write: impl FnMut(Option<&str>) -> rusqlite::Result<usize>,
) -> rusqlite::Result<(usize, Option<String>)> {
    // The failure of an index's expression has the generic code.
    let is_refusal = |error: &rusqlite::Error| {
        matches!(error.sqlite_error_code(), Some(ErrorCode::ConstraintViolation | ErrorCode::Unknown))
    };
    match write(summary) {
        Err(error) if summary.is_some() && is_refusal(&error) && !connection.is_autocommit() => {
            Ok((write(None)?, Some(error.to_string())))
        }
        result => Ok((result?, None)),
    }
}
