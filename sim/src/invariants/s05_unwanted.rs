//! 5: a fetch that stands still, and that no request waits for, does not keep its updater.

use std::time::Duration;

use datad_gossip::config::NodeConfig;

use crate::model::{Running, Violation};

/// How long a node may take to notice that, and to end the fetch.
const NOTICED: Duration = Duration::from_secs(3);

/// Checks a fetch of `node` that has made no progress, and that only requests want: the last of them came at `wanted`.
///
/// # Errors
/// It should have been cancelled by `now`.
pub fn check(
    node: &str,
    fetch: &Running,
    wanted: Duration,
    now: Duration,
    config: &NodeConfig,
) -> Result<(), Violation> {
    let Running { key, began, .. } = fetch;
    let due = (*began + config.fetch_stall_timeout).max(wanted + config.request_timeout);
    if now <= due + NOTICED {
        return Ok(());
    }
    Err(Violation::safety(
        5,
        format!(
            "{node} has not cancelled its stalled fetch of {key} (started at {began:?}), although \
         no request is waiting for it"
        ),
    )
    .since(due))
}
