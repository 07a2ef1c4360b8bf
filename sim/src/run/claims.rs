//! The claims of every node for every key, recorded as they change.

use std::collections::BTreeMap;

use datad_gossip::{admin::HoldingState, key::Key};

use crate::{
    cluster::Cluster,
    invariants::s02_ready_is_there,
    model::{Snapshot, Violation, What},
};

/// The claims of every node for every key at the last check.
#[derive(Debug, Default)]
pub(super) struct Claims(BTreeMap<(usize, Key), &'static str>);

impl Claims {
    /// Whether the node of this machine claimed to have the key at the last check.
    pub(super) fn is_ready(&self, machine: usize, key: &Key) -> bool {
        self.0.get(&(machine, key.clone())) == Some(&"ready")
    }

    /// Compares every node's claims with its data, and records the changes.
    ///
    /// # Errors
    /// There is a claim without data.
    pub(super) fn look(&mut self, seen: &Snapshot, cluster: &Cluster) -> Result<(), Violation> {
        for node in seen.nodes.iter().filter(|node| node.is_node) {
            for (key, located) in seen.keys.iter().zip(&node.located) {
                let mut holders = located.holders.iter();
                let holding = holders.find(|holding| holding.node == node.name).map(|holding| holding.state);
                let mut truth = cluster.oracle.truth();
                let vanished = truth.vanished(node.machine, key);
                if matches!(holding, Some(HoldingState::Ready | HoldingState::Stale)) {
                    let holds = truth.holds(node.machine, key);
                    // A node that starts does not see that a value is damaged.
                    let unseen = vanished || !holds && cluster.data.finds(node.machine, key);
                    let gone = || truth.dropped_at(node.machine, key).unwrap_or(seen.now);
                    s02_ready_is_there::check(&node.name, key, holds, unseen).map_err(|wrong| wrong.since(gone()))?;
                }
                let state = match holding {
                    None => "absent",
                    Some(HoldingState::Ready | HoldingState::Stale) => "ready",
                    Some(HoldingState::Failed) => "failed",
                    Some(_) => "fetching",
                };
                let before = self.0.insert((node.machine, key.clone()), state).unwrap_or("absent");
                if before == state {
                    continue;
                }
                if before == "ready" && vanished {
                    truth.probes.hit("loss noticed");
                }
                // A fault may come between a change of the data and the claim for it. So only a
                // withdrawn claim shows that a loss was noticed, and only a new one that a find
                // was.
                if before == "ready" {
                    truth.loss_noticed(node.machine, key);
                }
                if state == "ready" {
                    truth.find_noticed(node.machine, key);
                    if !truth.holds(node.machine, key) && cluster.data.finds(node.machine, key) {
                        truth.damage_unseen(node.machine, key);
                    }
                }
                drop(truth);
                let machine = node.name.to_string();
                let key = key.to_string();
                cluster.trace.tell(What::Claim { machine, key, state });
            }
        }
        Ok(())
    }
}
