//! 12: once healed, no node lists a member that was removed and has not started since.

use datad_gossip::key::NodeName;

use crate::model::{CoreSeen, Violation};

/// Checks what the nodes see.
///
/// # Errors
/// One of them still lists such a member, or again.
pub fn check(core: &CoreSeen, removed: &[NodeName]) -> Result<(), Violation> {
    let lists = |name: &NodeName| core.seen.iter().find(|node| node.view.member(name).is_some());
    match removed.iter().find_map(|name| Some((name, lists(name)?))) {
        Some((name, node)) => {
            Err(Violation::liveness(12, format!("{} still lists the removed member {name}", node.name)))
        }
        None => Ok(()),
    }
}
