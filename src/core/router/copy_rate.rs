//! The rate limit that all repair and rebalance copies of a node share, so that they leave bandwidth for requests.
//!
//! Throttling the reader also throttles the sender, through QUIC's flow control. Copies that a client waits for are exempt.

use std::{
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use crate::util::rate_limiter::Gcra;

/// The burst that is allowed after an idle period.
const BURST: Duration = Duration::from_millis(250);

/// A rate that many copies share.
#[derive(Debug)]
pub(crate) struct CopyRateLimiter {
    bytes_per_second: AtomicU64,
    limiter: Mutex<Gcra>,
}

impl CopyRateLimiter {
    /// A limiter of `bytes_per_second`; 0 is no limit.
    pub(crate) fn new(bytes_per_second: u64) -> Self {
        Self { bytes_per_second: bytes_per_second.into(), limiter: Mutex::default() }
    }

    /// Limits what comes from now on to `bytes_per_second`.
    pub(crate) fn limit_to(&self, bytes_per_second: u64) {
        if self.bytes_per_second.swap(bytes_per_second, Ordering::Relaxed) != bytes_per_second {
            *self.limiter.lock().expect("no panic under this lock") = Gcra::default();
        }
    }

    pub(crate) fn is_limited(&self) -> bool {
        self.bytes_per_second.load(Ordering::Relaxed) > 0
    }

    /// Records that `bytes` bytes arrived at `now`, on any monotonic clock. Returns how long to
    /// wait before taking more.
    pub(crate) fn take(&self, now: Duration, bytes: usize) -> Duration {
        let bytes_per_second = self.bytes_per_second.load(Ordering::Relaxed);
        if bytes_per_second == 0 {
            return Duration::ZERO;
        }
        let cost = Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64);
        self.limiter.lock().expect("no panic under this lock").acquire(cost, now).saturating_sub(BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_share_the_rate_and_a_quiet_time_does_not_accumulate() {
        let pace = CopyRateLimiter::new(1_000);
        let at = Duration::from_secs;
        assert_eq!(pace.take(at(10), 500), Duration::from_millis(250), "a burst is free");
        assert_eq!(pace.take(at(10), 500), Duration::from_millis(750), "the next copy waits for both");
        assert_eq!(pace.take(at(1_000), 1_000), Duration::from_millis(750), "an hour of rest is worth one burst");
        pace.limit_to(2_000);
        assert_eq!(
            pace.take(at(1_000), 1_000),
            Duration::from_millis(250),
            "a new rate forgets what was due at the old one"
        );
        assert_eq!(CopyRateLimiter::new(0).take(at(10), usize::MAX), Duration::ZERO);
    }
}
