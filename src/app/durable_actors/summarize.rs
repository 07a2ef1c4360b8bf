//! A host's work on stored summaries: it counts the missing ones, and writes all of them again on request. Neither starts an actor.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::{
    host::Host,
    queries::Cursor,
    store::{StateId, SummaryStore},
    summaries::Summaries,
};
use crate::{
    app::common::{calls::Call, isolated},
    key::Key,
};

/// The pause between two counts, and between two attempts to add the columns.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const COUNT_ROWS_MAX: usize = 10_000;
/// A count pauses this many times as long as each of its queries took, so it uses a hundredth of one connection.
const COUNT_PAUSE_FACTOR: u32 = 100;
const COUNT_PAUSE_MAX: Duration = Duration::from_secs(10);
const REFRESH_PAGE_IDS: usize = 256;
/// Enough to share statements. Each holds a state in memory.
const CONCURRENT_REFRESHES: usize = 32;

/// The result of [`DurableActors::refresh_summaries`](super::DurableActors::refresh_summaries).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RefreshedSummaries {
    /// The actors that have a new summary.
    pub written: u64,
    /// The actors whose state could not be decoded, or whose summary was refused. The host's log and `doctor` give a reason.
    pub failed: u64,
}

/// Refreshes the summaries of one page of ids. The reply also has the cursor of the next page.
#[derive(Serialize, Deserialize)]
pub(super) struct RefreshSummaries(pub(super) Cursor);

impl Call for RefreshSummaries {
    type Reply = Result<(RefreshedSummaries, Option<Cursor>), String>;
    const METHOD: &'static str = "refresh-summaries";
}

impl std::ops::AddAssign for RefreshedSummaries {
    fn add_assign(&mut self, other: Self) {
        self.written += other.written;
        self.failed += other.failed;
    }
}

impl Host {
    /// Completes the setup of the summaries, and counts the missing ones, for as long as the node runs.
    ///
    /// These requests bypass the monitor, so their failures say nothing about the store.
    pub(super) async fn keep_checking_summaries(&self) {
        let Some(summaries) = &self.monitor.summaries else { return };
        let key = Key::new("summaries").expect("it is a valid key");
        loop {
            sleep(CHECK_INTERVAL).await;
            if summaries.needs_setup() {
                let _ = self.ask_store(summaries.prepare(self.name(), self.monitor.store())).await;
            }
            let store = summaries.store(self.monitor.store()).ok();
            let Some(store) = store.filter(|_| self.is_here(&self.group(), &key)) else {
                summaries.set_missing(0);
                continue;
            };
            match self.count_missing(store).await {
                Ok(count) => summaries.set_missing(count),
                Err(error) => debug!(actor = self.name(), error, "cannot count the missing summaries"),
            }
        }
    }

    async fn count_missing(&self, store: &dyn SummaryStore) -> Result<u64, String> {
        let mut after = StateId { actor: self.name(), id: String::new() };
        let mut total = 0;
        loop {
            let began = Instant::now();
            let (count, last) = self.ask_store(store.sweep_summaries(&after, COUNT_ROWS_MAX)).await?;
            let Some(last) = last else { return Ok(total) };
            total += count;
            after.id = last;
            sleep(COUNT_PAUSE_MAX.min(began.elapsed() * COUNT_PAUSE_FACTOR)).await;
        }
    }

    pub(super) async fn on_refresh_summaries(
        self: Arc<Self>,
        _: Key,
        RefreshSummaries(after): RefreshSummaries,
    ) -> Result<(RefreshedSummaries, Option<Cursor>), String> {
        let me = &self.shared().context.name;
        let summaries = self.monitor.summaries.as_ref().ok_or_else(|| format!("the type has no summary on {me}"))?;
        self.check_store().await?;
        let after = StateId { actor: self.name(), id: after.id };
        summaries.store(self.monitor.store())?;
        let ids = self.monitor.request(self.monitor.extension()?.ids(&after, REFRESH_PAGE_IDS)).await?;
        let next = ids.get(REFRESH_PAGE_IDS - 1).cloned().map(Cursor::at);
        let refreshes = stream::iter(ids).map(|id| self.refresh_summary(summaries, StateId { actor: self.name(), id }));
        let mut refreshes = refreshes.buffer_unordered(CONCURRENT_REFRESHES);
        let mut total = RefreshedSummaries::default();
        while let Some(one) = refreshes.try_next().await? {
            total += one;
        }
        Ok((total, next))
    }

    /// A state that changes in between gets its summary from that save.
    async fn refresh_summary(&self, summaries: &Summaries, id: StateId) -> Result<RefreshedSummaries, String> {
        let Some(record) = self.monitor.load(&id).await?.state else { return Ok(RefreshedSummaries::default()) };
        let summarize = async { Ok(self.behavior.summary(&self.behavior.load(Some(&record))?)) };
        let refusal = match isolated(summarize).await {
            Ok(summary) => {
                let json = summary.expect("the type has summaries").0;
                let store = summaries.store(self.monitor.store())?;
                let replace = async {
                    match store.replace_summary(&id, record.clone(), json.clone().ok()).await {
                        Err(error) if error.is_rejection() => {
                            store.replace_summary(&id, record.clone(), None).await?;
                            Ok(Some(error.to_string()))
                        }
                        result => Ok(result.map(|()| json.clone().err())?),
                    }
                };
                self.monitor.request(replace).await?
            }
            Err(error) => Some(format!("its state cannot be decoded: {error}")),
        };
        let Some(reason) = refusal else { return Ok(RefreshedSummaries { written: 1, failed: 0 }) };
        summaries.record_refusal(self.shared().context.uptime(), &id, &reason);
        Ok(RefreshedSummaries { written: 0, failed: 1 })
    }
}
