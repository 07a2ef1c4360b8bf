//! Saves with summaries. If the server rejects one, it is repeated without its summary, so that a summary never fails a call.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

use super::{
    PostgresStore,
    commit::Commit,
    failure::Failure,
    messages::BY_INDEX,
    statements::{Argument, Statement, SummaryColumns, Write},
    summary_columns::{self, ReplaceSummary},
    values::{malformed, number, value},
};
use crate::{
    app::durable_actors::store::{Committed, SaveError, StateId, SummarySetup, SummaryStore},
    core::app::change::{Change, StateChange},
    provider::BoxError,
};

const COUNT_MISSING: Statement = Statement {
    settings: &[BY_INDEX],
    ..Statement::read(
        "SELECT count(*) FILTER (WHERE is_missing), max(id)::text FROM (
            SELECT id, state IS NOT NULL AND (summary IS NULL OR summary_version IS DISTINCT FROM version) AS is_missing
            FROM datad_actors WHERE actor = $1 AND id > $2 ORDER BY id LIMIT $3) AS page",
    )
};

#[async_trait]
impl SummaryStore for PostgresStore {
    async fn prepare_summaries(&self) -> Result<SummarySetup, BoxError> {
        let batchers = self.ready().await?;
        Ok(summary_columns::prepare(&batchers.describe_tables, &batchers.updates).await?)
    }

    async fn commit_with_summary(
        &self,
        id: &StateId,
        expected: u64,
        change: &Change,
    ) -> Result<(Committed, Option<String>), SaveError> {
        or_without_summary(change.summary().cloned(), |summary| self.write_change(id, expected, change, summary)).await
    }

    async fn replace_summary(
        &self,
        id: &StateId,
        state: Bytes,
        summary: Option<Arc<str>>,
    ) -> Result<Option<String>, SaveError> {
        let replace = |summary| {
            let request = ReplaceSummary { id: id.clone(), state: state.clone(), summary };
            self.write(id, 0, request, |batchers| &batchers.summaries)
        };
        Ok(or_without_summary(summary, replace).await?.1)
    }

    async fn count_missing_summaries(&self, after: &StateId, limit: usize) -> Result<(u64, Option<String>), BoxError> {
        let arguments = vec![Argument::text(after.actor), Argument::text(&after.id), Argument::number(limit)];
        let rows = self.query(COUNT_MISSING, arguments).await?;
        let row = rows.first().ok_or_else(malformed)?;
        Ok((number(row, 0)?, value(row, 1)?))
    }
}

impl PostgresStore {
    async fn write_change(
        &self,
        id: &StateId,
        expected: u64,
        change: &Change,
        summary: Option<Arc<str>>,
    ) -> Result<Committed, SaveError> {
        let summary = SummaryColumns::Written(summary);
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
}

/// Runs `write`, and again without the summary if that may be why it was rejected. Returns the error of such a first attempt too.
async fn or_without_summary<F: Future<Output = Result<Committed, SaveError>>>(
    summary: Option<Arc<str>>,
    write: impl Fn(Option<Arc<str>>) -> F,
) -> Result<(Committed, Option<String>), SaveError> {
    let has_summary = summary.is_some();
    match write(summary).await {
        Err(SaveError::NotApplied(error))
            if has_summary && error.downcast_ref().is_some_and(Failure::may_concern_one_row) =>
        {
            Ok((write(None).await?, Some(error.to_string())))
        }
        result => Ok((result?, None)),
    }
}
