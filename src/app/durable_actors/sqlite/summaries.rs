//! The SQL for summaries.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use rusqlite::{Connection, Transaction};

use super::SqliteStore;
use crate::{
    app::durable_actors::store::{Committed, SaveError, StateId, SummarySetup, SummaryStore},
    core::app::change::{Change, StateChange},
    provider::BoxError,
};

const DESCRIBE: &str = "SELECT EXISTS (SELECT 1 FROM pragma_table_info('datad_actors') WHERE name = 'summary_version'),
    EXISTS (SELECT 1 FROM sqlite_schema WHERE name = 'datad_summaries')";
/// The view reads a generated column, because SQLite uses no index for an expression of a view, and does not merge a union into an outer join.
const ADD_COLUMNS: &str = "ALTER TABLE datad_actors ADD COLUMN summary TEXT;
    ALTER TABLE datad_actors ADD COLUMN summary_version INTEGER;
    ALTER TABLE datad_actors ADD COLUMN current_summary TEXT AS (CASE WHEN summary_version = version THEN summary END)";
const CREATE_VIEW: &str = "CREATE VIEW IF NOT EXISTS datad_summaries AS
    SELECT actor, id, current_summary AS summary FROM datad_actors WHERE state IS NOT NULL AND actor NOT LIKE '%/%'";
const ADVANCE: &str =
    "UPDATE datad_actors SET version = ?3 + 1, summary_version = iif(summary_version = ?3, ?3 + 1, NULL)
    WHERE actor = ?1 AND id = ?2 AND version = ?3";
const INSERT: &str = "INSERT INTO datad_actors (actor, id, version, state, summary, summary_version) VALUES (?1, ?2, ?3 + 1, ?4, ?5, ?3 + 1)
    ON CONFLICT (actor, id) DO NOTHING";
const UPDATE: &str = "UPDATE datad_actors SET version = ?3 + 1, state = ?4, summary = ?5, summary_version = ?3 + 1
    WHERE actor = ?1 AND id = ?2 AND version = ?3";
const REPLACE: &str =
    "UPDATE datad_actors SET summary = ?4, summary_version = version WHERE actor = ?1 AND id = ?2 AND state = ?3";
const SURVEY: &str = "SELECT count(*) FILTER (WHERE has_state AND NOT (has_summary AND is_current)),
        count(*) FILTER (WHERE has_summary AND NOT is_current) > 0, max(id)
    FROM (SELECT id, state IS NOT NULL AS has_state, summary IS NOT NULL AS has_summary, summary_version IS version AS is_current
        FROM datad_actors WHERE actor = ?1 AND id > ?2 ORDER BY id LIMIT ?3)";
const CLEAR_OUTDATED: &str = "UPDATE datad_actors SET summary = NULL
    WHERE actor = ?1 AND id > ?2 AND id <= ?3 AND summary IS NOT NULL AND summary_version IS NOT version";

#[async_trait]
impl SummaryStore for SqliteStore {
    async fn prepare_summaries(&self) -> Result<SummarySetup, BoxError> {
        if self.read(|connection| Ok(describe(connection)?)).await? != (true, true) {
            self.write(0, create).await?;
        }
        Ok(SummarySetup::Complete)
    }

    async fn commit_with_summary(&self, id: &StateId, expected: u64, change: &Change) -> Result<Committed, SaveError> {
        self.commit_with(id, expected, change.clone(), write_row).await
    }

    async fn replace_summary(&self, id: &StateId, state: Bytes, summary: Option<Arc<str>>) -> Result<(), SaveError> {
        let id = id.clone();
        let replace = self.write(state.len(), move |transaction| {
            transaction.prepare_cached(REPLACE)?.execute((id.actor, &id.id, &state[..], summary.as_deref()))
        });
        replace.await.map(drop)
    }

    async fn sweep_summaries(&self, after: &StateId, limit: usize) -> Result<(u64, Option<String>), BoxError> {
        let values = (after.actor, after.id.clone(), i64::try_from(limit)?);
        let survey = self.read(|connection| Ok(connection.query_row(SURVEY, values, |row| row.try_into())?));
        let (missing, has_outdated, last): (i64, bool, Option<String>) = survey.await?;
        if has_outdated {
            let values = (after.actor, after.id.clone(), last.clone());
            self.write(0, move |transaction| transaction.execute(CLEAR_OUTDATED, values.clone())).await?;
        }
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

/// Returns false for a conflict.
fn write_row(connection: &Connection, id: &StateId, expected: u64, change: &Change) -> rusqlite::Result<bool> {
    let expected = expected.cast_signed();
    let state = match change.state() {
        StateChange::Keep if expected != 0 => {
            return Ok(connection.prepare_cached(ADVANCE)?.execute((id.actor, &id.id, expected))? > 0);
        }
        StateChange::Keep | StateChange::Delete => None,
        StateChange::Save(state) => Some(&state[..]),
    };
    let sql = if expected == 0 { INSERT } else { UPDATE };
    let summary = change.summary().map(|json| &**json);
    Ok(connection.prepare_cached(sql)?.execute((id.actor, &id.id, expected, state, summary))? > 0)
}
