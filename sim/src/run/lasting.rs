//! What has to work while faults last. Properties that wait until all faults end do not see whether nodes work around them.

use std::time::Duration;

use super::Run;
use crate::{
    cluster::Machine,
    invariants::CALM,
    model::{NodeSeen, Snapshot, Violation},
};

/// How long a node may pause after a copy has failed again and again.
const BACK_OFF: Duration = Duration::from_secs(60);

impl Run {
    /// Checks a cluster whose machines run or are off, with faults that nodes have to work around.
    pub(super) fn despite_faults(&mut self, seen: &Snapshot) -> Result<(), Violation> {
        let is_settled = |machine: &Machine| {
            machine.is_off() && machine.started().is_none() || machine.is_well() && machine.is_serving()
        };
        // Nodes that start with one other that is away do not find those that do so, too.
        let bears = self.faults.are_bearable()
            && self.cluster.machines.iter().all(is_settled)
            && self.script.cluster.seeds == 0;
        let mut truth = self.cluster.oracle.truth();
        let since = truth.linked_since.unwrap_or(seen.now).max(self.faults.harmed);
        let is_linked = bears && !self.faults.has_cut();
        truth.linked_since = is_linked.then_some(since);
        let has_pins = !truth.ever_pinned.is_empty();
        drop(truth);
        if is_linked && !has_pins && seen.keys.len() == self.keys.len() {
            self.requests.heat.check(seen, &self.cluster.config, since)?;
        }
        if !(is_linked || bears && self.cluster.etcd.is_none())
            || seen.now < self.faults.harmed + Duration::from_secs(1)
        {
            self.checks.spread.reset();
            return Ok(());
        }
        // Until a node has read its disk, its peers presume what it had.
        let scan = self.longest_scan();
        let pairs = self.pairs_in_reach(seen);
        self.checks.spread.check(seen, &pairs, CALM + scan, self.faults.has_cut())
    }

    /// How long a node takes to read a disk with all keys.
    pub(super) fn longest_scan(&self) -> Duration {
        self.script.data.scan_pause * self.keys.len() as u32
    }

    /// The pairs of nodes that are linked, directly or through two thirds of the others: a node picks its relays by chance.
    fn pairs_in_reach<'s>(&self, seen: &'s Snapshot) -> Vec<(&'s NodeSeen, &'s NodeSeen)> {
        let nodes = || seen.nodes.iter().filter(|node| node.is_node);
        let ip = |node: &NodeSeen| seen.machines[node.machine].address.ip();
        let has_cut = self.faults.has_cut();
        let linked = |one, other| !has_cut || self.cluster.fabric.is_linked(ip(one), ip(other));
        let reaches = |&(node, peer): &(&'s NodeSeen, &'s NodeSeen)| {
            let relays = || nodes().filter(|relay| linked(node, relay) && linked(relay, peer)).count();
            linked(node, peer) || 3 * relays() >= 2 * nodes().count().saturating_sub(2).max(1)
        };
        nodes().flat_map(|node| nodes().map(move |peer| (node, peer))).filter(reaches).collect()
    }

    /// Checks that nodes replace copies that are away.
    pub(super) fn repairs_go_on(&mut self, seen: &Snapshot) -> Result<(), Violation> {
        let node = &self.cluster.config;
        let truth = self.cluster.oracle.truth();
        let nodes = || self.cluster.machines.iter().enumerate().filter(|(_, machine)| machine.is_node);
        let here: Vec<usize> = nodes().filter(|(_, machine)| machine.is_well()).map(|(number, _)| number).collect();
        let joined = nodes().filter(|(_, machine)| machine.has_joined()).count();
        let is_share = (joined - here.len()) as f64 > node.mass_failure_share * joined as f64;
        let is_mass = (is_share || self.is_a_zone_down(|machine| !machine.is_well()))
            && seen.now < self.faults.harmed + node.mass_failure_pause;
        // A node that gave up an only copy makes no replicas for a long time. While it is full, others take its place.
        let is_full = |number: &usize| self.cluster.machines[*number].disk.is_full();
        let is_due = truth.steady_since.is_some() || truth.linked_since.is_some() && truth.evicting.iter().all(is_full);
        // Copies also wait for disk space, and for their turn where their rate is limited.
        let may_wait = self.script.data.disk_bytes.is_some() || node.repair_bytes_per_second > 0;
        self.checks.repairs.note_live(seen.now, here.len(), is_mass);
        if !is_due || is_mass || may_wait {
            self.checks.repairs.reset();
            return Ok(());
        }
        let has_no_updater =
            |machine| truth.running().iter().filter(|other| other.machine == machine).count() >= node.updaters;
        let drops = truth.last_drop().is_some_and(|at| seen.now < at + self.script.data.remove_max);
        // A node copies nothing before it knows what it has.
        let scans =
            || nodes().filter_map(|(_, machine)| machine.started()).any(|at| seen.now < at + self.longest_scan());
        if drops || scans() || truth.running().iter().any(|update| update.by_itself || has_no_updater(update.machine)) {
            self.checks.repairs.are_busy(seen.now);
        }
        for key in &seen.keys {
            let copies = here.iter().filter(|number| truth.is_believed(**number, key)).count();
            let has_room = here.iter().any(|number| !truth.is_believed(*number, key) && !is_full(number));
            let lacks = copies > 0 && copies < truth.wanted(key) && has_room && !truth.forgotten.contains_key(key);
            let pauses = truth.copy_failed.get(key).is_some_and(|at| seen.now < *at + BACK_OFF);
            let is_underway = truth.running().iter().any(|update| update.key == *key);
            self.checks.repairs.check(seen.now, key, lacks && !pauses && !is_underway, node)?;
        }
        Ok(())
    }
}
