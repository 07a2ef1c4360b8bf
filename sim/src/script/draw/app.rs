//! Draws the faults for an application. Its nodes have default settings.

use std::time::Duration;

use rand::{
    RngExt, SeedableRng,
    rngs::StdRng,
    seq::{IndexedRandom, SliceRandom},
};

use super::{aimed, one_fault, parts::ms, pods, stalls};
use crate::{
    model::Link,
    script::{BuiltinApp, Cluster, ETCD_MEMBERS, Fault, FaultKind, Left, Name, Script, Sickness, SicknessKind},
};

/// The time in which the cluster forms, before the first fault.
const FORMING: Duration = Duration::from_secs(5);
/// Long enough for the backoff of a crashing handler to leave calm periods, after the other faults have ended.
const BACKLOG_LASTS: Duration = Duration::from_secs(120);

/// Long enough for several machines to step aside, and for a grace period after that.
const STALLS_LAST: Duration = Duration::from_secs(65);

/// The faults under which an [`App`](crate::App) runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Faults {
    /// Deployments, scale-ups, crashes, pauses, slow machines, partitions, bad links, wrong clocks, failing disks and a failing database. Each seed has some
    /// of these kinds. Some faults come just before or after a write or a reply.
    #[default]
    All,
    /// Only joins, graceful stops and rolling restarts.
    Deployments,
    /// One broken or slow machine, link or database connection at a time, to check that the others stay available; see
    /// [`Env::is_healthy_since`](crate::Env::is_healthy_since). A run takes at least 70 simulated seconds.
    OneAtATime,
}

/// What an application says about its scripts.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AppShape {
    /// The machines that run from the start. Up to two more join.
    pub(crate) machines: usize,
    pub(crate) lasts: Duration,
    pub(crate) faults: Faults,
    /// Whether every script has a rolling restart.
    pub(crate) has_upgrade: bool,
    has_etcd: bool,
    is_builtin: bool,
}

impl Default for AppShape {
    fn default() -> Self {
        Self {
            machines: 3,
            lasts: Duration::from_secs(45),
            faults: Faults::All,
            has_upgrade: false,
            has_etcd: false,
            is_builtin: false,
        }
    }
}

/// What to draw for a built-in application.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct BuiltinShape {
    /// Whether there is one fault at a time.
    pub has_one_fault: bool,
    /// Whether the nodes coordinate through etcd.
    pub has_etcd: bool,
}

/// Returns the script of a seed for a built-in application.
#[must_use]
pub fn draw_builtin(app: BuiltinApp, seed: u64) -> Script {
    draw_builtin_as(app, seed, BuiltinShape::default())
}

/// Like [`draw_builtin`], with another shape.
#[must_use]
pub fn draw_builtin_as(app: BuiltinApp, seed: u64, wanted: BuiltinShape) -> Script {
    if app == BuiltinApp::Pods {
        return pods::draw(seed);
    }
    let rng = &mut StdRng::seed_from_u64(seed.rotate_left(43));
    let faults = match rng.random_bool(0.15) {
        _ if wanted.has_one_fault => Faults::OneAtATime,
        true => Faults::Deployments,
        false => Faults::All,
    };
    let shape = AppShape {
        machines: rng.random_range(3..=4),
        faults,
        has_etcd: wanted.has_etcd,
        is_builtin: true,
        ..AppShape::default()
    };
    let name = format!("{app:?}{}", if wanted.has_etcd { "-etcd" } else { "" }).to_lowercase();
    let mut script = Script { app: Some(app), ..draw_timed(seed, &shape, name) };
    if !wanted.has_one_fault {
        vary_builtin(rng, &shape, &mut script);
    }
    if app == BuiltinApp::Backlog {
        script.cluster.pods = rng.random_bool(0.5);
        script.lasts = BACKLOG_LASTS;
    } else if app != BuiltinApp::Packages {
        script.cluster.pods = rng.random_bool(0.5);
        script.cluster.upgrade = !wanted.has_one_fault && rng.random_bool(0.15);
        // Most guarantees of caches and of actors in memory need a time without faults.
        let is_durable =
            matches!(app, BuiltinApp::Durable | BuiltinApp::Messages | BuiltinApp::Watch | BuiltinApp::Signups);
        if faults == Faults::All && rng.random_bool(if is_durable { 0.7 } else { 0.25 }) {
            aimed::add(seed, &mut script);
        }
        if !is_durable && faults == Faults::All && !wanted.has_etcd && rng.random_bool(0.3) {
            script.lasts = STALLS_LAST;
            only_stall(rng.random_range(2..=4), rng, &mut script);
        }
    }
    script
}

/// Replaces all faults with stalls, in a cluster of `machines` nodes. The stalls must lose no actor's state and no invalidation.
fn only_stall(machines: usize, rng: &mut StdRng, script: &mut Script) {
    script.cluster.nodes = machines;
    script.cluster.later = 0;
    script.cluster.upgrade = false;
    script.sicknesses.clear();
    script.triggers.clear();
    script.faults = stalls::draw(rng, script.machines(), script.lasts * 9 / 10);
}

