//! Saves with summaries.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

use super::{
    PostgresStore,
    commit::Commit,
    messages::BY_INDEX,
    statements::{Access, Argument, Script, Statement, SummaryColumns, WITHOUT_WAIT, Write},
    summary_columns::{self, ReplaceSummary},
    values::{malformed, number, value},
};
use crate::{
    app::durable_actors::store::{Committed, SaveError, StateId, SummarySetup, SummaryStore},
    core::app::change::{Change, StateChange},
    provider::BoxError,
};

const SURVEY: Statement = Statement {
    settings: &[BY_INDEX],
    ..Statement::read(
        "SELECT count(*) FILTER (WHERE has_state AND NOT (has_summary AND is_current)),
            count(*) FILTER (WHERE has_summary AND NOT is_current) > 0, max(id)::text
        FROM (SELECT id, state IS NOT NULL AS has_state, summary IS NOT NULL AS has_summary,
                summary_version IS NOT DISTINCT FROM version AS is_current
            FROM datad_actors WHERE actor = $1 AND id > $2 ORDER BY id LIMIT $3) AS page",
    )
};

const CLEAR_OUTDATED: Statement = Statement {
    sql: "UPDATE datad_actors SET summary = NULL WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM datad_actors WHERE actor = $1 AND id > $2 AND id <= $3 AND summary IS NOT NULL
            AND summary_version IS DISTINCT FROM version FOR NO KEY UPDATE SKIP LOCKED))",
    access: Access::Unchecked,
    settings: &[WITHOUT_WAIT],
};

#[async_trait]
impl SummaryStore for PostgresStore {
    async fn prepare_summaries(&self) -> Result<SummarySetup, BoxError> {
        let batchers = self.ready().await?;
        Ok(summary_columns::prepare(&batchers.describe_tables, &batchers.updates).await?)
    }

    async fn commit_with_summary(&self, id: &StateId, expected: u64, change: &Change) -> Result<Committed, SaveError> {
        let summary = SummaryColumns::Written(change.summary().cloned());
        let state = match change.state() {
            StateChange::Save(state) if !change.concerns_rows() => Some(state.clone()),
            StateChange::Delete if !change.concerns_rows() => {
                self.0.message_tables.check_deletion().map_err(SaveError::NotApplied)?;
                None
            }
            _ => {
                let commit = Commit::new(id.clone(), expected, change.clone(), summary);
                return self.write(id, expected, commit, |batchers| &batchers.commits_with_summaries).await;
            }
        };
        let write = Write { id: id.clone(), expected, state, summary };
        self.write(id, expected, write, |batchers| &batchers.writes_with_summaries).await
    }

    async fn replace_summary(&self, id: &StateId, state: Bytes, summary: Option<Arc<str>>) -> Result<(), SaveError> {
        let request = ReplaceSummary { id: id.clone(), state, summary };
        self.write(id, 0, request, |batchers| &batchers.summaries).await.map(drop)
    }

    async fn sweep_summaries(&self, after: &StateId, limit: usize) -> Result<(u64, Option<String>), BoxError> {
        let arguments = |end| vec![Argument::text(after.actor), Argument::text(&after.id), end];
        let rows = self.query(SURVEY, arguments(Argument::number(limit))).await?;
        let row = rows.first().ok_or_else(malformed)?;
        let last: Option<String> = value(row, 2)?;
        if let Some(last) = &last
            && value(row, 1)?
        {
            let clear = Script { statement: CLEAR_OUTDATED, arguments: arguments(Argument::text(last)) };
            self.ready().await?.updates.call(clear).await?;
        }
        Ok((number(row, 0)?, last))
    }
}
