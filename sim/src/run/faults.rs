//! Applies the faults of a script, and undoes them.

use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};

use datad_gossip::key::Key;
use rand::{Rng, RngExt, rngs::StdRng};

use crate::{
    cluster::{self, Cluster, Stranger},
    machine::{
        disk::Condition,
        etcd::Etcd,
        fabric::{Effect, Layer},
    },
    model::{Left, Name, What},
    script::{ETCD_MEMBERS, Fault, FaultKind, LASTS_MAX, Script, Sickness},
};

/// The time between two datagrams of random bytes.
const RUBBISH: Duration = Duration::from_millis(150);
const RUBBISH_BYTES_MAX: usize = 1_400;
/// Sicknesses are numbered from here, after all faults.
const FIRST_SICKNESS: usize = 1_000_000;
/// The faults of triggers are numbered from here.
pub(super) const FIRST_TRIGGER: usize = 2_000_000;
/// The kind under which fired triggers are counted and traced, beside their faults.
pub(crate) const TRIGGER: &str = "trigger";

/// The present faults.
#[derive(Default)]
pub(super) struct Faults {
    active: BTreeMap<usize, Active>,
    rolls: Vec<Roll>,
    /// Whether rolling restarts stop no further node.
    pub(super) holds_rolls: bool,
    /// When a fault last began or ended.
    pub(super) changed: Duration,
    /// The same, without changes of the data, after which all nodes and links are as before.
    pub(super) harmed: Duration,
    /// Whether something else than an absence has happened since the last look.
    disturbed: bool,
    /// Whether a disk has ever failed, hung or damaged data, so that a node may distrust a good copy.
    pub(super) has_harmed_disks: bool,
    /// The number of faults of each kind so far.
    pub(super) counts: BTreeMap<&'static str, u64>,
}

struct Active {
    fault: Fault,
    /// Whether a crash that waits for its moment has come.
    crashed: bool,
    /// For a flapping link: the next change, and whether it is cut now.
    flap: Option<(Duration, bool)>,
    stranger: Option<Stranger>,
    rubbish: Duration,
}

/// Nodes that are restarted one after the other.
struct Roll {
    /// The nodes that are left, the next one last.
    waiting: Vec<usize>,
    current: Option<(usize, bool)>,
}

impl Faults {
    /// Whether there is no fault.
    #[must_use]
    pub(super) fn is_calm(&self) -> bool {
        self.active.is_empty() && self.rolls.is_empty()
    }

    /// Whether a copy of `key` was ever damaged. It stays on the disk until it is replaced, and a mirror may have further damage.
    #[must_use]
    pub(super) fn has_damaged(&self, script: &Script, key: &Key, now: Duration) -> bool {
        let damages = |fault: &&Fault| fault.at <= now && matches!(fault.kind, FaultKind::Rot { .. });
        let mut damaged = script.faults.iter().filter(damages).flat_map(|fault| fault.kind.keys());
        damaged.any(|name| name == key.as_str())
    }

    /// Whether the only faults are those of the upstream.
    #[must_use]
    pub(super) fn are_upstream(&self) -> bool {
        use FaultKind::{Change, UpstreamDown, UpstreamHangs, UpstreamLacks, UpstreamLimits, UpstreamSlow};
        let is_upstream = |kind: &FaultKind| {
            matches!(
                kind,
                Change { .. }
                    | UpstreamDown { .. }
                    | UpstreamHangs { .. }
                    | UpstreamLacks { .. }
                    | UpstreamLimits { .. }
                    | UpstreamSlow { .. }
            )
        };
        self.rolls.is_empty() && self.kinds().all(is_upstream)
    }

    /// Whether the only faults are that some machines are away. An upstream that hangs for some keys does
    /// not count: it has to make no difference for others.
    #[must_use]
    pub(super) fn are_absences(&self) -> bool {
        use FaultKind::{Crash, Drain, Leave, UpstreamHangs};
        let is_absence =
            |kind: &FaultKind| matches!(kind, Crash { .. } | Leave { .. } | Drain { .. } | UpstreamHangs { .. });
        self.rolls.is_empty() && self.kinds().all(is_absence)
    }

