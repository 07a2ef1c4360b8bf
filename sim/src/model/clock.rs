//! The time of a run, on every machine and between them.
//!
//! Every machine has a tokio runtime with a paused clock of its own. All clocks begin at the same
//! instant, because the thread's real clock stands still; so times of different machines can be
//! compared, and a machine that was frozen continues by advancing its clock in one jump, as a
//! stopped process sees it.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

/// The wall clock at the beginning of every run, in milliseconds since 1970.
pub const BEGAN_UNIX_MS: u64 = 1_790_000_000_000;

/// The clock of one run. A handle; clones are the same clock.
#[derive(Debug, Clone)]
pub struct Clock {
    epoch: Instant,
    driven_ns: Arc<AtomicU64>,
    /// How far a test has moved the date of its application and its database.
    skipped_ms: Arc<AtomicU64>,
}

impl Clock {
    /// A clock at zero. Other threads see its time in `driven_ns`.
    #[must_use]
    pub fn new(driven_ns: Arc<AtomicU64>) -> Self {
        // Within a paused runtime, the real clock may be ahead. Until that is made up, no operation would seem to end.
        Self { epoch: tokio::time::Instant::now().into_std(), driven_ns, skipped_ms: Arc::default() }
    }

    /// Time since the beginning of the run: on a machine, that machine's time; between windows,
    /// that of the last machine.
    #[must_use]
    pub fn now(&self) -> Duration {
        let here = tokio::time::Instant::now().into_std().saturating_duration_since(self.epoch);
        here.max(Duration::from_nanos(self.driven_ns.load(Ordering::Relaxed)))
    }

    /// The moment in a form that timers take.
    #[must_use]
    pub fn instant(&self, at: Duration) -> tokio::time::Instant {
        (self.epoch + at).into()
    }

    pub(crate) fn skipped(&self) -> Duration {
        Duration::from_millis(self.skipped_ms.load(Ordering::Relaxed))
    }

    pub(crate) fn skip_ms(&self, duration_ms: u64) {
        self.skipped_ms.fetch_add(duration_ms, Ordering::Relaxed);
    }

    /// Records that every machine has run up to this time.
    pub fn set(&self, now: Duration) {
        self.driven_ns.store(u64::try_from(now.as_nanos()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }
}
