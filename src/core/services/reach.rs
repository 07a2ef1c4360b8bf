//! Decides whether a message that is saved in one store reaches the hosts of a durable type (pure).

use super::group::Group;
use crate::{
    core::membership::{StoreRank, StoreReport},
    key::NodeName,
};

/// Why a message might never be delivered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unreachable {
    #[error("no node has that type; register it with NodeBuilder::durable")]
    NoHost,
    #[error("its host {0} runs release 0.5.0 or earlier; finish the upgrade")]
    OldHost(NodeName),
    #[error("it has another store on {0}; give both types the same one")]
    OtherStore(NodeName),
    #[error("its store on {0} has no tables for messages")]
    NoTables(NodeName),
    /// This may pass within moments.
    #[error("none of its hosts has reached its store yet")]
    Undecided,
}

/// Checks the hosts of the type `actor` against the `identity` of the sender's store. `local` is this node's own report for that type,
/// which is newer than the one in the view.
pub(crate) fn check(
    group: &Group,
    actor: &str,
    identity: Option<u64>,
    local: Option<StoreReport>,
) -> Result<(), Unreachable> {
    if let Some(node) = &group.host_without_messages {
        return Err(Unreachable::OldHost(node.clone()));
    }
    let me = group.view.me();
    let others = group.stores.reports().filter(|(node, _)| *node != me);
    let live = others.chain(local.map(|report| (me, report)));
    let verdict = compare(live.filter(|(node, report)| !group.stores.is_rejected(node, report)), identity);
    if !group.participants.is_empty() {
        return verdict;
    }
    // The hosts may only be restarting.
    let former = group.view.members().filter_map(|member| {
        let (_, report) =
            member.stores().find(|(name, report)| *name == actor && report.rank != StoreRank::Rejected)?;
        Some((&member.name, report))
    });
    match compare(former, identity) {
        Err(Unreachable::Undecided) => Err(Unreachable::NoHost),
        verdict => verdict,
    }
}

fn compare<'a>(
    reports: impl Iterator<Item = (&'a NodeName, StoreReport)>,
    identity: Option<u64>,
) -> Result<(), Unreachable> {
    let mut verdict = Err(Unreachable::Undecided);
    for (node, report) in reports {
        if identity.zip(report.identity).is_some_and(|(own, other)| own != other) {
            return Err(Unreachable::OtherStore(node.clone()));
        }
        match report.has_messages {
            Some(true) => verdict = Ok(()),
            Some(false) => return Err(Unreachable::NoTables(node.clone())),
            None => {}
        }
    }
    verdict
}
