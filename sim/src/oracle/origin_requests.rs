//! Whether the upstream has given any node a reason to serve a stale response.

use std::{collections::BTreeMap, time::Duration};

/// The requests of all nodes to the upstream. Times are those of the simulation.
#[derive(Debug, Default)]
pub(super) struct OriginRequests {
    /// When each running one counts as failed.
    deadlines: BTreeMap<u64, Duration>,
    begun: u64,
    failures: usize,
    /// The requests for keys that the upstream lacks.
    pub(super) absences: usize,
}

impl OriginRequests {
    /// Returns the number of a request that has to be answered by `deadline`.
    pub(super) fn begin(&mut self, deadline: Duration) -> u64 {
        self.begun += 1;
        self.deadlines.insert(self.begun, deadline);
        self.begun
    }

    /// Ends a request, with an answer, an error or its cancellation.
    pub(super) fn end(&mut self, number: u64, now: Duration, is_error: bool) {
        let is_late = self.deadlines.remove(&number).is_some_and(|deadline| deadline <= now);
        self.failures += usize::from(is_error || is_late);
    }

    pub(super) fn note_failure(&mut self) {
        self.failures += 1;
    }

    /// Counts the requests so far that have failed, or were not answered in time.
    pub(super) fn failures(&self, now: Duration) -> usize {
        self.failures + self.deadlines.values().filter(|deadline| **deadline <= now).count()
    }
}
