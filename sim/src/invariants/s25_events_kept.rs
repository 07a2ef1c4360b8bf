//! 25: a node that was killed still knows its events, except those of its last moment.

use std::time::Duration;

use datad_gossip::Event;

use crate::model::Violation;

/// What happened that long before is on disk: events are written once a second.
pub const LAST: Duration = Duration::from_secs(3);

/// Checks that `events`, which a node knows after its start, have those with the numbers in `before`.
///
/// # Errors
/// One is missing.
pub fn check(node: &str, before: &[u64], events: &[Event]) -> Result<(), Violation> {
    match before.iter().find(|id| !events.iter().any(|event| event.id == **id)) {
        Some(id) => {
            Err(Violation::safety(25, format!("{node} has forgotten event {id}, which was older than {LAST:?}"))
                .belated())
        }
        None => Ok(()),
    }
}
