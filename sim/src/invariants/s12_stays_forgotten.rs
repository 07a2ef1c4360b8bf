//! 12: a node that knows of a forget does not fetch the key by itself: only a request or a pin
//! brings it back.

use std::collections::{BTreeMap, BTreeSet};

use datad_gossip::{key::Key, provider::UpdateReason};

use crate::model::Violation;

/// Forgotten keys that no client has asked for since, and the machines that know it.
#[derive(Debug, Default)]
pub struct Forgotten(BTreeMap<Key, BTreeSet<usize>>);

impl Forgotten {
    /// These machines have recorded that `key` is forgotten.
    pub fn forget(&mut self, key: &Key, known_by: BTreeSet<usize>) {
        self.0.insert(key.clone(), known_by);
    }

    /// A client wants the key again, or a fault put it somewhere.
    pub fn want(&mut self, key: &Key) {
        self.0.remove(key);
    }

    /// A client pinned a pattern, which may match any key.
    pub fn want_all(&mut self) {
        self.0.clear();
    }

    /// A machine has lost its disk.
    pub fn lost(&mut self, machine: usize) {
        for known_by in self.0.values_mut() {
            known_by.remove(&machine);
        }
    }

    /// Checks a fetch of `key` from the upstream that begins at a machine.
    ///
    /// # Errors
    /// It is not wanted any more.
    pub fn check(&self, machine: usize, name: &str, key: &Key, reason: UpdateReason) -> Result<(), Violation> {
        let by_itself = matches!(reason, UpdateReason::Repair | UpdateReason::Rebalance);
        if by_itself && self.0.get(key).is_some_and(|known_by| known_by.contains(&machine)) {
            return Err(Violation::safety(
                12,
                format!("{name} started to repair or rebalance {key}, although it knows that the key was forgotten"),
            ));
        }
        Ok(())
    }
}
