//! 8: a node that drains does not leave as the last live holder of a key, unless others are short of space and the
//! key may be evicted. A node that stops hands over such keys.

use datad_gossip::{
    admin::Drained,
    key::{Key, NodeName},
};

use crate::model::Violation;

/// Checks a drain of `name` that has just ended. `alone` are the keys that it holds and that no
/// other node has that is alive, or was until recently.
///
/// # Errors
/// A key is nowhere else, and the node has left. No drain of a run is forced.
pub fn check(name: &NodeName, drained: &Drained, mut alone: impl Iterator<Item = Key>) -> Result<(), Violation> {
    if !drained.left {
        return Ok(());
    }
    match alone.next() {
        Some(key) => Err(Violation::safety(8, format!("{name} left as the last live holder of {key}"))),
        None => Ok(()),
    }
}

/// Checks a node that has stopped in time, in an otherwise healthy cluster. `alone` are the keys that it had when it
/// began to stop, and that no other node has.
///
/// # Errors
/// It has not handed over one of them.
pub fn check_stop(name: &NodeName, mut alone: impl Iterator<Item = Key>) -> Result<(), Violation> {
    alone.next().map_or(Ok(()), |key| Err(Violation::safety(8, format!("{name} stopped without handing over {key}"))))
}
