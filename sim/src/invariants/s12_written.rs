//! 12: a node confirms an intent only after it has written it down.

use datad_gossip::key::{Key, NodeName};

use crate::model::Violation;

/// Checks that `node`, which confirmed an intent about `key`, has written to its disk since a client
/// sent it.
///
/// # Errors
/// It has not.
pub fn check(node: &NodeName, key: &Key, has_written: bool) -> Result<(), Violation> {
    if has_written {
        return Ok(());
    }
    Err(Violation::safety(12, format!("{node} confirmed an intent for {key} without writing it to disk")))
}
