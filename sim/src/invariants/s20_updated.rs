//! 20: after an update, every node that it reports as up to date has at least the version that the
//! upstream had when the update was requested.

use datad_gossip::key::{Key, NodeName};

use crate::model::{Answer, Violation};

/// Checks the copy of `key` at `node`, which has version `has`, after an update that was requested
/// when the upstream had version `had`.
///
/// # Errors
/// The copy is older.
pub fn check(node: &NodeName, key: &Key, had: usize, has: usize) -> Result<(), Violation> {
    if has >= had {
        return Ok(());
    }
    let detail = format!("{node} has version {has} of {key} after an update, but the origin already had version {had}");
    Err(Violation::safety(20, detail))
}

/// Checks an answer of `name` with version `has`, to a client that demands `demanded` or something newer.
///
/// # Errors
/// It is older.
pub fn check_demand(name: &str, key: &Key, demanded: usize, has: usize) -> Result<(), Violation> {
    if has >= demanded {
        return Ok(());
    }
    Err(Violation::safety(
        20,
        format!("{name} served version {has} of {key} to a client that required version {demanded}"),
    ))
}

/// Checks an answer of `name` to a client that demands what the upstream does not have.
///
/// # Errors
/// The client does not learn that.
pub fn check_lacking(name: &str, key: &Key, answer: &Answer) -> Result<(), Violation> {
    if answer.is_not_found() {
        return Ok(());
    }
    let detail = format!(
        "{name} should have returned not found for a version of {key} that the origin lacks, \
         but returned: {answer}"
    );
    Err(Violation::safety(20, detail))
}
