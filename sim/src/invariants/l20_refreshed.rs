//! 20: once healed, nodes ask the upstream again for keys with a refresh policy.

use std::time::Duration;

use datad_gossip::key::Key;

use crate::model::Violation;

/// Checks the keys with a policy; with each, the moment at which the upstream was last asked for it,
/// for keys that live nodes have. `healed`: since when there have been no faults.
///
/// # Errors
/// A key has not been refreshed yet.
pub fn check(asked: impl Iterator<Item = (Key, Duration)>, healed: Duration) -> Result<(), Violation> {
    match asked.into_iter().find(|(_, asked)| *asked <= healed) {
        Some((key, asked)) => Err(Violation::liveness(
            20,
            format!("{key} has a refresh policy, but has not been refreshed since {asked:?}"),
        )),
        None => Ok(()),
    }
}