    /// Whether, since the last call, the only faults were machines that are away and may return with
    /// their disks.
    #[must_use]
    pub(super) fn were_short_absences(&mut self) -> bool {
        use FaultKind::{Crash, Leave, UpstreamHangs};
        let returns = |kind: &FaultKind| match kind {
            Crash { disk, .. } => *disk != Left::Nothing,
            kind => matches!(kind, Leave { .. } | UpstreamHangs { .. }),
        };
        !std::mem::take(&mut self.disturbed) && self.kinds().all(returns)
    }

    /// Whether nodes have to work around all present faults, however long these last.
    pub(super) fn are_bearable(&self) -> bool {
        use FaultKind::{
            Clock, Crash, Cut, DiskFull, Drain, Leave, ReadsHang, Stranger, UpstreamDown, UpstreamHangs, UpstreamLacks,
            UpstreamLimits, UpstreamSlow,
        };
        let is_bearable = |kind: &FaultKind| match kind {
            Crash { .. } | Leave { .. } | Drain { .. } | Cut { one_way: false, .. } => true,
            UpstreamDown {} | UpstreamHangs { .. } | UpstreamLacks { .. } | UpstreamLimits { .. } => true,
            kind => matches!(
                kind,
                UpstreamSlow { .. } | Clock { .. } | DiskFull { .. } | ReadsHang { .. } | Stranger { .. }
            ),
        };
        self.rolls.is_empty() && self.kinds().all(is_bearable)
    }

    /// Whether the only faults are that the upstream lacks keys.
    pub(super) fn are_deletions(&self) -> bool {
        self.rolls.is_empty() && self.kinds().all(|kind| matches!(kind, FaultKind::UpstreamLacks { .. }))
    }

    /// Whether the only fault is that nodes are restarted one after the other.
    pub(super) fn are_restarts(&self) -> bool {
        self.active.is_empty()
    }

    /// The present fault, if there has been no other one than changes of the data.
    pub(super) fn only_one(&self) -> Option<&FaultKind> {
        let begun: u64 = self.counts.iter().filter(|(kind, _)| **kind != "change").map(|(_, count)| count).sum();
        self.kinds().next().filter(|_| begun == 1)
    }

    /// Whether a link is cut.
    pub(super) fn has_cut(&self) -> bool {
        self.kinds().any(|kind| matches!(kind, FaultKind::Cut { .. }))
    }

