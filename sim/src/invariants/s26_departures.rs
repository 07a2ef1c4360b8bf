//! 26: a dead member leaves the list of members by itself only when others have all of its keys, except for
//! unpinned disposable ones.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use datad_gossip::key::{Key, NodeName};

use crate::model::{Snapshot, Violation};

/// The lists of members that were seen.
#[derive(Debug, Default)]
pub struct Departures {
    /// The members that each machine's node listed last, and when it or an actor of it last began: then it does not know
    /// all yet.
    listed: BTreeMap<usize, (Duration, BTreeSet<NodeName>)>,
    /// Members that a node let go when others had all of their keys. Some hear of that later, when those may be away.
    let_go: BTreeSet<NodeName>,
}

impl Departures {
    /// Compares the lists of members with those of the last time. `only_on` returns a key that is on the disk of that
    /// member alone, if its node has not been removed on request.
    ///
    /// # Errors
    /// A member with such a key is not listed any more.
    pub fn check(&mut self, seen: &Snapshot, only_on: impl Fn(&NodeName) -> Option<Key>) -> Result<(), Violation> {
        self.let_go.retain(|name| !seen.nodes.iter().any(|node| node.name == *name));
        // An observer removes none: it forgets what the members have forgotten.
        for node in seen.nodes.iter().filter(|node| !node.view.member(&node.name).is_some_and(|own| own.observer)) {
            let begun = seen.machines[node.machine].unwell.max(node.started);
            let listed: BTreeSet<NodeName> = node.view.members().map(|member| member.name.clone()).collect();
            let before = self.listed.insert(node.machine, (begun, listed.clone()));
            let Some((_, before)) = before.filter(|(before, _)| *before == begun) else { continue };
            for gone in before.difference(&listed) {
                if !self.let_go.insert(gone.clone()) {
                    continue;
                }
                if let Some(key) = only_on(gone) {
                    let detail = format!(
                        "{} removed {gone} from its member list, although that node has the only copy of {key}",
                        node.name
                    );
                    return Err(Violation::safety(26, detail));
                }
            }
        }
        Ok(())
    }
}
