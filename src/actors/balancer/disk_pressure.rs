//! Measures the free space: periodically, and soon after each new key.

use std::time::Duration;

use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};

use super::Parts;
use crate::operations::disk_watch::{measure, members_with_space};

const INTERVAL: Duration = Duration::from_secs(2);
const CROWDED_INTERVAL: Duration = Duration::from_millis(250);
/// The pause that lets a burst of new keys share one measurement.
const INTERVAL_MIN: Duration = Duration::from_millis(10);

/// Measures forever, and signals each result to `measured`.
pub(super) async fn monitor(parts: &Parts, measured: &Notify) {
    let Parts { context, lookup, gossip, disk, membership, .. } = parts;
    loop {
        disk.set_space_elsewhere(!members_with_space(context, lookup, gossip).is_empty());
        measure(context, disk, membership, false).await;
        measured.notify_one();
        sleep(INTERVAL_MIN).await;
        let interval = if disk.watermarks().is_crowded() { CROWDED_INTERVAL } else { INTERVAL };
        let _ = timeout(interval, disk.space.grown.notified()).await;
    }
}
