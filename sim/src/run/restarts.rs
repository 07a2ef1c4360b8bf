//! Collects what the properties about stops and restarts need: 38, 39 and 40.

use datad_gossip::key::{Key, NodeName};

use super::{Run, restart_history::History};
use crate::{
    cluster::{HANDOFF, Machine},
    invariants::{CALM, s38_readiness::Readiness, s39_stops_compose, s40_members_kept::SAVED},
    model::Violation,
    script::FaultKind,
};

/// The most keys that are followed through stops.
const KEYS_MAX: usize = 200;

impl Run {
    pub(super) fn restarts(&mut self) -> Result<(), Violation> {
        for number in 0..self.cluster.machines.len() {
            let disk_lost = self.cluster.machines[number].disk_lost;
            let history = &mut self.checks.restarts.machines[number];
            if history.disk_lost != disk_lost {
                *history = History { disk_lost, ..History::default() };
            }
            self.readiness(number)?;
            self.members_kept(number)?;
        }
        if self.checks.restarts.is_plain && self.checks.restarts.only_adds {
            self.stops_compose()?;
            self.pins_return()?;
        }
        Ok(())
    }

    fn readiness(&mut self, number: usize) -> Result<(), Violation> {
        let now = self.cluster.clock.now();
        let machine = &self.cluster.machines[number];
        let accompanied_since = self.checks.restarts.machines[number].accompanied_since.take();
        let Some(client) = machine.client() else { return Ok(()) };
        let restarts = &self.checks.restarts;
        let is_ready = client.is_ready();
        let was_ready = restarts.machines[number].ready_process == machine.started();
        // Without etcd, a node that depends on it cannot start.
        let is_due = restarts.is_plain && restarts.machines[number].was_member && self.cluster.etcd.is_none();
        let former_member_for = machine.started().filter(|_| is_due).map(|started| now - started);
        let missed_pin = if is_ready && !was_ready { self.missed_pin(machine) } else { None };
        Readiness { name: &machine.name, is_ready, was_ready, former_member_for, missed_pin }
            .check(&self.cluster.config)?;
        let history = &mut self.checks.restarts.machines[number];
        if is_ready {
            history.ready_process = machine.started();
        }
        if is_ready && machine.is_node && machine.is_serving() && client.view().alive().count() > 1 {
            let since = *history.accompanied_since.insert(accompanied_since.unwrap_or(now));
            history.was_member |= now >= since + SAVED;
        }
        Ok(())
    }

    /// Returns a pin that `machine` lacks, and that a reachable node has had since before its start.
    fn missed_pin(&self, machine: &Machine) -> Option<Key> {
        let started = machine.started()?;
        let client = machine.client()?;
        let is_undisturbed = self.absences_since.is_some_and(|since| since + CALM <= started);
        let has_stayed = |name: &NodeName| {
            let other = &self.cluster.machines[self.cluster.number(name.as_str())];
            (other.is_node && other.is_serving()).then_some(other.unwell)
        };
        let mut intents = self.requests.intents.iter().filter(|_| is_undisturbed && self.checks.restarts.only_adds);
        let missed = intents.find(|intent| {
            let Some((at, known_by)) = &intent.ended else { return false };
            let is_available =
                *at + SAVED < started && known_by.iter().filter_map(has_stayed).any(|since| since < intent.began);
            is_available && self.keys.contains(&intent.key) && !client.locate(&intent.key).pinned
        });
        missed.map(|intent| intent.key.clone())
    }

    fn members_kept(&mut self, number: usize) -> Result<(), Violation> {
        let cluster = &self.cluster;
        let machine = &cluster.machines[number];
        let applies =
            self.checks.restarts.is_plain && cluster.etcd.is_none() && machine.is_node && machine.is_serving();
        let Some(view) = machine.client().filter(|_| applies).map(|client| client.view()) else { return Ok(()) };
        let now = cluster.clock.now();
        let listed = &mut self.checks.restarts.machines[number].listed;
        listed.check(now, &view, |name| {
            let removed = &cluster.machines[cluster.number(name.as_str())].removed;
            now >= cluster.config.dead_member_ttl
                || removed.lock().expect("nothing panics while it holds this lock").is_some()
        })?;
        machine.status().map_or(Ok(()), |(asked, status)| listed.check_pause(&view, asked, &status, &cluster.config))
    }

    fn is_on_a_running_node(&self, key: &Key) -> bool {
        let truth = self.cluster.oracle.truth();
        let mut machines = self.cluster.machines.iter().enumerate();
        machines.any(|(number, machine)| machine.started().is_some() && truth.holds(number, key))
    }

    fn stops_compose(&mut self) -> Result<(), Violation> {
        let now = self.cluster.clock.now();
        let is_calm = self.cluster.oracle.truth().calm_since.is_some_and(|since| now >= since + CALM);
        if is_calm {
            let held = self.keys.iter().take(KEYS_MAX).filter(|key| self.is_on_a_running_node(key));
            self.checks.restarts.calm = Some((now, held.cloned().collect()));
            return Ok(());
        }
        let Some((calm, held)) = &self.checks.restarts.calm else { return Ok(()) };
        let mut faults = self.script.faults.iter().filter(|fault| (*calm..=now).contains(&fault.at));
        let are_stops = faults.all(|fault| matches!(fault.kind, FaultKind::Leave { .. }))
            && !self.script.sicknesses.iter().any(|sickness| sickness.overlaps(*calm, now));
        let has_stayed = |machine: &Machine| machine.is_node && machine.is_well() && machine.unwell < *calm;
        if are_stops && now < *calm + HANDOFF && self.cluster.machines.iter().any(has_stayed) {
            s39_stops_compose::check_stops(held.iter().find(|key| !self.is_on_a_running_node(key)))?;
        }
        Ok(())
    }

    fn pins_return(&self) -> Result<(), Violation> {
        let truth = self.cluster.oracle.truth();
        let Some(since) = truth.steady_since.filter(|_| truth.running().is_empty()) else { return Ok(()) };
        drop(truth);
        let is_known = |key: &Key| self.cluster.up().all(|(_, _, client)| client.locate(key).pinned);
        let pins = self.requests.intents.iter().filter(|intent| intent.began < since).map(|intent| &intent.key);
        let lost =
            pins.filter(|key| self.keys.contains(key)).find(|key| !self.is_on_a_running_node(key) && is_known(key));
        s39_stops_compose::check_pins(lost, self.cluster.clock.now() - since, &self.cluster.config)
    }
}
