//! Timeouts that count only the time in which this process runs.
//!
//! A timeout is a series of short sleeps, and the task has to be scheduled after each. So a stall of the process counts
//! as only one step. Under a high scheduling latency, the awaited work is still polled many times before the timeout.

use std::time::Duration;

const STEPS: u32 = 32;

/// Sleeps for `duration`, plus the time by which its steps are late.
pub(crate) async fn sleep(duration: Duration) {
    for _ in 0..STEPS {
        tokio::time::sleep(duration / STEPS).await;
    }
}

/// Returns the output of `work`, or `None` if a [`sleep`] of `limit` ends first.
pub(crate) async fn timeout<T>(limit: Duration, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        output = work => Some(output),
        () = sleep(limit) => None,
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, advance};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_stall_counts_as_one_step() {
        for (stall, expected) in [(0, 32), (100, 131)] {
            let began = Instant::now();
            let waiting = timeout(Duration::from_secs(32), std::future::pending::<()>());
            let (output, ()) = tokio::join!(biased; waiting, advance(Duration::from_secs(stall)));
            assert_eq!((output, began.elapsed().as_secs()), (None, expected));
        }
    }
}
