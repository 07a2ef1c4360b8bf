//! 20: in a calm cluster, a request to the upstream follows each push that a node accepts.

use std::time::Duration;

use datad_gossip::key::{Key, NodeName};

use crate::model::Violation;

/// A node begins the update within this time.
const BEGINS: Duration = Duration::from_secs(5);

/// Checks a push for `key` that `node` has accepted and nothing has followed yet. `idle`: how long no node has updated
/// anything since.
///
/// # Errors
/// It was lost.
pub fn check(node: &NodeName, key: &Key, at: Duration, idle: Duration) -> Result<(), Violation> {
    if idle < BEGINS {
        return Ok(());
    }
    Err(Violation::safety(
        20,
        format!("{node} accepted a push for {key} at {at:?}, but no node has contacted the origin since"),
    )
    .since(at))
}
