//! Applies the sicknesses of a script, and checks that clients do not notice them.

use std::time::Duration;

use super::{asked::Asked, faults::Faults};
use crate::{
    cluster::Cluster,
    invariants::{CALM, s36_cold_keys},
    model::{Answer, Violation},
    script::{FaultKind, Script, Sickness, SicknessKind},
};

/// The share of the request timeout that one fetch may take, so that there is time for three and for their queues.
const FETCH_SHARE: u32 = 10;

/// Puts each node in the state that the script demands now.
pub(super) fn apply(script: &Script, faults: &mut Faults, cluster: &mut Cluster) {
    let now = cluster.clock.now();
    let is_present = |sickness: &Sickness| now < script.lasts && sickness.overlaps(now, now);
    for (number, sickness) in script.sicknesses.iter().enumerate() {
        faults.note_sickness(number, sickness, is_present(sickness), cluster);
        // Clear all first, because sicknesses may overlap.
        set(cluster, sickness, false);
    }
    for sickness in script.sicknesses.iter().filter(|sickness| is_present(sickness)) {
        set(cluster, sickness, true);
    }
    if script.uses_dns() {
        let ip = |sickness: &Sickness| cluster.ip(&sickness.node);
        let of_kind = |kind| script.sicknesses.iter().filter(move |sickness| sickness.kind == kind);
        cluster.fabric.with_addresses(|addresses| {
            addresses.without_dns =
                of_kind(SicknessKind::NoDns {}).filter(|sickness| is_present(sickness)).map(ip).collect();
            if !script.cluster.pods {
                addresses.changes.clear();
            }
            for change in of_kind(SicknessKind::NewAddress {}).filter(|sickness| sickness.at <= now.min(script.lasts)) {
                addresses.change(ip(change));
            }
        });
    }
}

fn set(cluster: &mut Cluster, sickness: &Sickness, is_present: bool) {
    let machine = cluster.number(&sickness.node);
    match sickness.kind {
        SicknessKind::ReadOnly {} => cluster.machines[machine].disk.set_read_only(is_present),
        SicknessKind::NoOrigin {} if is_present => {
            cluster.oracle.truth().without_origin.insert(machine);
        }
        SicknessKind::NoOrigin {} => {
            cluster.oracle.truth().without_origin.remove(&machine);
        }
        SicknessKind::SmallDisk { bytes } => cluster.data.resize(machine, is_present.then_some(bytes)),
        SicknessKind::NoDns {} | SicknessKind::NewAddress {} => {}
        // The database reads the script itself.
        SicknessKind::DatabaseSlow { .. }
        | SicknessKind::DatabaseHangs {}
        | SicknessKind::DatabaseRefuses {}
        | SicknessKind::DatabaseLosesReplies {} => {}
    }
}

/// Returns the sicknesses of `script`, unless something else in it can fail a request for a cold key.
pub(super) fn judged(script: &Script) -> Vec<Sickness> {
    let Script { cluster, node, data, faults, .. } = script;
    let are_harmless =
        faults.iter().all(|fault| matches!(fault.kind, FaultKind::Vanish { .. } | FaultKind::Change { .. }));
    let has_limits = !node.origin_limits.is_empty()
        || data.disk_bytes.is_some()
        || cluster.client_new_keys > 0
        || node.update_queue < data.keys;
    let is_quick = (data.fetch_max + data.fetch_long + data.write_pause) * FETCH_SHARE <= node.request_timeout;
    if are_harmless && is_quick && !has_limits && !script.uses_dns() { script.sicknesses.clone() } else { Vec::new() }
}

/// Checks the response to a request for a key that exists.
pub(super) fn judge(
    cluster: &Cluster,
    sicknesses: &[Sickness],
    asked: &Asked,
    answer: &Answer,
) -> Result<(), Violation> {
    let applies = !sicknesses.is_empty() && asked.is_cold && asked.kind.is_read() && asked.began >= CALM;
    let machine = &cluster.machines[asked.machine];
    let Some(view) = machine.client().filter(|_| applies).map(|client| client.view()) else { return Ok(()) };
    let was_sick = |name: &str, since: Duration| {
        sicknesses.iter().any(|sickness| sickness.node == name && sickness.overlaps(since, cluster.clock.now()))
    };
    let mut nodes = view.ring().owners(&asked.key, s36_cold_keys::NODES).peekable();
    if answer.is_good() && nodes.peek().is_some_and(|first| was_sick(first.as_str(), asked.began)) {
        cluster.oracle.truth().probes.hit("sick leader");
    }
    // A node needs a moment to notice that it has recovered.
    let healthy = nodes.find(|name| !was_sick(name.as_str(), asked.began - CALM));
    s36_cold_keys::check(&machine.name, &asked.key, answer, healthy).map_err(|violation| violation.since(asked.began))
}
