//! 12: once healed, the core sees the same members, exactly the nodes of the core alive and on the
//! ring, and the same holders of every key. An observer also sees itself. With gossip, no other
//! node lists it.

use std::collections::BTreeSet;

use datad_gossip::{Member, key::NodeName};

use crate::model::{CoreSeen, Violation};

/// Compares what the nodes see.
///
/// # Errors
/// They do not agree yet.
pub fn check(core: &CoreSeen) -> Result<(), Violation> {
    let behind = |detail: String| Err(Violation::liveness(12, detail));
    let nodes = &core.nodes;
    let keys = &core.keys;
    let mut first = None;
    for node in core.all()? {
        let name = &node.name;
        let view = &node.view;
        if view.ring().nodes() != *nodes {
            return behind(format!(
                "{name} has the ring {:?}, but the healthy nodes are {nodes:?}",
                view.ring().nodes()
            ));
        }
        let is_listed = |member: &&Member| !(core.has_etcd && member.observer && member.name != *name);
        let alive: BTreeSet<&NodeName> = view.alive().filter(is_listed).map(|member| &member.name).collect();
        let expected: BTreeSet<&NodeName> = nodes.iter().chain([name]).collect();
        if alive != expected {
            return behind(format!("{name} considers {alive:?} alive, but the healthy nodes are {nodes:?}"));
        }
        let others = view.alive().filter(|member| !member.observer);
        let members: Vec<_> = others.map(|member| (member.name.clone(), member.incarnation)).collect();
        let holders: Vec<_> = node.located.iter().map(|located| located.holders.clone()).collect();
        let (members_of_first, holders_of_first) = first.get_or_insert_with(|| (members.clone(), holders.clone()));
        if *members_of_first != members {
            return behind(format!(
                "{name} lists the members {members:?}, but another node lists {members_of_first:?}"
            ));
        }
        if let Some(at) = (0..keys.len()).find(|&at| holders_of_first[at] != holders[at]) {
            let key = &keys[at];
            let here = &holders[at];
            let there = &holders_of_first[at];
            return behind(format!("{name} lists the holders {here:?} for {key}, but another node lists {there:?}"));
        }
    }
    Ok(())
}
