//! 13: once healed, every key that a node of the core has or that is pinned by its name is on all of
//! its owners, and nowhere else. An owner with little space need not have a key that is on enough other
//! disks, which then keep it. In a full cache, it need not have an unpinned key at all.

use std::{collections::BTreeSet, time::Duration};

use datad_gossip::{
    admin::Status,
    config::NodeConfig,
    key::{Key, NodeName},
};

use crate::model::{CoreSeen, NodeSeen, Onset, Violation, of_prefix};

/// Returns the nodes that make only the replicas that are worth their space: those that `evicted` keys and are still nearly
/// full, and those above the low watermark if no node has space.
pub(crate) fn rationed(core: &CoreSeen, disk_low: f64, evicted: impl Fn(&NodeName) -> bool) -> BTreeSet<NodeName> {
    let shares = core
        .words()
        .into_iter()
        .flatten()
        .map(|(name, status, _)| (name, status.disk.map_or(0.0, |disk| disk.share())));
    let nodes: Vec<_> = shares.filter(|(name, _)| core.nodes.contains(*name)).collect();
    let reserves = |(name, share): &(&NodeName, f64)| evicted(name) && *share >= 0.75 * disk_low;
    let is_cache_full = nodes.iter().all(|node| node.1 >= disk_low || reserves(node));
    nodes.into_iter().filter(|node| is_cache_full || reserves(node)).map(|(name, _)| name.clone()).collect()
}

/// Compares data, claims and owners of every key. `last_wait` tells when the upstream last wanted to be asked again.
///
/// # Errors
/// A replica is missing, or surplus.
pub fn check(core: &CoreSeen, disk_low: f64, last_wait: impl Fn(&Key) -> Option<Duration>) -> Result<(), Violation> {
    check_rationed(core, disk_low, &BTreeSet::new(), last_wait)
}

/// Like [`check`], where the [`rationed`] nodes may lack unpinned keys.
pub(crate) fn check_rationed(
    core: &CoreSeen,
    disk_low: f64,
    rationed: &BTreeSet<NodeName>,
    last_wait: impl Fn(&Key) -> Option<Duration>,
) -> Result<(), Violation> {
    let missing = |detail: String| Err(Violation::liveness(13, detail));
    let is_tight = |status: &Status| status.disk.is_some_and(|disk| disk.share() >= disk_low);
    let tight: BTreeSet<&NodeName> =
        core.words()?.filter(|(_, status, _)| is_tight(status)).map(|(name, ..)| name).collect();
    let pinned: BTreeSet<&Key> = core.words()?.flat_map(|(.., pins)| pins).map(|pin| &pin.key).collect();
    let seen = core.all()?;
    for (at, (key, have)) in core.keys.iter().zip(&core.holders).enumerate() {
        for node in seen {
            let name = &node.name;
            let located = &node.located[at];
            let ready: BTreeSet<NodeName> = node.ready(at).cloned().collect();
            if ready != *have {
                return missing(format!(
                    "{key}: {name} lists the holders {ready:?}, but the actual holders are {have:?}"
                ));
            }
            let owners: BTreeSet<NodeName> = located.owners.iter().cloned().collect();
            let mut lacking = owners.difference(have);
            let saves_space = !located.pinned
                && lacking.clone().any(|owner| rationed.contains(owner))
                && (have.is_empty() || lacking.all(|owner| rationed.contains(owner) || tight.contains(owner)));
            let in_its_place = owners == *have
                || saves_space
                || (have.len() >= owners.len() && owners.difference(have).all(|owner| tight.contains(owner)));
            if (!have.is_empty() || pinned.contains(key)) && !in_its_place {
                let onset = last_wait(key).filter(|_| have.is_empty()).map_or(Onset::Unknown, Onset::Since);
                let detail = format!("{key}: the owners are {owners:?}, but the holders are {have:?}");
                return Err(Violation { onset, ..Violation::liveness(13, detail) });
            }
        }
    }
    Ok(())
}

/// Checks the number of owners of each key: `in_pins` if it is pinned by its name, one more if only by a pattern, or
/// else what `config` sets.
///
/// # Errors
/// It is another one, though no node is full.
pub fn check_number(core: &CoreSeen, config: &NodeConfig, in_pins: Option<usize>) -> Result<(), Violation> {
    let has_room = |node: &&NodeSeen| node.view.alive().all(|member| member.accepting || member.observer);
    let named: BTreeSet<&Key> = core.words()?.flat_map(|(.., pins)| pins).map(|pin| &pin.key).collect();
    for located in core.seen.iter().filter(has_room).flat_map(|node| &node.located) {
        let in_pins = in_pins.map(|count| count + usize::from(!named.contains(&located.key)));
        let by_prefix = of_prefix(&config.prefix_replicas, &located.key).copied();
        let replicas = by_prefix.unwrap_or(config.replicas);
        // A pin without a number keeps the one that the setting had then.
        let Some(wanted) = (if located.pinned { in_pins } else { Some(replicas) }) else { continue };
        if located.owners.len() != wanted.min(core.nodes.len()) {
            let detail = format!("{} needs {wanted} replicas, but its owners are {:?}", located.key, located.owners);
            // The numbers of prefixes never change in a run.
            let onset =
                if by_prefix.is_some() && !located.pinned { Onset::Since(Duration::ZERO) } else { Onset::Unknown };
            return Err(Violation { onset, ..Violation::liveness(13, detail) });
        }
    }
    Ok(())
}