    /// The kind of the present fault that hit this machine last.
    pub(super) fn latest_of(&self, machine: &Name) -> Option<&'static str> {
        let faults = self.active.values().map(|active| &active.fault);
        let latest = faults.filter(|fault| fault.kind.victims().contains(&machine)).max_by_key(|fault| fault.at);
        latest.map(|fault| fault.kind.name())
    }

    pub(super) fn kinds(&self) -> impl Iterator<Item = &FaultKind> {
        self.active.values().map(|active| &active.fault.kind)
    }

    /// Like [`Faults::kinds`], without sicknesses.
    pub(super) fn kinds_without_sicknesses(&self) -> impl Iterator<Item = &FaultKind> {
        let faults = self.active.range(..FIRST_SICKNESS).chain(self.active.range(FIRST_TRIGGER..));
        faults.map(|(_, active)| &active.fault.kind)
    }

    /// Whether links are either as good as usual or cut, disks work, and processes run as they
    /// should or not at all.
    #[must_use]
    pub(super) fn is_smooth(&self) -> bool {
        let is_smooth = |kind: &FaultKind| {
            use FaultKind::{DegradedLinks, DiskFails, DiskFull, DiskSlow, Flap, Slow, Vanish};
            let worse = matches!(kind, Flap { .. } | Slow { .. } | DegradedLinks { .. });
            !worse && !matches!(kind, DiskFails { .. } | DiskFull { .. } | DiskSlow { .. } | Vanish { .. })
        };
        self.active.values().all(|active| is_smooth(&active.fault.kind))
    }

    /// How many nodes are still to be restarted.
    pub(super) fn to_restart(&self) -> usize {
        self.rolls.iter().map(|roll| roll.waiting.len() + usize::from(roll.current.is_some())).sum()
    }

    /// Restarts `machines` one after the other, the last one first.
    pub(super) fn roll(&mut self, machines: Vec<usize>) {
        self.rolls.push(Roll { waiting: machines, current: None });
    }

    /// Begins a fault.
    pub(super) fn begin(&mut self, number: usize, fault: &Fault, cluster: &mut Cluster, rng: &mut StdRng) {
        let kind = &fault.kind;
        self.note(kind, cluster.clock.now());
        cluster.trace.tell(What::Fault {
            number,
            kind: kind.name(),
            machines: kind.machines().into_iter().cloned().collect(),
            detail: format!("{kind:?}"),
        });
        let mut active =
            Active { fault: fault.clone(), crashed: false, flap: None, stranger: None, rubbish: cluster.clock.now() };
        match kind {
            FaultKind::Crash { nodes, disk } => {
                if nodes.len() > 1 && nodes.len() == cluster.machines.iter().filter(|machine| machine.is_node).count() {
                    cluster.oracle.truth().probes.hit("all restarted");
                }
                for name in nodes.iter() {
                    cluster.crash(cluster.number(name), *disk);
                }
            }
            FaultKind::CrashBetween { node, after, .. } => cluster.trap(node).set(Some(*after)),
            FaultKind::Leave { nodes } => {
                for name in nodes.iter() {
                    cluster.leave(cluster.number(name), false);
                }
            }
            FaultKind::Drain { nodes } => {
                for name in nodes.iter() {
                    cluster.leave(cluster.number(name), true);
                }
            }
            FaultKind::Roll { nodes, replicas, weight } => {
                self.roll(nodes.iter().rev().map(|name| cluster.number(name)).collect());
                if let Some(replicas) = replicas {
                    cluster.set_replicas(*replicas);
                }
                if let Some(weight) = weight {
                    for name in nodes.iter() {
                        cluster.set_weight(cluster.number(name), *weight);
                    }
                }
            }
            FaultKind::Join { nodes } => {
                for name in nodes.iter() {
                    cluster.join(cluster.number(name));
                }
            }
            FaultKind::Stranger { name, certificate } => {
                active.stranger = certificate.then(|| cluster.stranger(name));
                let address = cluster::ip(cluster.machines.len());
                for machine in &cluster.machines {
                    let mut bytes = vec![0; rng.random_range(1..RUBBISH_BYTES_MAX)];
                    rng.fill_bytes(&mut bytes);
                    cluster.fabric.inject((address, 7_000).into(), machine.address, &bytes);
                }
                cluster.oracle.truth().probes.hit("stranger knocked");
            }
            FaultKind::Flap { every, .. } => {
                cut(number, kind, cluster);
                active.flap = Some((cluster.clock.now() + *every, true));
            }
            FaultKind::Panic { node, actor } => cluster.panic(cluster.number(node), *actor, None),
            FaultKind::LoseRequest { node, actor } => {
                cluster.panic(cluster.number(node), *actor, Some(fault.lasts.unwrap_or(LASTS_MAX)));
            }
            FaultKind::Remove { node } => cluster.remove(cluster.number(node)),
            FaultKind::EtcdLost {} => cluster.etcd.iter().for_each(Etcd::lose_all),
            _ => change(number, kind, cluster, true),
        }
        if !kind.is_momentary() {
            self.active.insert(number, active);
        }
    }

    /// Records whether a sickness is present. Properties other than 36 treat it as a failing disk.
    pub(super) fn note_sickness(&mut self, number: usize, sickness: &Sickness, is_present: bool, cluster: &Cluster) {
        let number = FIRST_SICKNESS + number;
        let now = cluster.clock.now();
        if self.active.contains_key(&number) == is_present {
            return;
        }
        self.changed = now;
        self.harmed = now;
        self.disturbed = true;
        self.has_harmed_disks |= !sickness.kind.is_of_addresses();
        if self.active.remove(&number).is_some() {
            return cluster.trace.tell(What::Over { number });
        }
        let kind = sickness.kind.name();
        let node = sickness.node.clone();
        *self.counts.entry(kind).or_default() += 1;
        cluster.trace.tell(What::Fault { number, kind, machines: vec![node.clone()], detail: format!("{sickness:?}") });
        let fault = Fault { at: now, lasts: sickness.lasts, kind: FaultKind::DiskFails { node } };
        self.active.insert(number, Active { fault, crashed: false, flap: None, stranger: None, rubbish: now });
    }

    /// Notes that a fault of this kind begins.
    fn note(&mut self, kind: &FaultKind, now: Duration) {
        self.changed = now;
        if !matches!(kind, FaultKind::Change { .. }) {
            self.harmed = self.changed;
        }
        self.disturbed |= !matches!(
            kind,
            FaultKind::Crash { .. }
                | FaultKind::Leave { .. }
                | FaultKind::Roll { replicas: None, weight: None, .. }
                | FaultKind::Change { .. }
        );
        self.has_harmed_disks |= matches!(
            kind,
            FaultKind::DiskFails { .. }
                | FaultKind::ReadsHang { .. }
                | FaultKind::Rot { .. }
                | FaultKind::Vanish { .. }
        );
        *self.counts.entry(kind.name()).or_default() += 1;
    }

    /// Ends a fault.
    pub(super) fn end(&mut self, number: usize, cluster: &mut Cluster) {
        let Some(active) = self.active.remove(&number) else { return };
        self.changed = cluster.clock.now();
        self.harmed = cluster.clock.now();
        match &active.fault.kind {
            FaultKind::Crash { nodes, .. } | FaultKind::Leave { nodes } | FaultKind::Drain { nodes } => {
                for name in nodes.iter() {
                    cluster.restore(cluster.number(name));
                }
            }
            FaultKind::CrashBetween { node, .. } if active.crashed => cluster.restore(cluster.number(node)),
            FaultKind::CrashBetween { node, disk, .. } => {
                // A task that has reached the trap since the last step never continues.
                let is_reached = cluster.trap(node).is_reached();
                cluster.trap(node).set(None);
                if is_reached {
                    cluster.crash(cluster.number(node), *disk);
                    cluster.restore(cluster.number(node));
                }
            }
            FaultKind::Flap { .. } => mend(number, cluster),
            FaultKind::Stranger { .. } => cluster.fabric.power_off(cluster::ip(cluster.machines.len())),
            kind => change(number, kind, cluster, false),
        }
        cluster.trace.tell(What::Over { number });
    }

    /// Ends all faults that are not for good.
    pub(super) fn heal(&mut self, script: &Script, cluster: &mut Cluster) {
        let ending = self.active.iter().filter(|(_, active)| !script.is_for_good(&active.fault));
        for number in ending.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.end(number, cluster);
        }
    }

    /// Advances faults that change over time.
    pub(super) fn tend(&mut self, cluster: &mut Cluster, rng: &mut StdRng) {
        let now = cluster.clock.now();
        for (number, active) in &mut self.active {
            if let (Some((next, is_cut)), FaultKind::Flap { every, .. }) = (&mut active.flap, &active.fault.kind)
                && *next <= now
            {
                if *is_cut {
                    mend(*number, cluster)
                } else {
                    cut(*number, &active.fault.kind, cluster)
                }
                *next = now + *every;
                *is_cut = !*is_cut;
            }
            if let FaultKind::CrashBetween { node, disk, .. } = &active.fault.kind
                && cluster.trap(node).is_reached()
            {
                cluster.trap(node).set(None);
                cluster.crash(cluster.number(node), *disk);
                cluster.oracle.truth().probes.hit("crash between two steps");
                active.crashed = true;
                self.changed = now;
                self.harmed = now;
            }
            if let FaultKind::LoseRequest { node, actor } = &active.fault.kind {
                cluster.may_fail(cluster.number(node), *actor);
            }
            if let Some(stranger) = &mut active.stranger {
                stranger.process.run(now);
                if active.rubbish + RUBBISH <= now {
                    active.rubbish = now;
                    let mut bytes = vec![0; rng.random_range(1..RUBBISH_BYTES_MAX)];
                    rng.fill_bytes(&mut bytes);
                    let target = rng.random_range(0..cluster.machines.len());
                    cluster.fabric.inject(stranger.address, cluster.machines[target].address, &bytes);
                }
            }
        }
        self.rolls.retain_mut(|roll| (self.holds_rolls && roll.current.is_none()) || roll.go_on(cluster));
        if self.rolls.is_empty() {
            cluster.oracle.truth().set_replicas(cluster.config.replicas);
        }
    }
}

