//! Compares with the truth what nodes say of themselves, and what absences of others make them do.

use std::time::Duration;

use datad_gossip::{
    config::{NodeConfig, RefreshPolicy},
    key::{Key, NodeName},
};

use super::{HEALING, Run};
use crate::{
    cluster,
    invariants::{CALM, s06_copies, s19_nothing_copied, s22_honest},
    model::{Begun, CoreSeen, NodeSeen, Running, Snapshot, Violation},
    oracle::Truth,
    script::Script,
};

/// All nodes know what a node has on its disk this long after its process began.
const BACK: Duration = Duration::from_secs(4);
/// A node has read its disk this long after its start, and claims all that is there.
const READ: Duration = Duration::from_secs(15);
/// All nodes know this long after a machine has gone that it is away.
const NEWS: Duration = Duration::from_secs(4);

/// Hot keys get more replicas, and full disks and new zones move keys.
fn keys_may_move(script: &Script, machines: usize) -> bool {
    let rate = script.node.hot_rate;
    let usual = NodeConfig::default().hot_rate;
    rate < usual || machines >= rate as usize || script.data.disk_bytes.is_some() || script.cluster.zoneless > 0
}

/// Returns a holder of the key that had been away for less than the repair delay when the update began.
fn absent_holder<'a>(cluster: &'a cluster::Cluster, truth: &Truth, begun: &Begun) -> Option<&'a NodeName> {
    let is_recent = |gone: Duration| gone <= begun.at && begun.at < gone + cluster.config.repair_delay;
    let mut absent = cluster.machines.iter().enumerate().filter(|(_, it)| it.is_node && it.gone.is_some_and(is_recent));
    absent.find(|(number, _)| truth.holds(*number, &begun.key)).map(|(_, machine)| &machine.name)
}

impl Run {
    /// Checks the copies that have begun since the last time, and notes which keys are in place.
    pub(super) fn nothing_copied(&mut self, seen: &Snapshot) -> Result<(), Violation> {
        // The loss of a zone is a mass failure at any share of the members.
        let is_zone_lost =
            self.cluster.config.mass_failure_share < 1.0 && self.is_a_zone_down(cluster::Machine::is_off);
        let paused = is_zone_lost.then(|| NodeConfig { mass_failure_share: 0.0, ..self.cluster.config.clone() });
        let scan = self.longest_scan();
        let in_place = &mut self.checks.in_place;
        let has_zone_copies = self.script.cluster.zones > 0 && !self.script.node.zone_copy_ttl.is_zero();
        let were_short_absences = self.faults.were_short_absences();
        if keys_may_move(&self.script, self.cluster.machines.len()) || !were_short_absences {
            in_place.disturb();
        }
        for key in self.requests.take_changed().iter() {
            in_place.touch(key);
        }
        let nodes = || self.cluster.machines.iter().enumerate().filter(|(_, machine)| machine.is_node);
        let gone: Vec<(usize, Duration)> =
            nodes().filter_map(|(number, machine)| Some((number, machine.gone?))).collect();
        let joined = nodes().filter(|(_, machine)| machine.has_joined()).count();
        // A start before the cluster was calm for the first time is not a return.
        let begun = gone.iter().map(|(number, since)| (self.cluster.machines[*number].begun, *since));
        let returned = begun.filter(|(begun, since)| *begun > CALM && begun < since).map(|(begun, _)| begun).max();
        let absences = s19_nothing_copied::Absences { gone: &gone, returned, nodes: joined };
        let mut truth = self.cluster.oracle.truth();
        for begun in truth.take_begun() {
            let started = self.cluster.machines[begun.machine].started().unwrap_or_default();
            let scanned = begun.at > started + scan && truth.arrived(begun.machine, &begun.key) <= started;
            s19_nothing_copied::check_own(&begun, self.faults.has_harmed_disks, scanned.then_some(started))?;
            // etcd may tell a node that stops too late that another holder is back.
            let is_told_late = self.cluster.etcd.is_some() && !gone.is_empty();
            let stays = |(number, machine): &(usize, &cluster::Machine)| {
                let is_new = is_told_late && machine.started().is_some_and(|started| begun.at < started + BACK);
                *number != begun.machine && machine.gone.is_none() && !is_new && truth.can_serve(*number, &begun.key)
            };
            // A node that stops hands over what only it has.
            if !nodes().any(|machine| stays(&machine)) {
                in_place.touch(&begun.key);
            }
            let serves = |(number, machine): &(usize, &cluster::Machine)| {
                let known = machine.started().is_some_and(|started| begun.at >= started + BACK);
                known && machine.gone.is_none() && machine.is_well() && truth.can_serve(*number, &begun.key)
            };
            let holder = nodes().find(serves).map(|(_, machine)| &machine.name);
            // The copy may come from this fetch.
            let had = |name: &&NodeName| {
                truth.born(self.cluster.number(name.as_str()), &begun.key).is_some_and(|born| born < begun.at)
            };
            let holder = holder.filter(had);
            // A node goes on asking for the version of a damaged copy long after it has replaced that with an older one.
            let may_regain = |name: &&NodeName| {
                let data = &self.cluster.data;
                let holder = self.cluster.number(name.as_str());
                self.faults.has_harmed_disks && data.version_at(holder, &begun.key) < data.version(&begun.key)
            };
            in_place.check_fetch(&begun, holder.filter(|name| !may_regain(name)))?;
            // Cut off from the holder, a node does not know it.
            s06_copies::check(
                &begun,
                holder.filter(|_| truth.steady_since.is_some_and(|since| begun.at >= since + BACK)),
            )?;
            // A node also asks for the version that it has lost with a damaged copy.
            if !self.faults.has_harmed_disks {
                let crashed = absent_holder(&self.cluster, &truth, &begun).filter(|_| were_short_absences);
                s06_copies::check_lost(&begun, truth.is_disposable(&begun.key), crashed)?;
            }
            if has_zone_copies && truth.wanted.contains_key(&begun.key) {
                in_place.touch(&begun.key);
            }
            // Keys are in place only in a calm cluster, where every node has saved its list of members.
            in_place.check(&begun, Duration::ZERO, absences, paused.as_ref().unwrap_or(&self.cluster.config))?;
        }
        drop(truth);
        self.note_in_place(seen, joined);
        Ok(())
    }

