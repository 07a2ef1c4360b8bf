//! 2: a node claims a key as ready only while it has the data: the claim comes after it and goes
//! before it.

use datad_gossip::key::{Key, NodeName};

use crate::model::Violation;

/// Checks what a node finds on its disk when it starts. `missing`: a key that it held durably when its last
/// process ended.
///
/// # Errors
/// There is such a key.
pub fn check_start(name: &str, missing: Option<&Key>) -> Result<(), Violation> {
    match missing {
        Some(key) => Err(Violation::safety(2, format!("{name} lost {key} in a restart"))),
        None => Ok(()),
    }
}

/// Checks the claim of `name` that `key` is ready. `holds`: the data is there; `vanished`: it
/// disappeared without the node's knowledge, which need not notice before a request.
///
/// # Errors
/// There is a claim without data.
pub fn check(name: &NodeName, key: &Key, holds: bool, vanished: bool) -> Result<(), Violation> {
    if holds || vanished {
        return Ok(());
    }
    Err(Violation::safety(2, format!("{name} claims {key} as ready, but does not have the data")))
}