impl Roll {
    /// Returns whether there is more to do.
    fn go_on(&mut self, cluster: &mut Cluster) -> bool {
        match &mut self.current {
            None => {
                let Some(next) = self.waiting.pop() else { return false };
                // One that is off begins with the new settings, if it ever comes back.
                if cluster.machines[next].process().is_some() {
                    cluster.leave(next, false);
                    self.current = Some((next, false));
                }
            }
            Some((number, back)) if !*back => {
                if cluster.machines[*number].process().is_none() {
                    cluster.restore(*number);
                    *back = true;
                }
            }
            Some((number, _)) => {
                if cluster.machines[*number].is_serving() || cluster.machines[*number].process().is_none() {
                    self.current = None;
                }
            }
        }
        true
    }
}

/// Begins or ends a fault that is a state.
fn change(number: usize, kind: &FaultKind, cluster: &mut Cluster, begins: bool) {
    let now = cluster.clock.now();
    let add = |count: &mut u32| *count = if begins { *count + 1 } else { count.saturating_sub(1) };
    match kind {
        FaultKind::Pause { node } => {
            let machine = cluster.number(node);
            let machine = &mut cluster.machines[machine];
            machine.unwell = now;
            if begins { machine.stop() } else { machine.go_on(now) }
        }
        FaultKind::Slow { node, every } => {
            let machine = cluster.number(node);
            cluster.machines[machine].unwell = now;
            cluster.machines[machine].set_every(begins.then_some(*every), now);
        }
        FaultKind::Cut { .. } => {
            if begins {
                cut(number, kind, cluster)
            } else {
                mend(number, cluster)
            }
        }
        FaultKind::DegradedLinks { from, to, link } => {
            if begins {
                let layer = Layer { from: ips(from, cluster), to: ips(to, cluster), what: Effect::Worse(link.clone()) };
                cluster.fabric.lay(layer_number(number), layer);
            } else {
                mend(number, cluster);
            }
        }
        FaultKind::Clock { node, jump_ms } => {
            let by = if begins { *jump_ms } else { -jump_ms };
            let number = cluster.number(node);
            cluster.machines[number].skew.fetch_add(by, Ordering::Relaxed);
            cluster.machines[number].was_skewed = true;
        }
        FaultKind::DiskFull { node } => change_disk(node, cluster, |disk| add(&mut disk.full)),
        FaultKind::DiskFails { node } => change_disk(node, cluster, |disk| add(&mut disk.failing)),
        FaultKind::ReadsHang { node } => change_disk(node, cluster, |disk| add(&mut disk.hanging)),
        FaultKind::DiskSlow { node, delay } => change_disk(node, cluster, |disk| {
            disk.delay = if begins { disk.delay + *delay } else { disk.delay.saturating_sub(*delay) };
        }),
        FaultKind::EtcdDown { members } => {
            let numbers = members.iter().filter_map(|name| ETCD_MEMBERS.iter().position(|member| member == name));
            if let Some(etcd) = &cluster.etcd {
                for number in numbers {
                    etcd.set_power(number, !begins);
                }
            }
        }
        FaultKind::EtcdFull {} => {
            if let Some(etcd) = &cluster.etcd {
                etcd.set_full(begins);
            }
        }
        kind => {
            if cluster.data.fault(kind, begins) {
                for name in kind.machines() {
                    cluster.oracle.look_again(cluster.number(name), &*cluster.data);
                }
            }
        }
    }
}

