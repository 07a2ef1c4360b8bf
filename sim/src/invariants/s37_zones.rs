//! 37: the replicas of a key are in distinct zones, as far as zones with space exist. This checks the owners that nodes
//! compute, and the copies that they drop. Property 13 checks that the data ends up on the owners.

use std::collections::BTreeSet;

use datad_gossip::key::{Key, NodeName, Zone};

use crate::model::{NodeSeen, Violation};

/// Checks the owners that `node` computes, if all members on its ring have a zone.
///
/// # Errors
/// Two owners share a zone, while another zone with space has none.
pub fn check_owners(node: &NodeSeen) -> Result<(), Violation> {
    let members = || node.view.ring().nodes().iter().filter_map(|name| node.view.member(name));
    if members().any(|member| member.zone.is_none()) {
        return Ok(());
    }
    let with_space: BTreeSet<&Zone> =
        members().filter(|member| member.accepting).filter_map(|member| member.zone.as_ref()).collect();
    for located in &node.located {
        let key = &located.key;
        let owners = &located.owners;
        let used: BTreeSet<&Zone> = owners.iter().filter_map(|owner| node.view.zone_of(owner)).collect();
        if let Some(unused) = with_space.difference(&used).next().filter(|_| used.len() < owners.len()) {
            return Err(Violation::safety(
                37,
                format!(
                    "{} places {key} on {owners:?}, using one zone twice although zone {unused} has space \
                 and no replica",
                    node.name
                ),
            ));
        }
    }
    Ok(())
}

/// Checks that `node`, which has space, may drop its copy in `zone`. The other copies are in the zones `left`.
///
/// # Errors
/// The key loses a zone that its replicas need.
pub fn check_drop(
    node: &NodeName,
    zone: &Zone,
    key: &Key,
    left: &BTreeSet<&Zone>,
    replicas: usize,
) -> Result<(), Violation> {
    if left.contains(zone) || left.len() >= replicas {
        return Ok(());
    }
    Err(Violation::safety(
        37,
        format!("{node} deleted the last copy of {key} in zone {zone}, leaving copies only in {left:?}"),
    ))
}
