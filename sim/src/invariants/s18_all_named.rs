//! 18: an acknowledged intent is on the disks of the members that the answer names, and the answer
//! also names every member that does not have it yet.

use datad_gossip::key::{Key, NodeName};

use crate::model::Violation;

/// Checks the answer to an intent about `key` at `asked`. `unnamed`: members that the answer leaves
/// out.
///
/// # Errors
/// There is such a member.
pub fn check(asked: &str, key: &Key, unnamed: &[NodeName]) -> Result<(), Violation> {
    match unnamed.first() {
        Some(name) => Err(Violation::safety(
            18,
            format!("{asked} acknowledged an intent for {key} without reporting whether {name} has it"),
        )),
        None => Ok(()),
    }
}

/// Checks the answer to an update of `key` at `asked`, which leaves out the holders `unnamed`.
///
/// # Errors
/// There are some.
pub fn check_update(asked: &str, key: &Key, unnamed: &[NodeName]) -> Result<(), Violation> {
    if unnamed.is_empty() {
        return Ok(());
    }
    Err(Violation::safety(18, format!("{asked} did not report whether {unnamed:?} received the update of {key}")))
}
