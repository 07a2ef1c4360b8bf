//! Checks that nodes keep to what their operator has set. Each check needs a cluster without other faults, which would excuse
//! what it looks for.

use std::time::Duration;

use datad_gossip::config::NodeConfig;

use super::{CHECK_INTERVAL, Run};
use crate::{
    cluster::Machine,
    invariants::{CALM, s05_unwanted, s07_enough_left, s33_deaths},
    model::{Snapshot, Violation},
    script::FaultKind,
};

/// A full node has dropped all copies of one round within this time.
const ROUND: Duration = Duration::from_secs(1);

impl Run {
    pub(super) fn policies(&self, seen: &Snapshot) -> Result<(), Violation> {
        self.deaths(seen)?;
        self.refreshes(seen)?;
        self.unwanted_fetches(seen.now)?;
        self.least_used_first(seen.now)?;
        self.no_trims_in_dispute(seen.now)
    }

    fn deaths(&self, seen: &Snapshot) -> Result<(), Violation> {
        let network = &self.script.network;
        // Gossip waits behind data on a narrow link.
        if self.cluster.etcd.is_some() || network.loss > s33_deaths::LOSS_MAX || network.bytes_per_second > 0 {
            return Ok(());
        }
        let calm_since = self.cluster.oracle.truth().calm_since;
        match self.faults.only_one() {
            Some(FaultKind::Crash { nodes, .. }) if self.faults.harmed >= CALM => {
                s33_deaths::check_dead(seen, nodes, self.faults.harmed, &self.cluster.config.profile)
            }
            _ if calm_since.is_some_and(|since| seen.now >= since.max(self.faults.harmed) + CALM) => {
                s33_deaths::check_living(seen)
            }
            _ => Ok(()),
        }
    }

    fn refreshes(&self, seen: &Snapshot) -> Result<(), Violation> {
        let serves = |machine: &Machine| machine.is_well() && machine.is_serving();
        let are_punctual =
            self.allows_punctual_refreshes && self.faults.are_deletions() && self.cluster.machines.iter().all(serves);
        let mut truth = self.cluster.oracle.truth();
        truth.refreshes.look(seen.now, are_punctual);
        for key in seen.keys.iter().filter(|_| are_punctual) {
            let holders = (0..self.cluster.machines.len()).filter(|number| truth.holds(*number, key));
            if let Some(since) = holders.map(|number| truth.arrived(number, key)).min() {
                truth.refreshes.check_held(key, since, !truth.was_pinned(key), seen.now)?;
            }
        }
        Ok(())
    }

    /// Checks the first fetches of keys that clients have only read.
    fn unwanted_fetches(&self, now: Duration) -> Result<(), Violation> {
        let machines = &self.cluster.machines;
        let truth = self.cluster.oracle.truth();
        let may_progress = !self.script.data.fetch_long.is_zero()
            || self.script.data.git
            || self.script.data.files
            || self.own.data.is_some();
        let Some(since) = truth.steady_since.filter(|_| !may_progress && !truth.has_workload) else { return Ok(()) };
        for fetch in truth.running().iter().filter(|update| update.upstream && update.began >= since) {
            let is_known = (0..machines.len()).any(|number| truth.had(number, &fetch.key));
            // A fetch that has joined a removal goes on as the removal would.
            let may_remove = truth.forgotten.contains_key(&fetch.key);
            let is_kept = is_known || may_remove || truth.was_pinned(&fetch.key) || truth.updates_asked(&fetch.key) > 0;
            if let Some(wanted) = truth.wanted.get(&fetch.key).filter(|_| !is_kept) {
                s05_unwanted::check(machines[fetch.machine].name.as_str(), fetch, *wanted, now, &self.cluster.config)?;
            }
        }
        Ok(())
    }

    /// Checks the copies that a node has given up a moment ago, if its full disk is the first fault of the run.
    fn least_used_first(&self, now: Duration) -> Result<(), Violation> {
        let Some(FaultKind::DiskFull { node }) = self.faults.only_one() else { return Ok(()) };
        let config = &self.cluster.config;
        let truth = self.cluster.oracle.truth();
        let machine = self.cluster.number(node);
        // Surplus copies go first, however much they are used.
        let has_surplus = config.hot_rate < NodeConfig::default().hot_rate
            || !self.requests.intents.is_empty()
            || self.script.cluster.zones > 0 && !config.zone_copy_ttl.is_zero();
        let may_wait = !self.script.data.remove_max.is_zero() || truth.counts.fetches > 0;
        if has_surplus || may_wait || self.script.data.disk_bytes.is_some() {
            return Ok(());
        }
        let is_elsewhere =
            |key| (0..self.cluster.machines.len()).any(|other| other != machine && truth.holds(other, key));
        let unused = self.keys.iter().find(|key| {
            truth.holds(machine, key) && truth.is_unused(key) && is_elsewhere(key) && !truth.was_dropped(key)
        });
        let mut dropped = truth.drops(now.saturating_sub(ROUND), CHECK_INTERVAL);
        let used = dropped.find(|(by, key)| *by == machine && truth.is_in_use(machine, key));
        used.map_or(Ok(()), |(_, used)| s07_enough_left::check_order(node, used, unused))
    }

    /// Checks the copies that nodes have just dropped, if nothing but restarts has happened since they started.
    fn no_trims_in_dispute(&self, now: Duration) -> Result<(), Violation> {
        if !self.faults.are_restarts() || self.script.data.disk_bytes.is_some() {
            return Ok(());
        }
        let machines = &self.cluster.machines;
        let truth = self.cluster.oracle.truth();
        for (number, key) in truth.drops(now, CHECK_INTERVAL).filter(|(_, key)| !truth.forgotten.contains_key(*key)) {
            let this = &machines[number];
            let Some(started) = this.started().filter(|started| *started >= self.faults.harmed) else { continue };
            let differs = |other: &&Machine| {
                other.is_node && other.is_well() && other.begun < started && other.replicas != this.replicas
            };
            s07_enough_left::check_agreed(&this.name, key, machines.iter().find(differs).map(|other| &other.name))?;
        }
        Ok(())
    }
}
