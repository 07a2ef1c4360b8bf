//! 25: a node that was killed still knows its events, except those of its last moment.

use std::{collections::BTreeMap, time::Duration};

use datad_gossip::Event;

use crate::model::Violation;

/// What happened that long before is on disk: events are written once a second.
pub const LAST: Duration = Duration::from_secs(3);

/// Checks that `events`, which a node knows after its start, have those with the numbers in `before`. That also tells
/// when each was first seen.
///
/// # Errors
/// One is missing.
pub fn check(node: &str, before: &BTreeMap<u64, Duration>, events: &[Event]) -> Result<(), Violation> {
    match before.iter().find(|(id, _)| !events.iter().any(|event| event.id == **id)) {
        Some((id, seen)) => Err(Violation::safety(
            25,
            format!("{node} lost event {id} in a crash, although the event was older than {LAST:?}"),
        )
        .since(*seen)),
        None => Ok(()),
    }
}