fn vary_builtin(rng: &mut StdRng, shape: &AppShape, script: &mut Script) {
    if rng.random_bool(0.6) {
        // A retransmission lets a message arrive after several later ones on other links.
        script.network.loss = 0.04;
    }
    if rng.random_bool(0.15) {
        // Some guarantees hold only if a pause is the only fault.
        let kind = FaultKind::Pause { node: format!("n{}", rng.random_range(1..=shape.machines)) };
        script.faults.retain(|fault| matches!(fault.kind, FaultKind::Join { .. }));
        script.faults.push(Fault { at: ms(rng, 10_000..30_000), lasts: Some(ms(rng, 1_000..10_000)), kind });
    }
}

/// Returns the script of a seed.
pub(crate) fn draw_app(seed: u64, shape: &AppShape) -> Script {
    let mut script = draw_timed(seed, shape, "app".to_owned());
    // A deployment keeps the data folders, so that it loses nothing of a provider either.
    script.cluster.pods = shape.faults != Faults::Deployments && StdRng::seed_from_u64(seed).random_bool(0.4);
    if shape.faults == Faults::All {
        aimed::add(seed, &mut script);
        let rng = &mut StdRng::seed_from_u64(seed.rotate_left(47));
        if shape.machines > 1 && !shape.has_upgrade && script.lasts >= 4 * FORMING && rng.random_bool(0.08) {
            only_stall(shape.machines, rng, &mut script);
        }
    }
    script
}

/// Returns a script whose faults come at fixed times.
fn draw_timed(seed: u64, shape: &AppShape, name: String) -> Script {
    let mut rng = StdRng::seed_from_u64(seed.rotate_left(41));
    let script = Script {
        name,
        about: format!("drawn from seed {seed}"),
        seed: Some(seed),
        lasts: shape.lasts,
        cluster: Cluster { nodes: shape.machines, etcd: shape.has_etcd, plaintext: true, ..Cluster::default() },
        network: Link { latency: ms(&mut rng, 1..6), jitter: ms(&mut rng, 0..20), ..Link::default() },
        ..Script::default()
    };
    let mut draft = Draft { rng, script };
    if shape.faults == Faults::OneAtATime {
        one_fault::add(seed, !shape.is_builtin, &mut draft.rng, &mut draft.script);
        if shape.has_upgrade {
            let mut nodes = draft.script.machines();
            nodes.truncate(shape.machines);
            let kind = FaultKind::Roll { nodes, replicas: None, weight: None };
            draft.script.faults.push(Fault { at: FORMING / 2, lasts: None, kind });
        }
        return draft.script;
    }
    if shape.faults == Faults::Deployments || shape.has_upgrade || draft.rng.random_bool(0.4) {
        draft.deploy(shape.has_upgrade);
    }
    if shape.faults == Faults::All {
        draft.sometimes(0.4, Draft::crash);
        draft.sometimes(0.35, Draft::pause);
        draft.sometimes(0.35, Draft::break_network);
        draft.sometimes(0.25, Draft::change_clock);
        draft.sometimes(0.15, Draft::break_disk);
        draft.sometimes(0.6, Draft::break_database);
        if shape.has_etcd {
            draft.sometimes(0.4, Draft::break_etcd);
        }
        if draft.rng.random_bool(0.2) {
            draft.stall();
        }
        if draft.rng.random_bool(0.2) {
            draft.scale_up();
        }
    }
    draft.script.faults.sort_by_key(|fault| fault.at);
    draft.script
}

struct Draft {
    rng: StdRng,
    script: Script,
}

impl Draft {
    fn sometimes(&mut self, probability: f64, add: fn(&mut Self)) {
        if self.rng.random_bool(probability) {
            for _ in 0..self.rng.random_range(1..=3) {
                add(self);
            }
        }
    }

    fn deploy(&mut self, must_roll: bool) {
        let first = self.script.cluster.nodes;
        // One machine stays while another one restarts.
        if first > 2 && self.rng.random_bool(0.6) {
            let nodes = self.some_machines(first - 2);
            let kind = if self.rng.random() { FaultKind::Leave { nodes } } else { FaultKind::Drain { nodes } };
            self.add(kind);
        }
        let later = self.rng.random_range(0..=2);
        self.script.cluster.later = later;
        self.script.cluster.nodes += later;
        for node in self.script.machines().split_off(first) {
            self.add(FaultKind::Join { nodes: vec![node] });
        }
        if must_roll || self.script.faults.is_empty() || self.rng.random_bool(0.6) {
            let mut nodes = self.script.machines();
            nodes.shuffle(&mut self.rng);
            self.add(FaultKind::Roll { nodes, replicas: None, weight: None });
        }
    }

    fn crash(&mut self) {
        let most = if self.rng.random_bool(0.2) { self.script.cluster.nodes } else { 1 };
        let nodes = self.some_machines(most);
        let disk = [Left::Kept, Left::Synced, Left::Nothing][self.rng.random_range(0..3)];
        self.add(FaultKind::Crash { nodes, disk });
    }

