//! 33: nodes soon notice that a member has died, and take no healthy one for dead.

use std::time::Duration;

use datad_gossip::{MemberState, config::Profile};

use crate::model::{Name, Snapshot, Violation};

/// Rounds of gossip within which all nodes notice a death. They usually need ten.
const ROUNDS: u32 = 20;
/// Up to this share of lost datagrams, no healthy member is suspected.
pub const LOSS_MAX: f64 = 0.05;

/// Checks a cluster in which `dead` have crashed `at` that moment, and which had no fault before or since.
///
/// # Errors
/// A node still takes one of them for alive.
pub fn check_dead(seen: &Snapshot, dead: &[Name], at: Duration, profile: &Profile) -> Result<(), Violation> {
    let silent = seen.now.saturating_sub(at);
    if silent < ROUNDS * profile.gossip_interval.max(Profile::lan().gossip_interval) {
        return Ok(());
    }
    for node in seen.nodes.iter().filter(|node| node.is_node) {
        if let Some(member) = node.view.alive().find(|member| dead.iter().any(|name| name == member.name.as_str())) {
            let detail =
                format!("{} still considers {} alive, although it died {silent:?} ago", node.name, member.name);
            return Err(Violation::safety(33, detail).since(at));
        }
    }
    Ok(())
}

/// Checks a calm cluster.
///
/// # Errors
/// A node takes a running member for dead.
pub fn check_living(seen: &Snapshot) -> Result<(), Violation> {
    for (node, other) in seen.nodes.iter().flat_map(|node| seen.nodes.iter().map(move |other| (node, other))) {
        if node.view.member(&other.name).is_some_and(|member| member.state == MemberState::Dead) {
            return Err(Violation::safety(
                33,
                format!("{} considers {} dead with no fault active", node.name, other.name),
            ));
        }
    }
    Ok(())
}
