//! The checks of origins that run on this node, and the requests that share them.
//!
//! The checks of one subject form a *series*: one runs, and at most one is queued. If the running one is unanswered and too old for
//! a request, that request may open another series, so that it does not wait for two checks.

use std::{
    collections::BTreeMap,
    ops::RangeInclusive,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use tokio_util::sync::CancellationToken;

use crate::{
    core::router::{Joining, Subject, choose_check},
    util::single_flight::SingleFlight,
};

/// A later series has a higher number.
type SeriesId = (Subject, u64);

/// The checks, whose results are of type `T`. Times are uptimes.
#[derive(Debug)]
pub(crate) struct RunningChecks<T> {
    flights: SingleFlight<SeriesId, T>,
    series: Mutex<BTreeMap<SeriesId, Series>>,
}

#[derive(Debug)]
struct Series {
    seats: usize,
    /// No check that can still be joined has read the origin before this.
    began: Duration,
    /// The token that the response to the running check cancels.
    responded: Option<CancellationToken>,
}

impl Series {
    fn is_unanswered(&self) -> bool {
        self.responded.as_ref().is_some_and(|responded| !responded.is_cancelled())
    }
}

/// One request's place in a series, which lasts as long as it has any.
pub(crate) struct Seat<'a, T> {
    checks: &'a RunningChecks<T>,
    id: SeriesId,
    joining: Joining,
}

impl<T> RunningChecks<T> {
    pub(crate) fn new() -> Self {
        Self { flights: SingleFlight::default(), series: Mutex::default() }
    }

    /// Finds the check for a request that accepts one which began within `max_age`.
    pub(crate) fn enter(&self, subject: &Subject, now: Duration, max_age: Duration, may_overlap: bool) -> Seat<'_, T> {
        let mut all = self.series();
        let (number, joining) = match all.range(ids_of(subject)).next_back() {
            None => (0, Joining::Next),
            Some(((_, number), latest)) => {
                let running_for = now.saturating_sub(latest.began);
                let joining = choose_check(max_age, running_for, may_overlap && latest.is_unanswered());
                (number + u64::from(joining == Joining::Concurrent), joining)
            }
        };
        let id = (subject.clone(), number);
        all.entry(id.clone()).or_insert(Series { seats: 0, began: now, responded: None }).seats += 1;
        Seat { checks: self, id, joining }
    }

    /// Returns how long the oldest check of `subject` has waited for its response, or zero if none waits.
    pub(crate) fn unanswered_for(&self, subject: &Subject, now: Duration) -> Duration {
        let all = self.series();
        let unanswered = all.range(ids_of(subject)).filter(|(_, series)| series.is_unanswered());
        unanswered.map(|(_, series)| now.saturating_sub(series.began)).max().unwrap_or_default()
    }

    /// Returns whether a check of `subject` is asking the origin, or reading its response.
    pub(crate) fn is_running(&self, subject: &Subject) -> bool {
        self.series().range(ids_of(subject)).any(|(_, series)| series.responded.is_some())
    }

    fn series(&self) -> MutexGuard<'_, BTreeMap<SeriesId, Series>> {
        self.series.lock().expect("no panic under this lock")
    }
}

fn ids_of(subject: &Subject) -> RangeInclusive<SeriesId> {
    (subject.clone(), 0)..=(subject.clone(), u64::MAX)
}

impl<T: Clone> Seat<'_, T> {
    /// Returns the result of the shared check, which is `check` if this request is the one to start it. Cancel safe.
    pub(crate) async fn join(&self, check: impl Future<Output = T>) -> T {
        match self.joining {
            Joining::Running | Joining::Concurrent => self.checks.flights.join_running(&self.id, check).await,
            Joining::Next => self.checks.flights.join_next(&self.id, check).await,
        }
    }

    /// Returns whether another series of the subject is running too.
    pub(crate) fn overlaps(&self) -> bool {
        self.checks.series().range(ids_of(&self.id.0)).nth(1).is_some()
    }

    /// Records that this request's check asks the origin.
    pub(crate) fn begin_check(&self, now: Duration, responded: CancellationToken) {
        self.change(|series| {
            series.began = now;
            series.responded = Some(responded);
        });
    }

    pub(crate) fn end_check(&self) {
        self.change(|series| series.responded = None);
    }

    fn change(&self, change: impl FnOnce(&mut Series)) {
        change(self.checks.series().get_mut(&self.id).expect("a series outlives its seats"));
    }
}

impl<T> Drop for Seat<'_, T> {
    fn drop(&mut self) {
        let mut all = self.checks.series();
        let series = all.get_mut(&self.id).expect("a series outlives its seats");
        series.seats -= 1;
        if series.seats == 0 {
            all.remove(&self.id);
        }
    }
}