    /// Notes the keys that are on their owners among the `joined` nodes, and nowhere else, if the cluster is calm.
    fn note_in_place(&mut self, seen: &Snapshot, joined: usize) {
        let truth = self.cluster.oracle.truth();
        let nodes = || self.cluster.machines.iter().enumerate().filter(|(_, machine)| machine.is_node);
        // Copies that were planned long ago may wait behind updates and removals.
        let is_idle = truth.running().is_empty()
            && truth.last_drop().is_none_or(|at| seen.now >= at + self.script.data.remove_max);
        if truth.calm_since.is_some_and(|since| seen.now >= since + CALM) && is_idle {
            for (at, key) in seen.keys.iter().enumerate() {
                let on_owners = |node: &NodeSeen| {
                    let owners = &node.located[at].owners;
                    let has = |(number, machine): &(usize, &cluster::Machine)| {
                        truth.can_serve(*number, key) == owners.contains(&machine.name)
                    };
                    owners.len() == self.cluster.config.replicas.min(joined) && nodes().all(|machine| has(&machine))
                };
                let is_whole = !self.faults.has_damaged(&self.script, key, seen.now);
                // Copies of a forgotten key go one by one.
                let stays = truth.calm_for(key, seen.now).is_some_and(|calm| calm >= CALM)
                    && !truth.awaits_removal(key)
                    && !self.requests.is_pinning(key);
                if stays && is_whole && !seen.nodes.is_empty() && seen.nodes.iter().all(on_owners) {
                    self.checks.in_place.note(key);
                }
            }
        }
    }

    /// Checks that restarts of others make no node forget where copies are.
    pub(super) fn remembered(&mut self, seen: &Snapshot) -> Result<(), Violation> {
        let machines = &self.cluster.machines;
        let truth = self.cluster.oracle.truth();
        let is_calm = self.absences_since.is_some_and(|since| seen.now >= since + CALM);
        // Etcd forgets claims with their node.
        if !is_calm || self.cluster.etcd.is_some() {
            self.checks.remembered.reset();
            return Ok(());
        }
        self.checks.remembered.check(seen, |name, key| {
            let holder = self.cluster.number(name.as_str());
            let is_old = truth.arrived(holder, key) + NEWS <= seen.now;
            // Later, it may withdraw a claim long before it drops the copy.
            let reads = machines[holder].started().is_some_and(|started| seen.now < started + READ);
            let is_wanted = !truth.forgotten.contains_key(key);
            reads && is_wanted && machines[holder].is_well() && truth.can_serve(holder, key) && is_old
        })
    }

    /// Checks that no member is forgotten while it alone has some key.
    pub(super) fn departures(&mut self, seen: &Snapshot) -> Result<(), Violation> {
        if self.cluster.etcd.is_some() {
            return Ok(());
        }
        let machines = &self.cluster.machines;
        let truth = self.cluster.oracle.truth();
        // The others learn a moment later that a machine has gone.
        let seems_here = |machine: &cluster::Machine| machine.started().is_some() || seen.now < machine.unwell + NEWS;
        self.checks.departures.check(seen, |name| {
            let gone = self.cluster.number(name.as_str());
            let was_removed = machines[gone].removed.lock().expect("nothing panics while it holds this lock").is_some();
            let is_back = machines[gone].started().is_some();
            let is_there = |other: usize, key: &Key| other != gone && truth.is_believed(other, key);
            let has_another = |key: &&Key| {
                machines.iter().enumerate().any(|(number, machine)| seems_here(machine) && is_there(number, key))
            };
            // Nobody fetches a lost file of a package mirror again, so it would keep its member listed for ever.
            let is_disposable = |key: &Key| truth.is_disposable(key) && !truth.pinned.contains_key(key);
            let matters =
                |key: &&Key| truth.is_believed(gone, key) && !truth.forgotten.contains_key(*key) && !is_disposable(key);
            let alone = self.keys.iter().filter(matters).find(|key| !has_another(key));
            alone.filter(|_| !was_removed && !is_back).cloned()
        })
    }

