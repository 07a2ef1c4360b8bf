//! 6: a node keeps to the limits that its operator has set for an origin.

use std::time::Duration;

use datad_gossip::config::OriginLimit;

use crate::model::Violation;

/// The time over which fetches are counted. They wait for other nodes between their turn and their beginning, so that
/// their distances vary.
pub const WINDOW: Duration = Duration::from_secs(5);
/// How many more than the limit may begin within that time for this reason.
const MORE: usize = 3;

/// Checks a fetch that begins at `node`, while it makes `running` others and has begun `begun` others within the
/// [`WINDOW`].
///
/// # Errors
/// There are too many.
pub fn check(node: &str, limit: OriginLimit, running: usize, begun: usize) -> Result<(), Violation> {
    if limit.concurrency.is_some_and(|most| running >= most) {
        return Err(Violation::safety(
            6,
            format!("{node} exceeded the origin's limit of {:?} concurrent fetches", limit.concurrency),
        ));
    }
    let in_time = |rate: f64| (rate * WINDOW.as_secs_f64()).ceil() as usize + MORE;
    match limit.per_second.filter(|rate| begun >= in_time(*rate)) {
        Some(rate) => {
            let detail = format!(
                "{node} started {} fetches within {WINDOW:?}, exceeding the limit of {rate} per second",
                begun + 1
            );
            Err(Violation::safety(6, detail))
        }
        None => Ok(()),
    }
}