fn change_disk(node: &str, cluster: &Cluster, change: impl FnOnce(&mut Condition)) {
    cluster.machines[cluster.number(node)].disk.change(change);
}

fn ips(names: &[Name], cluster: &Cluster) -> std::collections::BTreeSet<std::net::IpAddr> {
    names.iter().map(|name| cluster.ip(name)).collect()
}

/// The layers of a fault: one for each direction.
fn layer_number(number: usize) -> u64 {
    2 * number as u64
}

fn cut(number: usize, kind: &FaultKind, cluster: &Cluster) {
    let (from, to, one_way) = match kind {
        FaultKind::Cut { from, to, one_way } => (from, to, *one_way),
        FaultKind::Flap { from, to, .. } => (from, to, false),
        _ => return,
    };
    // For a layer, an empty list means all machines; a cut with an empty side has no effect.
    if from.is_empty() || to.is_empty() {
        return;
    }
    let from = ips(from, cluster);
    let to = ips(to, cluster);
    let there = Layer { from: from.clone(), to: to.clone(), what: Effect::Cut };
    cluster.fabric.lay(layer_number(number), there);
    if !one_way {
        cluster.fabric.lay(layer_number(number) + 1, Layer { from: to, to: from, what: Effect::Cut });
    }
}

fn mend(number: usize, cluster: &Cluster) {
    cluster.fabric.lift(layer_number(number));
    cluster.fabric.lift(layer_number(number) + 1);
}
