//! What has to hold in the end, when the faults are over, and since when it has not.

use std::time::Duration;

use datad_gossip::key::{Key, NodeName};

use super::{HEALING, Run, STATUS_INTERVAL};
use crate::{
    invariants::{
        l12_agreement, l12_forgotten, l12_intents, l12_removed, l13_replicas, l15_idle, l20_one_version, l20_refreshed,
        l24_sound, l25_events, l28_watched, l29_listed,
    },
    model::{CoreSeen, Intended, Violation},
    script::FaultKind,
};

impl Run {
    /// Checks all properties of liveness. Status from before `since` does not count.
    pub(super) fn liveness(&self, since: Duration) -> Result<(), Violation> {
        let verdicts = self.verdicts(&self.core(since, &self.keys), &self.requests.intents);
        verdicts.into_iter().enumerate().try_for_each(|(check, verdict)| {
            match self.watch.as_ref().and_then(|watch| watch.held.get(&check)) {
                Some(held) => verdict.map_err(|violation| violation.since(*held)),
                None => verdict,
            }
        })
    }

    /// Notes which checks hold for the key that is watched. Faults may excuse the others.
    pub(super) fn watch(&mut self) {
        let Some(mut watch) = self.watch.take() else { return };
        let is_watched = |key: &Key| watch.key.as_ref().is_none_or(|watched| watched == key.as_str());
        let keys: Vec<Key> = self.keys.iter().filter(|key| is_watched(key)).cloned().collect();
        let intents: Vec<_> = self.requests.intents.iter().filter(|intent| is_watched(&intent.key)).cloned().collect();
        let verdicts = self.verdicts(&self.core(Duration::ZERO, &keys), &intents);
        let holding = verdicts.iter().enumerate().filter(|(_, verdict)| verdict.is_ok());
        watch.held.extend(holding.map(|(check, _)| (check, self.cluster.clock.now())));
        self.watch = Some(watch);
    }

    /// The result of each check, always in the same order.
    fn verdicts(&self, core: &CoreSeen, intents: &[Intended]) -> Vec<Result<(), Violation>> {
        let born = |name: &NodeName, key: &Key| {
            let born = self.cluster.oracle.truth().born(self.cluster.number(name.as_str()), key);
            born.filter(|_| !self.checks.has_outdated)
        };
        let mut verdicts = vec![
            l12_agreement::check(core),
            l12_intents::check(core, intents),
            l12_forgotten::check(core, intents, born),
            l12_removed::check(core, &self.removed()),
            l20_one_version::check(core),
        ];
        if !self.script.faults.iter().any(|fault| matches!(fault.kind, FaultKind::Rot { .. })) {
            verdicts.push(self.requests.none_went_back(&self.cluster, core));
        }
        // No refresh counts before the faults have ended.
        let healed = if self.healed.is_zero() { self.cluster.clock.now() } else { self.healed };
        verdicts.push(l20_refreshed::check(self.to_refresh(core).into_iter(), healed));
        let last_wait = |key: &Key| self.cluster.oracle.truth().last_wait(key);
        let evicted =
            |name: &NodeName| self.cluster.oracle.truth().crowded.contains(&self.cluster.number(name.as_str()));
        let rationed = l13_replicas::rationed(core, self.script.node.disk_low, evicted);
        verdicts.push(l13_replicas::check_rationed(core, self.script.node.disk_low, &rationed, last_wait));
        if self.script.node.scrub_interval < HEALING / 2 {
            let checked = |name: &NodeName, key: &Key| {
                self.cluster.oracle.truth().damage_checked(self.cluster.number(name.as_str()), key)
            };
            verdicts.push(l24_sound::check(core, checked));
        }
        verdicts.extend([
            l25_events::check(core),
            l28_watched::check(core),
            l29_listed::check(core),
            l15_idle::check_work(core, !rationed.is_empty()),
            l13_replicas::check_number(core, &self.cluster.config, self.cluster.pin_replicas),
        ]);
        verdicts
    }

    /// The observations of the machines that have to be healthy in the end. Status from before
    /// `since` does not count.
    pub(super) fn core(&self, since: Duration, keys: &[Key]) -> CoreSeen {
        let cluster = &self.cluster;
        // Old answers do not count either.
        let since = since.max(cluster.clock.now().saturating_sub(2 * STATUS_INTERVAL));
        let core = self.script.core();
        let numbers: Vec<usize> = (0..cluster.machines.len())
            .filter(|number| core.contains(cluster.machines[*number].name.as_str()))
            .collect();
        let machines = || numbers.iter().map(|number| &cluster.machines[*number]);
        let mut nodes: Vec<NodeName> =
            machines().filter(|machine| machine.is_node).map(|machine| machine.name.clone()).collect();
        nodes.sort();
        let truth = cluster.oracle.truth();
        let believed = |key: &Key| {
            // A node never claims a key that vanishes before its scan reaches it.
            let is_unknown = |number: usize| truth.vanished(number, key) && !self.checks.claims.is_ready(number, key);
            let holders = numbers.iter().filter(|number| truth.is_believed(**number, key) && !is_unknown(**number));
            holders.map(|number| cluster.machines[*number].name.clone()).collect()
        };
        let lost = |key: &Key| {
            let is_damaged = |number: usize| !truth.holds(number, key) && cluster.data.finds(number, key);
            let losers = numbers.iter().filter(|number| truth.vanished(**number, key) || is_damaged(**number));
            losers.map(|number| cluster.machines[*number].name.clone()).collect()
        };
        let versions = |key: &Key| {
            let holders = numbers.iter().filter(|number| truth.is_believed(**number, key));
            holders.filter_map(|number| cluster.data.version_at(*number, key)).collect()
        };
        let serves = |number: &&usize| cluster.machines[**number].is_serving();
        // Actors of keys live on without work.
        let tasks = |number: &usize| {
            let machine = &cluster.machines[*number];
            (machine.name.clone(), machine.tasks().saturating_sub(self.requests.counters.tasks_at(*number)))
        };
        CoreSeen {
            names: machines().map(|machine| machine.name.clone()).collect(),
            nodes,
            keys: keys.to_vec(),
            seen: numbers.iter().filter(serves).filter_map(|number| cluster.node(*number, keys)).collect(),
            said: machines().map(|machine| (machine.name.clone(), machine.said(since))).collect(),
            told: machines()
                .filter_map(|machine| Some((machine.name.clone(), machine.client()?.past_events())))
                .collect(),
            read: machines().filter_map(|machine| Some((machine.name.clone(), machine.read()?.clone()))).collect(),
            listed: machines().filter_map(|machine| Some((machine.name.clone(), machine.listed(since)?))).collect(),
            holders: keys.iter().map(believed).collect(),
            lost: keys.iter().map(lost).collect(),
            versions: keys.iter().map(versions).collect(),
            running: truth.running().iter().filter(|running| numbers.contains(&running.machine)).count(),
            tasks: numbers.iter().map(tasks).collect(),
            disks_lost: machines().filter_map(|machine| Some((machine.name.clone(), machine.disk_lost?))).collect(),
            has_etcd: cluster.etcd.is_some(),
            is_mixed: cluster.upgrade,
            clocks_are_right: !cluster.machines.iter().any(|machine| machine.was_skewed),
        }
    }
}
