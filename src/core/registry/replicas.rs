//! The copies of the ledgers of all other nodes.
//!
//! The index contains the copies of members only. A node that is just reported dead may be alive,
//! so nothing of it counts; but the others may restart and forget what it had, so its ledger is
//! copied at once, and counts when the node is listed as dead.

use std::collections::BTreeMap;

use super::{
    Copied, HolderState,
    follow::Known,
    ledger::{ApplyError, Delta, LedgerOptions},
    replica::{IndexChange, Presumed, Presumption, Replica},
};
use crate::{
    core::membership::View,
    key::{Key, NodeName},
};

/// Copies of ledgers, by node.
#[derive(Debug)]
pub(crate) struct Replicas {
    options: LedgerOptions,
    of_members: BTreeMap<NodeName, Replica>,
    /// Those of nodes that are only reported dead.
    of_reported: BTreeMap<NodeName, Replica>,
}

impl Replicas {
    pub(crate) fn new(options: LedgerOptions) -> Self {
        Self { options, of_members: BTreeMap::new(), of_reported: BTreeMap::new() }
    }

    /// Returns the copies that the index contains.
    pub(crate) fn of_members(&self) -> impl Iterator<Item = (&NodeName, &Replica)> {
        self.of_members.iter()
    }

    /// Returns the copy of the ledger of `name`, to read and to relay.
    pub(crate) fn get(&self, name: &NodeName) -> Option<&Replica> {
        self.of_members.get(name).or_else(|| self.of_reported.get(name))
    }

    /// Returns what the member has of `key`.
    pub(crate) fn copy(&self, name: &NodeName, key: &Key) -> Option<Copied> {
        self.of_members.get(name)?.copy(key)
    }

    /// Returns the position up to which the ledger of `name` is known.
    pub(crate) fn known(&self, name: &NodeName) -> Known {
        Known::of(self.get(name).map(Replica::ledger))
    }

    /// Applies a part of the ledger of `name`. Returns what changes in the index.
    ///
    /// # Errors
    /// The delta does not apply; nothing is changed.
    pub(crate) fn apply(&mut self, view: &View, name: &NodeName, delta: Delta) -> Result<Vec<IndexChange>, ApplyError> {
        let counts = view.member(name).is_some() && !self.of_reported.contains_key(name);
        let replicas = if counts { &mut self.of_members } else { &mut self.of_reported };
        let replica = replicas.entry(name.clone()).or_insert_with(|| Replica::new(self.options.clone()));
        let changes = replica.apply(delta)?;
        Ok(if counts { changes } else { Vec::new() })
    }

    /// Presumes what another copy of the ledger of `name` has sent for `asked`. Returns what changes in the index.
    pub(crate) fn presume(&mut self, name: &NodeName, asked: Presumption, keys: Presumed) -> Vec<IndexChange> {
        if let Some(reported) = self.of_reported.get_mut(name) {
            reported.presume(asked, keys);
            return Vec::new();
        }
        self.of_members.get_mut(name).map(|replica| replica.presume(asked, keys)).unwrap_or_default()
    }

    /// Drops the copies of nodes that are not reported dead any more, and counts those of nodes that
    /// are members now. Returns what they had, for the index.
    pub(crate) fn count_listed(&mut self, view: &View) -> Vec<(NodeName, Vec<IndexChange>)> {
        let mut listed = Vec::new();
        for (name, replica) in std::mem::take(&mut self.of_reported) {
            if view.member(&name).is_some() {
                let change = |(key, state): (&Key, HolderState)| IndexChange { key: key.clone(), after: Some(state) };
                listed.push((name.clone(), replica.states().map(change).collect()));
                self.of_members.insert(name, replica);
            } else if view.reported_dead().contains(&name) {
                self.of_reported.insert(name, replica);
            }
        }
        listed
    }

    /// Returns the nodes in the index that membership no longer remembers.
    pub(crate) fn strangers(&self, view: &View) -> Vec<NodeName> {
        self.of_members.keys().filter(|name| view.member(name).is_none()).cloned().collect()
    }

    /// Removes the replica of a member's ledger.
    pub(crate) fn remove(&mut self, name: &NodeName) -> Option<Replica> {
        self.of_members.remove(name)
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use super::*;
    use crate::core::{
        membership::{Member, MemberState},
        placement::{Ring, RingOptions},
        registry::{ClaimState, Incarnation, LedgerWriter, Position},
    };

    fn name(who: &str) -> NodeName {
        NodeName::new(who).unwrap()
    }

    /// Returns the view of a node `a`, in which `b` is a member or not.
    fn view(lists_b: bool) -> View {
        let b = Member::example(name("b"), MemberState::Dead);
        let members = lists_b.then(|| (name("b"), b)).into_iter().collect();
        View::new(name("a"), members, Arc::new(Ring::build([], RingOptions::default())), Duration::ZERO)
    }

    #[test]
    fn the_keys_of_a_node_that_is_only_reported_dead_count_once_it_is_listed() {
        let key = Key::new("key").unwrap();
        let mut ledger = LedgerWriter::new(Incarnation(1), LedgerOptions::default());
        ledger.set(&key, ClaimState::Fetching);
        let delta = ledger.ledger().delta_since(&Position::default(), 10).unwrap();

        let mut replicas = Replicas::new(LedgerOptions::default());
        let reported = view(false).with_reported_dead([name("b")].into());
        assert_eq!(replicas.apply(&reported, &name("b"), delta.clone()), Ok(Vec::new()));
        assert_eq!(replicas.get(&name("b")).unwrap().state(&key), Some(HolderState::Fetching), "for those who ask");
        assert_eq!((replicas.of_members().count(), replicas.count_listed(&reported)), (0, Vec::new()));

        let change = IndexChange { key, after: Some(HolderState::Fetching) };
        assert_eq!(replicas.count_listed(&view(true)), [(name("b"), vec![change])]);
        assert_eq!((replicas.of_members().count(), replicas.strangers(&view(false))), (1, vec![name("b")]));

        replicas.remove(&name("b"));
        replicas.apply(&reported, &name("b"), delta).unwrap();
        assert_eq!(replicas.count_listed(&view(false)), [], "it is not reported any more");
        assert!(replicas.get(&name("b")).is_none());
    }
}
