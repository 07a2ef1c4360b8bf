//! Finds the instances that have had no call for their idle timeout. One sweep serves all actors of a type, so none has a timer.

use std::{
    ops::Bound::{Excluded, Unbounded},
    sync::Arc,
    time::Duration,
};

use super::{host::Host, queued_call::now};
use crate::runtime::context::REPORT_SLICE_ACTORS;

/// The shortest pause between two sweeps.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// An instance may outlive its idle timeout by the timeout divided by this, so that one sweep finds many instances.
const LATENESS_PARTS: u32 = 32;

impl Host {
    pub(super) async fn keep_ending_idle(self: Arc<Self>) {
        let timeout = self.behavior.idle_timeout;
        let mut next_due = timeout;
        loop {
            tokio::time::sleep(next_due.max(timeout / LATENESS_PARTS).max(INTERVAL_MIN)).await;
            next_due = self.wake_idle(timeout).await;
        }
    }

    /// Wakes the drivers of the idle instances. Returns the time until another one can be idle.
    async fn wake_idle(self: &Arc<Self>, timeout: Duration) -> Duration {
        let mut next_due = timeout;
        let mut after = Unbounded;
        loop {
            let now = now();
            let mut last = None;
            for (key, entry) in self.entries().range_mut((after, Unbounded)).take(REPORT_SLICE_ACTORS) {
                match entry.calls.idle_for(now) {
                    Some(idle) if idle >= timeout => self.wake_driver(key, entry),
                    Some(idle) => next_due = next_due.min(timeout - idle),
                    None => {}
                }
                last = Some(key.clone());
            }
            let Some(last) = last else { return next_due };
            after = Excluded(last);
            tokio::task::yield_now().await;
        }
    }
}