    fn pause(&mut self) {
        let node = self.machine();
        let every = ms(&mut self.rng, 50..600);
        let kind = if self.rng.random_bool(0.8) { FaultKind::Pause { node } } else { FaultKind::Slow { node, every } };
        self.add(kind);
    }

    /// Makes one machine run rarely, for long enough to step aside.
    fn stall(&mut self) {
        let kind = FaultKind::Slow { node: self.machine(), every: ms(&mut self.rng, one_fault::STALL_MS) };
        let lasts = Some(ms(&mut self.rng, 5_000..30_000));
        let at = self.moment();
        self.script.faults.push(Fault { at, lasts, kind });
    }

    /// Makes two machines join at once, in place of those that join one by one. They prefer a moment at which another one is held up.
    fn scale_up(&mut self) {
        let cluster = &mut self.script.cluster;
        let first = cluster.nodes - cluster.later;
        cluster.later = 2;
        cluster.nodes = first + 2;
        let faults = &mut self.script.faults;
        faults.retain(|fault| !matches!(fault.kind, FaultKind::Join { .. }));
        let held_up =
            faults.iter().rfind(|fault| matches!(fault.kind, FaultKind::Pause { .. } | FaultKind::Slow { .. }));
        let at = held_up.map(|fault| fault.at).unwrap_or_else(|| self.moment());
        let nodes = self.script.machines().split_off(first);
        self.script.faults.push(Fault { at, lasts: None, kind: FaultKind::Join { nodes } });
    }

    fn break_network(&mut self) {
        let from = self.some_machines(self.script.cluster.nodes.div_ceil(2));
        let mut to = self.script.machines();
        to.retain(|name| !from.contains(name));
        let rng = &mut self.rng;
        let kind = match rng.random_range(0..7) {
            0 => FaultKind::Flap { from, to, every: ms(rng, 300..3_000) },
            1 => {
                let link = Link { jitter: ms(rng, 0..200), loss: rng.random_range(0.0..0.3), ..Link::default() };
                FaultKind::DegradedLinks { from, to, link }
            }
            2 => FaultKind::Cut { from, to: to.into_iter().take(1).collect(), one_way: false },
            3 => FaultKind::Cut { from, to, one_way: true },
            _ => FaultKind::Cut { from, to, one_way: false },
        };
        self.add(kind);
    }

    fn break_etcd(&mut self) {
        let members = ETCD_MEMBERS.map(Name::from).to_vec();
        let node = self.machine();
        let kind =
            if self.rng.random() { FaultKind::EtcdDown { members } } else { FaultKind::cut_off(&node, members, false) };
        self.add(kind);
    }

    fn change_clock(&mut self) {
        let kind = FaultKind::Clock { node: self.machine(), jump_ms: self.rng.random_range(-120_000..120_000) };
        self.add(kind);
    }

    fn break_disk(&mut self) {
        let node = self.machine();
        let kind = match self.rng.random_range(0..3) {
            0 => FaultKind::DiskFull { node },
            1 => FaultKind::DiskFails { node },
            _ => FaultKind::DiskSlow { node, delay: ms(&mut self.rng, 10..300) },
        };
        self.add(kind);
    }

    fn break_database(&mut self) {
        let kind = match self.rng.random_range(0..4) {
            0 => SicknessKind::DatabaseSlow { delay: ms(&mut self.rng, 50..1_500) },
            1 => SicknessKind::DatabaseHangs {},
            2 => SicknessKind::DatabaseRefuses {},
            _ => SicknessKind::DatabaseLosesReplies {},
        };
        let nodes = if self.rng.random_bool(0.4) { vec![self.machine()] } else { self.script.machines() };
        let at = self.moment();
        let lasts = Some(ms(&mut self.rng, 2_000..15_000));
        self.script.sicknesses.extend(nodes.into_iter().map(|node| Sickness { at, lasts, node, kind }));
    }

    fn add(&mut self, kind: FaultKind) {
        let longest_ms = if self.rng.random_bool(0.15) { 25_000 } else { 8_000 };
        let duration = ms(&mut self.rng, 500..longest_ms);
        let lasts = (!kind.is_momentary()).then_some(duration);
        let at = self.moment();
        self.script.faults.push(Fault { at, lasts, kind });
    }

    fn moment(&mut self) -> Duration {
        let last = self.script.lasts * 4 / 5;
        let first = FORMING.min(last);
        ms(&mut self.rng, first.as_millis() as u64..last.as_millis() as u64 + 1)
    }

    fn machine(&mut self) -> Name {
        self.script.machines().choose(&mut self.rng).expect("a cluster has machines").clone()
    }

    fn some_machines(&mut self, most: usize) -> Vec<Name> {
        let mut machines = self.script.machines();
        machines.shuffle(&mut self.rng);
        machines.truncate(self.rng.random_range(1..=most));
        machines
    }
}
