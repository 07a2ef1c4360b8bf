//! 36: a request for a cold key succeeds while one of its first three nodes can reach the upstream and store it.

use datad_gossip::key::{Key, NodeName};

use crate::model::{Answer, Violation};

/// How many nodes of the ring count.
pub const NODES: usize = 3;

/// Checks the response of `name` for a cold key. `healthy` is one of those nodes that could have fetched it.
///
/// # Errors
/// The request failed although there is one.
pub fn check(name: &NodeName, key: &Key, answer: &Answer, healthy: Option<&NodeName>) -> Result<(), Violation> {
    match healthy.filter(|_| !answer.is_good()) {
        Some(healthy) => Err(Violation::safety(
            36,
            format!("request to {name} for {key} failed, although {healthy} could have fetched it: {answer}"),
        )),
        None => Ok(()),
    }
}
