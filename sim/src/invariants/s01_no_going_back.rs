//! 1: a view of node M's ledger only ever contains what M wrote, and a node's knowledge of a member
//! never goes back, as long as the node itself runs.

use std::{collections::BTreeMap, time::Duration};

use datad_gossip::key::{Key, NodeName};

use crate::model::{MachineSeen, Snapshot, Violation};

/// The last observation, by machine, its start, and the observed member.
#[derive(Debug, Default)]
pub struct NoGoingBack(BTreeMap<(usize, Duration, NodeName), u64>);

impl NoGoingBack {
    /// Compares with the last observation. `had` tells whether a node ever had a key.
    ///
    /// # Errors
    /// An incarnation went back, a copy of a ledger was wrong, or a node is listed for a key that it never had.
    pub fn check(&mut self, seen: &Snapshot, had: impl Fn(&NodeName, &Key) -> bool) -> Result<(), Violation> {
        for node in &seen.nodes {
            for member in node.view.members() {
                let last = self.0.insert((node.machine, node.started, member.name.clone()), member.incarnation);
                if let Some(last) = last.filter(|last| *last > member.incarnation) {
                    let who = &node.name;
                    let of = &member.name;
                    let now = member.incarnation;
                    let detail = format!("{who} saw the incarnation of {of} decrease from {last} to {now}");
                    return Err(Violation::safety(1, detail));
                }
            }
        }
        let differs =
            |machine: &&MachineSeen| machine.status.as_ref().is_some_and(|(_, said)| said.ledger_mismatches > 0);
        if let Some(machine) = seen.machines.iter().find(differs) {
            let detail =
                format!("{} reports that its copy of a peer's ledger differed from the original", machine.name);
            return Err(Violation::safety(1, detail));
        }
        for (at, key) in seen.keys.iter().enumerate() {
            for node in &seen.nodes {
                if let Some(name) = node.ready(at).find(|name| !had(name, key)) {
                    let detail =
                        format!("{} lists {name} as a holder of {key}, but that node never had the key", node.name);
                    return Err(Violation::safety(1, detail));
                }
            }
        }
        Ok(())
    }
}
