//! Frees the values that can no longer be served, also if nobody reads them again.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::local::Local;

/// The pause between two sweeps. It grows with the cache, so that sweeps take under 1 % of a core.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_PER_ENTRY: Duration = Duration::from_micros(30);

impl Local {
    /// Sweeps the store whenever some entry is due, for as long as the node runs.
    pub(super) async fn free_expired(&self) {
        loop {
            let entries = u32::try_from(self.store.usage().entries).unwrap_or(u32::MAX);
            sleep(PAUSE_MIN.max(PAUSE_PER_ENTRY * entries)).await;
            self.store.sweep(Instant::now()).await;
        }
    }
}
