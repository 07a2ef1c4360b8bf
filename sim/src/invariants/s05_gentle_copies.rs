//! 5: the copies that a node makes by itself leave an updater to requests, and keep to their rate.

use std::time::Duration;

use datad_gossip::key::Key;

use super::CALM;
use crate::model::{Running, Violation};

/// How far a copy may be ahead of its rate.
const BURST: Duration = Duration::from_secs(1);
/// Its last piece does not wait.
const PIECE_BYTES: u64 = 64 << 10;

/// Checks the `running` updates of `node`. Nothing has changed `since` then, so no peer hands keys over.
///
/// # Errors
/// They leave none of the `updaters` free.
pub fn check<'a>(
    node: &str,
    running: impl Iterator<Item = &'a Running>,
    since: Duration,
    updaters: usize,
) -> Result<(), Violation> {
    let copies =
        running.filter(|update| update.by_itself && !update.upstream && update.began > since + CALM / 2).count();
    if copies < updaters.max(2) {
        return Ok(());
    }
    Err(Violation::safety(
        5,
        format!("{node} uses all {updaters} updaters for background copies, leaving none for requests"),
    ))
}

/// Checks a copy of `bytes` that has ended. `rate` is in bytes a second, and 0 for no limit.
///
/// # Errors
/// It was too fast.
pub fn check_rate(node: &str, key: &Key, bytes: u64, took: Duration, rate: u64) -> Result<(), Violation> {
    if rate == 0 || bytes.saturating_sub(PIECE_BYTES) as f64 <= rate as f64 * (took + BURST).as_secs_f64() {
        return Ok(());
    }
    Err(Violation::safety(
        5,
        format!("{node} copied {bytes} bytes of {key} in {took:?}, exceeding the limit of {rate} bytes per second"),
    ))
}
