//! Tells an application which faults are present, and which machines are healthy.

use std::{collections::BTreeMap, time::Duration};

use datad_gossip::Member;

use super::Run;
use crate::{
    cluster::Machine,
    env::Disturbance,
    model::Name,
    script::{FaultKind, RECOVERY},
};

/// A partition is over when the members have seen each other for this long. QUIC's backoff can prolong it by a few seconds.
const REUNION: Duration = Duration::from_secs(5);

impl Run {
    pub(super) fn report_disturbances(&mut self) {
        let Some(deployment) = &self.cluster.deployment else { return };
        let now = self.cluster.clock.now();
        let mut present: Vec<Disturbance> =
            self.faults.kinds_without_sicknesses().filter_map(Disturbance::of).collect();
        let splits =
            [Disturbance::Network, Disturbance::Etcd, Disturbance::Pause].iter().any(|kind| present.contains(kind));
        if splits || (now < self.split_until && !self.have_members_met()) {
            self.split_until = now + REUNION;
        }
        if now < self.split_until {
            present.push(Disturbance::Split);
        }
        if self.faults.to_restart() > 0 {
            self.rolled = now;
        }
        for (number, machine) in self.cluster.machines.iter().enumerate() {
            if !machine.is_well() {
                present.push(Disturbance::Machine(number));
            }
            if self.cluster.machines.iter().any(|other| other.name != machine.name && other.is_held_up()) {
                present.push(Disturbance::PauseBeside(number));
            }
            if self.cluster.machines.iter().any(|other| machine.sees_dead(other)) {
                present.push(Disturbance::Suspicion(number));
            }
            if (machine.started().is_some() && !machine.is_serving()) || machine.announces(Member::is_aside) {
                present.push(Disturbance::Members);
            }
        }
        self.estranged = estranged(&self.cluster.machines, &self.estranged);
        present.extend(&self.estranged);
        if present.contains(&Disturbance::Members) && self.has_had_fault() {
            present.push(Disturbance::Deployment);
        }
        deployment.surroundings.observe(present, self.healthy_from());
    }

    fn has_had_fault(&self) -> bool {
        !self.faults.changed.is_zero() || !self.faults.is_calm()
    }

    fn have_members_met(&self) -> bool {
        let serving = || self.cluster.machines.iter().filter(|machine| machine.is_node && machine.is_serving());
        serving().all(|machine| serving().all(|other| machine.sees_serving(other)))
    }

    /// Returns from when on the calls of each healthy machine have to succeed.
    fn healthy_from(&self) -> BTreeMap<usize, Duration> {
        let machines = &self.cluster.machines;
        let running = machines.iter().filter(|machine| machine.is_node && machine.is_well()).count();
        let Some(broken) = broken_by(&self.faults.kinds().collect::<Vec<_>>(), running) else { return BTreeMap::new() };
        let is_healthy =
            |machine: &Machine| machine.is_well() && !broken.iter().any(|name| *name == machine.name.as_str());
        let from = if self.has_had_fault() { self.faults.changed.max(self.rolled) + RECOVERY } else { Duration::ZERO };
        (0..machines.len()).filter(|number| is_healthy(&machines[*number])).map(|number| (number, from)).collect()
    }
}

/// Lists the pairs that are [estranged](Disturbance::Estranged) now. A false suspicion of a machine that runs does not count.
fn estranged(machines: &[Machine], before: &[Disturbance]) -> Vec<Disturbance> {
    let mut pairs = Vec::new();
    for (reader, reading) in machines.iter().enumerate() {
        for (writer, writing) in machines.iter().enumerate() {
            let pair = Disturbance::Estranged { reader, writer };
            if (!writing.is_well() || before.contains(&pair)) && reading.sees_dead(writing) {
                pairs.push(pair);
            }
        }
    }
    pairs
}

/// Returns the machines that `faults` break, or `None` if those are more than the others have to work around.
fn broken_by<'a>(faults: &[&'a FaultKind], running: usize) -> Option<Vec<&'a Name>> {
    match faults {
        [] => Some(Vec::new()),
        // Both ends of one link reach each other through a third machine.
        [FaultKind::Cut { from, to, .. }] if from.len() == 1 && to.len() == 1 && running > 2 => Some(Vec::new()),
        // These keep changing, so the recovery never ends.
        [FaultKind::Flap { .. } | FaultKind::DegradedLinks { .. }] => None,
        [fault] => Some(fault.victims()).filter(|victims| victims.len() == 1),
        _ => None,
    }
}
