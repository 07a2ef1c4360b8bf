//! Checks the spread of replicas over zones, and tells other checks whether a zone is down.

use std::time::Duration;

use super::{CHECK_INTERVAL, Run};
use crate::{
    cluster::Machine,
    invariants::s37_zones,
    model::{Snapshot, Violation},
    script::{FaultKind, Left, Script},
};

/// After the last fault, nodes may still carry out drops that they decided with an older view.
const AFTERMATH: Duration = Duration::from_secs(3);

impl Run {
    pub(super) fn zones(&self, seen: &Snapshot) -> Result<(), Violation> {
        if self.script.cluster.zones == 0 {
            return Ok(());
        }
        seen.nodes.iter().try_for_each(s37_zones::check_owners)?;
        let machines = &self.cluster.machines;
        let truth = self.cluster.oracle.truth();
        let is_calm = truth.calm_since.is_some_and(|since| seen.now >= since + AFTERMATH);
        let zones: Option<Vec<_>> = machines.iter().map(|machine| machine.zone.as_ref()).collect();
        let Some(zones) = zones.filter(|_| is_calm && only_trims(&self.script)) else { return Ok(()) };
        for (number, key) in
            truth.drops(seen.now, CHECK_INTERVAL).filter(|(_, key)| !truth.forgotten.contains_key(*key))
        {
            let left = (0..machines.len()).filter(|other| truth.holds(*other, key)).map(|other| zones[other]).collect();
            s37_zones::check_drop(&machines[number].name, zones[number], key, &left, truth.wanted(key))?;
        }
        Ok(())
    }

    /// Returns whether `is_down` holds for all nodes of some zone.
    pub(super) fn is_a_zone_down(&self, is_down: impl Fn(&Machine) -> bool) -> bool {
        let nodes = || self.cluster.machines.iter().filter(|machine| machine.is_node && machine.has_joined());
        nodes().any(|one| one.zone.is_some() && nodes().filter(|other| other.zone == one.zone).all(&is_down))
    }
}

/// Returns whether copies go only because they are surplus or forgotten, and without delay.
fn only_trims(script: &Script) -> bool {
    use FaultKind::{Change, Crash, Cut, Join, Leave, Roll};
    let keeps_data = |kind: &FaultKind| {
        matches!(
            kind,
            Change { .. }
                | Crash { disk: Left::Kept, .. }
                | Cut { .. }
                | Join { .. }
                | Leave { .. }
                | Roll { weight: None, .. }
        )
    };
    script.data.disk_bytes.is_none()
        && script.data.remove_max.is_zero()
        && script.sicknesses.is_empty()
        && script.faults.iter().all(|fault| keeps_data(&fault.kind))
}
