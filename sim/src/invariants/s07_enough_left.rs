//! 7: dropping a replica leaves at least R others, or one if the node is short of space and the key is not pinned. The last
//! copy goes only as `last_copies` allows: by default after the upstream's confirmation or, for a disposable key, while the
//! node does not know the upstream to be down. Keys that nobody reads go first, and no surplus copy goes while nodes disagree
//! about R.

use std::time::Duration;

use datad_gossip::key::{Key, NodeName};

use crate::model::Violation;

/// Replicas that a fault removed this recently, and nodes whose disks were full this recently, may
/// have been counted when the drop was decided.
pub const LATELY: Duration = Duration::from_secs(15);

/// Checks that `machine` may drop `key` while `others` other disks have it, and `needed` have to.
///
/// # Errors
/// There are too few others.
pub fn check(machine: &str, key: &Key, others: usize, needed: usize) -> Result<(), Violation> {
    if others < needed {
        return Err(Violation::safety(
            7,
            format!("{machine} deleted {key}, leaving too few copies ({others} on other disks)"),
        ));
    }
    Ok(())
}

/// Checks that `machine` has given up a key that clients use. `unused`: one that it could have given up as well, and has kept.
///
/// # Errors
/// There is one.
pub fn check_order(machine: &str, used: &Key, unused: Option<&Key>) -> Result<(), Violation> {
    let detail = |unused| format!("{machine} evicted {used}, which is in use, instead of the unused {unused}");
    unused.map_or(Ok(()), |unused| Err(Violation::safety(7, detail(unused))))
}

/// Checks that `machine` has dropped a surplus copy. `other`: a node that it knows to have another number of replicas.
///
/// # Errors
/// There is one, which may count on that copy.
pub fn check_agreed(machine: &NodeName, key: &Key, other: Option<&NodeName>) -> Result<(), Violation> {
    let detail = |other| format!("{machine} trimmed {key} while {other} was configured with a different replica count");
    other.map_or(Ok(()), |other| Err(Violation::safety(7, detail(other))))
}
