//! 10: every node that a node lists as a member is one, at an address that this member has or had.

use crate::model::{Snapshot, Violation, address::first_address};

/// Looks for listed members that are not.
///
/// # Errors
/// There is one.
pub fn check(seen: &Snapshot) -> Result<(), Violation> {
    for node in &seen.nodes {
        for member in node.view.members() {
            let known = seen.machines.iter().find(|known| known.name == member.name);
            let is_provisional = member.name == node.name && member.address.ip().is_loopback();
            if !is_provisional && known.is_none_or(|known| known.address != first_address(member.address)) {
                let detail = format!(
                    "{} lists {} at {} as a member, but no member has that name and address",
                    node.name, member.name, member.address
                );
                return Err(Violation::safety(10, detail));
            }
        }
    }
    Ok(())
}