    /// Notes whether a node is away for longer than others keep forgets, and one of these does not list it.
    pub(super) fn note_outdated(&mut self, seen: &Snapshot) {
        self.checks.has_outdated |= self.cluster.machines.iter().any(|machine| {
            let is_long_gone = machine.gone.is_some_and(|gone| seen.now >= gone + self.cluster.limits.intent_kept);
            let misses = |node: &NodeSeen| node.is_node && node.view.member(&machine.name).is_none();
            machine.is_node && is_long_gone && seen.nodes.iter().any(misses)
        });
    }

    /// The members that were removed from the list and have not started since.
    pub(super) fn removed(&self) -> Vec<NodeName> {
        let machines = &self.cluster.machines;
        let is_removed = |machine: &&cluster::Machine| {
            let removed = *machine.removed.lock().expect("nothing panics while it holds this lock");
            // Nodes remember removals in memory, so one that restarts may take its own with it.
            let knows = |by: usize, since| machines[by].begun < since && !machines[by].is_off();
            removed.is_some_and(|(at, by)| at > machine.begun && machine.is_off() && knows(by, at))
        };
        machines.iter().filter(is_removed).map(|machine| machine.name.clone()).collect()
    }

    /// The keys that the core has and refreshes several times in a run, and when the upstream was last
    /// asked for each.
    pub(super) fn to_refresh(&self, core: &CoreSeen) -> Vec<(Key, Duration)> {
        let truth = self.cluster.oracle.truth();
        // An interval that has grown may be longer than a run.
        let is_short = |policy: &RefreshPolicy| policy.max.unwrap_or(policy.interval) < HEALING / 2;
        let short = || self.script.node.refresh.iter().filter(|(_, policy)| is_short(policy));
        let refreshes = |key: &&Key| short().any(|(prefix, _)| key.as_str().starts_with(prefix.as_str()));
        let asked = |key: &Key| {
            let numbers = core.nodes.iter().map(|name| self.cluster.number(name.as_str()));
            Some((key.clone(), numbers.filter_map(|number| truth.born(number, key)).max()?))
        };
        core.keys.iter().filter(refreshes).filter_map(asked).collect()
    }

    /// Compares what nodes say of themselves with the truth.
    pub(super) fn honest(&mut self, seen: &Snapshot) -> Result<(), Violation> {
        let truth = self.cluster.oracle.truth();
        let steady = truth.steady_since.is_some_and(|since| seen.now >= since + CALM);
        if !steady {
            self.checks.lacking.reset();
        }
        for key in seen.keys.iter().filter(|_| steady) {
            // Copies of a forgotten key go one by one.
            let has_it = |(number, machine): &(usize, &cluster::Machine)| {
                machine.started().is_some() && !truth.forgotten.contains_key(key) && truth.is_believed(*number, key)
            };
            // No node knows of a copy that a scan has not reached.
            let is_known = |(_, machine): &(usize, &cluster::Machine)| {
                machine.started().is_some_and(|started| seen.now >= started + self.longest_scan())
            };
            let holders = || self.cluster.machines.iter().enumerate().filter(has_it);
            let copies = if holders().any(|holder| is_known(&holder)) { holders().count() } else { 0 };
            self.checks.lacking.note(seen.now, key, copies, truth.wanted(key));
        }
        let well = |(_, machine): &(usize, &cluster::Machine)| machine.is_node && machine.is_well();
        for (number, machine) in self.cluster.machines.iter().enumerate().filter(well) {
            let Some((asked, status)) = machine.status() else { continue };
            let is_new = |running: &&Running| running.machine == number && running.is_new;
            let copies_since = truth.running().iter().filter(is_new).map(|running| running.began).min();
            s22_honest::check_idle(&machine.name, asked, &status, copies_since)?;
            s22_honest::check_room(&machine.name, asked, &status, truth.relieved(number))?;
            // Where etcd coordinates, a node joins by registering there.
            let is_alone = || self.cluster.machines.iter().filter(|machine| machine.is_node).count() == 1;
            let met = machine.met || self.cluster.etcd.is_some() || is_alone();
            self.checks.lacking.check(&machine.name, asked, &status, met)?;
        }
        Ok(())
    }
}
