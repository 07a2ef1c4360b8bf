//! 3: nodes with the same members on the ring compute the same owners, distinct, and min(R,
//! members) of them; of new keys, none that is full.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use datad_gossip::{
    View,
    key::{Key, NodeName, Zone},
};

use crate::model::{Snapshot, Violation};

/// The members on the ring with their weights, and those among them that are full.
type Members = (Vec<(NodeName, u32)>, Vec<NodeName>);
/// The zones of the members on the ring.
type Zones = Vec<Option<Zone>>;
/// The owners of each key: if it is new, and if all nodes have it.
type Owners = [Vec<Vec<NodeName>>; 2];

/// The owners that were computed so far, and the node that did.
#[derive(Debug, Default)]
pub struct SameOwners {
    /// By the number of replicas, the members and their zones.
    computed: BTreeMap<(usize, Members, Zones), (NodeName, Owners)>,
    /// The last checked view of each machine: most of the time it is still the same.
    looked_at: BTreeMap<usize, Arc<View>>,
}

impl SameOwners {
    /// Compares the owners that the nodes compute.
    ///
    /// # Errors
    /// Two nodes disagree, or there are too few owners.
    pub fn check(&mut self, seen: &Snapshot, keys: &[Key]) -> Result<(), Violation> {
        let replicas = seen.replicas;
        for node in &seen.nodes {
            let view = &node.view;
            if self.looked_at.get(&node.machine).is_some_and(|other| Arc::ptr_eq(other, view)) {
                continue;
            }
            let members = members_of(view);
            let zones = zones_of(view);
            if self
                .looked_at
                .insert(node.machine, view.clone())
                .is_some_and(|other| members_of(&other) == members && zones_of(&other) == zones)
            {
                continue;
            }
            let owners =
                |has: bool| keys.iter().map(|key| view.owners(key, replicas, |_| has).cloned().collect()).collect();
            self.compare(&node.name, members, zones, [owners(false), owners(true)], replicas)?;
        }
        Ok(())
    }

    fn compare(
        &mut self,
        who: &NodeName,
        members: Members,
        zones: Zones,
        owners: Owners,
        replicas: usize,
    ) -> Result<(), Violation> {
        let (on_ring, full) = &members;
        let [new, held] = &owners;
        for (owners, expected) in [(new, on_ring.len() - full.len()), (held, on_ring.len())] {
            let right = |owners: &&Vec<NodeName>| {
                owners.len() == replicas.min(expected) && owners.iter().collect::<BTreeSet<_>>().len() == owners.len()
            };
            if let Some(wrong) = owners.iter().find(|owners| !right(owners)) {
                return Err(Violation::safety(
                    3,
                    format!(
                        "{who} computed duplicate owners or the wrong number of owners: {wrong:?} for the \
                     members {members:?}"
                    ),
                ));
            }
        }
        if let Some(wrong) = new.iter().find(|owners| owners.iter().any(|owner| full.contains(owner))) {
            return Err(Violation::safety(
                3,
                format!("{who} chose the owners {wrong:?} for a new key, although it knows that {full:?} are full"),
            ));
        }
        let (other, same) =
            self.computed.entry((replicas, members, zones)).or_insert_with(|| (who.clone(), owners.clone()));
        if *same != owners {
            let detail = format!("{who} and {other} computed different owners from the same members");
            return Err(Violation::safety(3, detail));
        }
        Ok(())
    }
}

fn zones_of(view: &View) -> Zones {
    view.ring().nodes().iter().map(|name| view.zone_of(name).cloned()).collect()
}

fn members_of(view: &View) -> Members {
    let on_ring = view.ring().nodes();
    let is_full = |name: &&NodeName| view.member(name).is_some_and(|member| !member.accepting);
    let full = on_ring.iter().filter(is_full).cloned().collect();
    let weight = |name: &NodeName| view.member(name).map_or(0, |member| member.weight);
    (on_ring.iter().map(|name| (name.clone(), weight(name))).collect(), full)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(list: &[&str]) -> Vec<NodeName> {
        list.iter().map(|name| NodeName::new(*name).unwrap()).collect()
    }

    fn weighed(list: &[&str]) -> Vec<(NodeName, u32)> {
        names(list).into_iter().map(|name| (name, 100)).collect()
    }

    #[test]
    fn different_owners_from_the_same_members_are_found_and_so_are_too_few() {
        let a = NodeName::new("a").unwrap();
        let members = || (weighed(&["a", "b", "c"]), Vec::new());
        let mut checker = SameOwners::default();
        let both = |list: &[&str]| [vec![names(list)], vec![names(list)]];
        checker.compare(&a, members(), Zones::new(), both(&["a", "b"]), 2).unwrap();
        checker.compare(&a, (weighed(&["a", "b"]), Vec::new()), Zones::new(), both(&["b", "a"]), 2).unwrap();
        assert_eq!(checker.compare(&a, members(), Zones::new(), both(&["b", "a"]), 2).unwrap_err().property, 3);
        assert_eq!(checker.compare(&a, members(), Zones::new(), both(&["a", "a"]), 2).unwrap_err().property, 3);
    }

    #[test]
    fn a_full_owner_of_a_new_key_is_found() {
        let a = NodeName::new("a").unwrap();
        let members = || (weighed(&["a", "b", "c"]), names(&["b"]));
        let owners = |new: &[&str]| [vec![names(new)], vec![names(&["a", "b"])]];
        SameOwners::default().compare(&a, members(), Zones::new(), owners(&["a", "c"]), 2).unwrap();
        for wrong in [["a", "b"].as_slice(), &["a"], &["a", "c", "c"]] {
            assert_eq!(
                SameOwners::default().compare(&a, members(), Zones::new(), owners(wrong), 2).unwrap_err().property,
                3
            );
        }
    }
}
