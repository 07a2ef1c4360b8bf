//! What a host knows about the summaries of its type: whether the store can take them, and how many are missing.

use std::{
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use tokio::time::sleep;
use tracing::{debug, warn};

use super::store::{Committed, SaveError, StateId, Store, SummarySetup, SummaryStore};
use crate::{
    core::app::{change::Change, report::SummaryReport, statistics::Failures},
    provider::BoxError,
    util::log_throttle::LogThrottle,
};

/// How many attempts the first setup makes to get the table's lock. Calls wait for that setup, so that their saves have summaries.
const FIRST_ATTEMPTS: usize = 4;
/// Saves queue behind an attempt, so they get this much time before the next one.
const ATTEMPT_PAUSE: Duration = Duration::from_millis(250);
const LOCKED: &str = "another transaction keeps datad_actors locked, so its columns cannot be added yet";

#[derive(Default)]
pub(super) struct Summaries {
    status: Mutex<Status>,
    warnings: LogThrottle,
}

#[derive(Default)]
struct Status {
    /// `None` until the store has told.
    setup: Option<SummarySetup>,
    missing: u64,
    refusals: Failures,
}

impl Summaries {
    /// Has the store add what it lacks.
    pub(super) async fn prepare(&self, actor: &str, store: &dyn Store) -> Result<(), BoxError> {
        let Some(store) = store.summaries() else { return Ok(()) };
        let mut setup = store.prepare_summaries().await?;
        for _ in 1..FIRST_ATTEMPTS {
            if setup != SummarySetup::Locked || self.status().setup.is_some() {
                break;
            }
            sleep(ATTEMPT_PAUSE).await;
            setup = store.prepare_summaries().await?;
        }
        let is_new = self.status().setup.replace(setup.clone()).as_ref() != Some(&setup);
        if let Some(obstacle) = obstacle(&setup).filter(|_| is_new) {
            warn!(actor, obstacle, "cannot set up the summaries");
        }
        Ok(())
    }

    pub(super) fn needs_setup(&self) -> bool {
        self.status().setup.as_ref().and_then(obstacle).is_some()
    }

    /// Returns the extension of `store`, if that has the columns.
    pub(super) fn store<'a>(&self, store: &'a dyn Store) -> Result<&'a dyn SummaryStore, String> {
        let store = store.summaries().ok_or("its store has no summaries")?;
        match &self.status().setup {
            Some(SummarySetup::Complete | SummarySetup::WithoutView(_)) => Ok(store),
            setup => Err(setup.as_ref().and_then(obstacle).unwrap_or("its store has not answered yet").to_owned()),
        }
    }

    /// Saves `change`. If the database rejects that, it is saved without its summary, which must never fail a call.
    pub(super) async fn commit(
        &self,
        store: &dyn SummaryStore,
        id: &StateId,
        expected: u64,
        change: &Change,
        now: impl Fn() -> Duration,
    ) -> Result<Committed, SaveError> {
        let (committed, refusal) = match store.commit_with_summary(id, expected, change).await {
            Err(error) if error.is_rejection() && change.summary().is_some() => {
                let bare = Change { summary: None, ..change.clone() };
                (store.commit_with_summary(id, expected, &bare).await?, Some(error.to_string()))
            }
            result => (result?, change.summary.as_ref().and_then(|summary| summary.0.clone().err())),
        };
        if let Some(reason) = refusal {
            self.record_refusal(now(), id, &reason);
        }
        Ok(committed)
    }

    pub(super) fn record_refusal(&self, now: Duration, id: &StateId, reason: &str) {
        const MESSAGE: &str = "a state has no summary, because that was refused";
        let StateId { actor, id } = id;
        self.status().refusals.record(now, 1, id, reason);
        match self.warnings.admit(now) {
            Some(times) => warn!(actor, id, reason, times, "{MESSAGE}"),
            None => debug!(actor, id, reason, "{MESSAGE}"),
        }
    }

    pub(super) fn set_missing(&self, count: u64) {
        self.status().missing = count;
    }

    pub(super) fn report(&self, now: Duration, store: &dyn Store) -> SummaryReport {
        let status = self.status();
        SummaryReport {
            is_unsupported: store.summaries().is_none(),
            obstacle: status.setup.as_ref().and_then(obstacle).map(str::to_owned),
            missing: status.missing,
            refusal: status.refusals.latest(now),
        }
    }

    fn status(&self) -> MutexGuard<'_, Status> {
        self.status.lock().expect("no panic under this lock")
    }
}

fn obstacle(setup: &SummarySetup) -> Option<&str> {
    match setup {
        SummarySetup::Complete => None,
        SummarySetup::WithoutView(text) | SummarySetup::WithoutColumns(text) => Some(text),
        SummarySetup::Locked => Some(LOCKED),
    }
}
