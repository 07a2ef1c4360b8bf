//! Detects a blocked runtime thread, and aborts the process if it stays blocked, so that the service manager restarts
//! it. A hung node is worse than a dead one, because peers keep sending it requests.
//!
//! tokio updates a worker's busy time at least every 61 polls, and counts how often it parks. An unparked worker whose
//! busy time does not change is therefore stuck in a poll. The watchdog runs on its own thread, and resets its timers
//! if it was suspended too (SIGSTOP, a paused virtual machine).
//!
//! A stuck worker may be the last one that polled the sockets, while the others sleep until it hands them work (tokio issue 4730).
//! The watchdog wakes one of those with an empty task, so that the node keeps serving, including the metric that reports the problem.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use tokio::runtime::Handle;
use tracing::error;

use super::systemd;

/// How long a worker may go without yielding before the process ends.
const ABORT_TIMEOUT: Duration = Duration::from_secs(30);

/// The watchdog's timing. A poll takes microseconds, and an accidental blocking call takes seconds at worst.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// The time between two checks.
    pub(crate) check: Duration,
    /// A worker that has not yielded for this time is reported.
    pub(crate) report: Duration,
    /// A worker that has not yielded for this time ends the process.
    pub(crate) end: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self { check: Duration::from_millis(500), report: Duration::from_secs(5), end: ABORT_TIMEOUT }
    }
}

/// A thread that checks the workers of a runtime until it is dropped.
pub(crate) struct Watchdog {
    /// The number of workers that do not yield, for the metrics.
    stuck: Arc<AtomicU64>,
    /// The thread ends when this is dropped.
    _running: Arc<()>,
}

impl Watchdog {
    /// Watches the runtime of `handle`. `end` is called when a worker has not yielded for too long.
    #[expect(
        clippy::disallowed_methods,
        reason = "a thread of its own, on the real clock: it must not depend on the runtime"
    )]
    pub(crate) fn start(handle: &Handle, limits: Limits, end: impl Fn() + Send + 'static) -> std::io::Result<Self> {
        let stuck = Arc::new(AtomicU64::new(0));
        let running = Arc::new(());
        let metrics = handle.metrics();
        let runtime = handle.clone();
        let noted = stuck.clone();
        let watching = Arc::downgrade(&running);
        let began = std::time::Instant::now();
        thread::Builder::new().name("watchdog".into()).spawn(move || {
            let mut workers = Workers::default();
            let is_watched = systemd::is_watched();
            while watching.upgrade().is_some() {
                thread::sleep(limits.check);
                let samples = (0..metrics.num_workers()).map(|worker| Sample {
                    sleeps: metrics.worker_park_unpark_count(worker),
                    busy: metrics.worker_total_busy_duration(worker),
                });
                let stuck = workers.check(began.elapsed(), limits.check, samples.collect());
                let longest = stuck.iter().copied().max().unwrap_or_default();
                if !longest.is_zero() {
                    runtime.spawn(async {});
                }
                noted.store(stuck.iter().filter(|since| **since >= limits.report).count() as u64, Ordering::Relaxed);
                if is_watched && longest < limits.report {
                    systemd::alive();
                }
                if longest >= limits.end {
                    error!(?longest, "a runtime thread is blocked; aborting so that the node is restarted");
                    end();
                } else if longest >= limits.report {
                    error!(?longest, "a runtime thread is blocked; requests may hang");
                }
            }
        })?;
        Ok(Self { stuck, _running: running })
    }

    /// Returns the gauge of blocked workers.
    pub(crate) fn stuck(&self) -> Arc<AtomicU64> {
        self.stuck.clone()
    }
}

/// tokio's metrics of a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Sample {
    /// The park and unpark count, which is odd while the worker is parked.
    sleeps: u64,
    busy: Duration,
}

/// The last sample of each worker, and when it last changed.
#[derive(Debug, Default)]
struct Workers {
    seen: Vec<(Sample, Duration)>,
    checked_at: Duration,
}

impl Workers {
    /// Compares the workers at `now` with the last check, about `interval` before. Returns how long
    /// each worker that is awake has not yielded.
    fn check(&mut self, now: Duration, interval: Duration, samples: Vec<Sample>) -> Vec<Duration> {
        let was_suspended = now.saturating_sub(self.checked_at) > 3 * interval;
        self.checked_at = now;
        if was_suspended || self.seen.len() != samples.len() {
            self.seen = samples.into_iter().map(|sample| (sample, now)).collect();
            return Vec::new();
        }
        for ((seen, since), sample) in self.seen.iter_mut().zip(samples) {
            let sleeps = sample.sleeps % 2 == 1;
            if *seen != sample || sleeps {
                *seen = sample;
                *since = now;
            }
        }
        self.seen.iter().map(|(_, since)| now.saturating_sub(*since)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const INTERVAL: Duration = Duration::from_secs(1);

    fn at(seconds: u64, sleeps: u64, busy: u64, workers: &mut Workers) -> Option<u64> {
        let sample = Sample { sleeps, busy: Duration::from_secs(busy) };
        workers.check(Duration::from_secs(seconds), INTERVAL, vec![sample]).first().map(Duration::as_secs)
    }

    #[test]
    fn only_a_worker_that_is_awake_and_completes_nothing_is_stuck() {
        let mut workers = Workers::default();
        assert_eq!(at(1, 2, 1, &mut workers), None, "nothing to compare with");
        assert_eq!(at(2, 2, 1, &mut workers), Some(1));
        assert_eq!(at(3, 2, 1, &mut workers), Some(2));
        assert_eq!(at(4, 2, 2, &mut workers), Some(0), "it went on to other tasks");
        assert_eq!(at(5, 3, 2, &mut workers), Some(0));
        assert_eq!(at(6, 3, 2, &mut workers), Some(0), "it sleeps");
    }

    #[test]
    fn a_pause_of_the_whole_process_does_not_count() {
        let mut workers = Workers::default();
        at(1, 2, 1, &mut workers);
        assert_eq!(at(2, 2, 1, &mut workers), Some(1));
        assert_eq!(at(3_600, 2, 1, &mut workers), None);
        assert_eq!(at(3_601, 2, 1, &mut workers), Some(1));
    }

    fn quick() -> Limits {
        Limits { check: Duration::from_millis(10), report: Duration::from_millis(50), end: Duration::from_millis(200) }
    }

    #[test]
    fn a_task_that_spins_is_reported_and_one_that_yields_is_not() {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap();
        let (tell, told) = mpsc::channel();
        let tell_too = tell.clone();
        let watchdog = Watchdog::start(runtime.handle(), quick(), move || tell.send("stuck").unwrap()).unwrap();
        // A busy task that keeps yielding.
        let busy = runtime.spawn(async move {
            for _ in 0..200_000 {
                tokio::task::yield_now().await;
            }
            tokio::time::sleep(Duration::from_millis(300)).await;
            tell_too.send("yields").unwrap();
        });
        assert_eq!(told.recv_timeout(Duration::from_secs(60)), Ok("yields"));
        runtime.block_on(busy).unwrap();
        assert_eq!(watchdog.stuck().load(Ordering::Relaxed), 0);
        let stop = Arc::new(());
        let until = Arc::downgrade(&stop);
        runtime.spawn(async move { while until.upgrade().is_some() {} });
        assert_eq!(told.recv_timeout(Duration::from_secs(60)), Ok("stuck"));
        assert_eq!(watchdog.stuck().load(Ordering::Relaxed), 1);
        drop(stop);
        runtime.shutdown_background();
    }
}
