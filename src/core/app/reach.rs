//! Decides whether a message that is saved in one store reaches the hosts of a durable type (pure).

use std::collections::BTreeMap;

use super::group::Group;
use crate::{
    core::membership::{StoreRank, StoreReport, View},
    key::NodeName,
};

/// Why a message might never be delivered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Unreachable {
    #[error("no node has that type; register it with NodeBuilder::durable")]
    NoHost,
    #[error("it has another store on {0}; give both types the same one")]
    OtherStore(NodeName),
    #[error("its store on {0} has no tables for messages")]
    NoTables(NodeName),
    /// This may pass within moments.
    #[error("none of its hosts has reached its store yet")]
    Undecided,
}

/// The stores with which a node has last seen each type. Its hosts may be away for long, as when they are scaled to zero.
#[derive(Debug, Default)]
pub(crate) struct Sightings(BTreeMap<String, Vec<(NodeName, StoreReport)>>);

impl Sightings {
    pub(crate) fn observe(&mut self, view: &View) {
        let mut seen = BTreeMap::<&str, Vec<_>>::new();
        for member in view.alive() {
            for (actor, report) in member.stores() {
                if report.has_messages.is_some() && report.rank != StoreRank::Rejected {
                    seen.entry(actor).or_default().push((member.name.clone(), report));
                }
            }
        }
        self.0.extend(seen.into_iter().map(|(actor, reports)| (actor.to_owned(), reports)));
    }

    /// Returns whether the type `actor` was last seen with the tables, and with the store of this `identity`.
    pub(crate) fn was_reachable(&self, actor: &str, identity: Option<u64>) -> bool {
        let reports = self.0.get(actor).into_iter().flatten();
        compare(reports.map(|(node, report)| (node, *report)), identity).is_ok()
    }
}

/// Checks the hosts of the type `actor` against the `identity` of the sender's store. `local` is this node's own report for that type,
/// which is newer than the one in the view.
pub(crate) fn check(
    group: &Group,
    actor: &str,
    identity: Option<u64>,
    local: Option<StoreReport>,
) -> Result<(), Unreachable> {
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
