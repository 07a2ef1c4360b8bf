//! 4: when one node joins or leaves the ring, no key moves between two nodes that stayed.

use std::{collections::BTreeMap, sync::Arc};

use datad_gossip::{
    View,
    internal::placement::Ring,
    key::{Key, NodeName},
};

use crate::model::{Snapshot, Violation};

/// What each machine last saw of the others.
#[derive(Debug, Default)]
pub struct FewMove(BTreeMap<usize, Arc<View>>);

impl FewMove {
    /// Compares each machine's ring with its last one.
    ///
    /// # Errors
    /// A key moved for no reason.
    pub fn check(&mut self, seen: &Snapshot, keys: &[Key]) -> Result<(), Violation> {
        for node in &seen.nodes {
            let view = &node.view;
            let before = self.0.insert(node.machine, node.view.clone());
            let Some(before) = before.filter(|before| !Arc::ptr_eq(before.ring(), view.ring())) else { continue };
            let weight = |view: &View, name: &NodeName| view.member(name).map(|member| member.weight);
            // A node that takes more keys than before, or fewer, moves some as well.
            let is_reweighed =
                |name: &NodeName| weight(view, name).zip(weight(&before, name)).is_some_and(|(now, then)| now != then);
            // So does a node with which zones take effect, or cease to.
            if view.ring().nodes().iter().any(is_reweighed) || view.ring().has_zones() != before.ring().has_zones() {
                continue;
            }
            if let Some(key) = moved_for_nothing(before.ring(), view.ring(), keys, seen.replicas) {
                let detail = format!(
                    "after a membership change, {} reassigned {key} between nodes that neither joined nor left",
                    node.name
                );
                return Err(Violation::safety(4, detail));
            }
        }
        Ok(())
    }
}

/// A key that moved between two nodes that were both there before and after, if just one node
/// joined or left.
fn moved_for_nothing<'a>(before: &Ring, after: &Ring, keys: &'a [Key], replicas: usize) -> Option<&'a Key> {
    let gone = difference(before, after);
    let come = difference(after, before);
    if gone.len() + come.len() != 1 {
        return None;
    }
    keys.iter().find(|key| {
        let owners = |ring: &Ring| -> Vec<NodeName> { ring.owners(key, replicas).cloned().collect() };
        let before = owners(before);
        let after = owners(after);
        let new = after.iter().filter(|name| !before.contains(name) && !come.contains(name)).count();
        let old = before.iter().filter(|name| !after.contains(name) && !gone.contains(name)).count();
        // A node that joins displaces at most one owner; for a node that leaves, at most one
        // enters.
        new > usize::from(before.iter().any(|name| gone.contains(name)))
            || old > usize::from(after.iter().any(|name| come.contains(name)))
    })
}

fn difference(one: &Ring, other: &Ring) -> Vec<NodeName> {
    one.nodes().iter().filter(|name| !other.nodes().contains(name)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use datad_gossip::internal::placement::RingOptions;

    use super::*;

    fn ring(names: &[&str]) -> Ring {
        Ring::build(names.iter().map(|name| (NodeName::new(*name).unwrap(), 100)), RingOptions::default())
    }

    #[test]
    fn a_ring_of_other_names_moves_keys_and_a_joining_node_does_not() {
        let keys: Vec<Key> = (0..200).map(|number| Key::new(format!("key/{number}")).unwrap()).collect();
        let before = ring(&["a", "b", "c"]);
        let after = ring(&["a", "b", "c", "d"]);
        assert_eq!(moved_for_nothing(&before, &after, &keys, 2), None);
        assert_eq!(moved_for_nothing(&after, &before, &keys, 2), None);
        let few = RingOptions { virtual_nodes: 1, ..RingOptions::default() };
        let names = ["a", "b", "c", "d"].map(|name| (NodeName::new(name).unwrap(), 100));
        let other = Ring::build(names, few);
        assert!(moved_for_nothing(&before, &other, &keys, 2).is_some());
    }
}
