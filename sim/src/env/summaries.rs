//! The summaries of durable actors. Each is a row of its own, which is written in the transaction of its state.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use datad_gossip::{
    Durable,
    durable_actors::{Change, Committed, OldState, SaveError, StateChange, StateId, SummarySetup, SummaryStore},
    provider::BoxError,
};

use super::{
    connection::StoreError,
    durable::{classify, row_name, state_id},
    store::Store,
    transaction::Transaction,
    triggers::Subject,
};

/// The version of the state that the summary belongs to, and the summary's JSON.
type SummaryRow = (u64, Option<Arc<str>>);

impl Store {
    /// Returns the saved state of a durable actor, at once and without faults. Use it in checks.
    ///
    /// # Panics
    /// The row is no state of `D`.
    #[must_use]
    pub fn peek_state<D: Durable>(&self, id: &D::Id) -> Option<D> {
        let record: Bytes = self.peek(&row_name(&state_id::<D>(id))).value?;
        let record: OldState = ciborium::from_reader(&record[..]).expect("the row is a state");
        Some(record.decode().expect("the state has this type"))
    }

    /// Returns what `datad_summaries` would show of a durable actor, at once and without faults. Use it in checks.
    #[must_use]
    pub fn peek_summary<D: Durable>(&self, id: &D::Id) -> Option<serde_json::Value> {
        serde_json::from_str(&current_summary(&Transaction::begin(&self.rows), &state_id::<D>(id))?).ok()
    }
}

#[async_trait]
impl SummaryStore for Store {
    async fn prepare_summaries(&self) -> Result<SummarySetup, BoxError> {
        Ok(SummarySetup::Complete)
    }

    async fn commit_with_summary(&self, id: &StateId, expected: u64, change: &Change) -> Result<Committed, SaveError> {
        let subject = Subject::row(&row_name(id));
        let store = self.clone();
        let id = id.clone();
        let change = change.clone();
        let commit = self.transact(subject, move |transaction| {
            let summary = match change.state() {
                StateChange::Keep => current_summary(transaction, &id),
                _ => change.summary().cloned(),
            };
            let committed = store.apply(transaction, &id, expected, &change)?;
            transaction.put(&summary_name(&id), &(committed.version, summary));
            Ok(committed)
        });
        commit.await.map_err(classify)?.map_err(classify)
    }

    async fn replace_summary(&self, id: &StateId, state: Bytes, summary: Option<Arc<str>>) -> Result<(), SaveError> {
        let id = id.clone();
        let replace = self.transaction(move |transaction| {
            let stored = transaction.row::<Bytes>(&row_name(&id));
            if stored.value == Some(state) {
                transaction.put(&summary_name(&id), &(stored.version, summary));
            }
            Ok::<_, StoreError>(())
        });
        replace.await.map_err(classify)
    }

    async fn sweep_summaries(&self, after: &StateId, limit: usize) -> Result<(u64, Option<String>), BoxError> {
        let count = || {
            let rows = Transaction::begin(&self.rows);
            let prefix = row_name(&StateId { actor: after.actor, id: String::new() });
            let ids = rows.list::<Bytes>(&prefix).into_keys().map(|row| row[prefix.len()..].to_owned());
            let page = Vec::from_iter(
                ids.filter(|id| *id > after.id).take(limit).map(|id| StateId { actor: after.actor, id }),
            );
            let missing = page.iter().filter(|id| current_summary(&rows, id).is_none()).count();
            (missing as u64, page.last().map(|last| last.id.clone()))
        };
        Ok(self.connection.poll(count).await?)
    }
}

fn current_summary(rows: &Transaction, id: &StateId) -> Option<Arc<str>> {
    let (version, json): SummaryRow = rows.get(&summary_name(id))?;
    json.filter(|_| version == rows.encoded(&row_name(id)).version)
}

fn summary_name(id: &StateId) -> String {
    format!("summary/{}/{}", id.actor, id.id)
}
