//! The faults of a drawn script: which kinds it has, when each fault comes, and what it hits.

use std::{ops::Range, time::Duration};

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};

use super::{
    super::{Actor, Cluster, Damage, Fault, FaultKind, Left, Name, Request, RequestKind, Script},
    parts,
};
use crate::model::Link;

/// Shortest and longest time of a fault, in milliseconds: mostly short; sometimes longer than all
/// delays after which nodes act.
const LASTS_MS: Range<u64> = 1_500..12_000;
const LONG_MS: Range<u64> = 12_000..40_000;
const LONG: f64 = 0.15;
/// The time between two faults: mostly short; sometimes long enough for the cluster to become calm.
const SHORT_GAP_MS: Range<u64> = 300..5_000;
const LONG_GAP_MS: Range<u64> = 15_000..30_000;
const LONG_GAP: f64 = 0.2;
/// Time in which a cluster becomes calm.
const CALM_MS: Range<u64> = 14_000..20_000;
/// The first faults come when the cluster may still be forming.
const FIRST_MS: Range<u64> = 300..8_000;
/// Share of the kinds that a script has.
const KINDS: f64 = 0.4;
/// How long after its end a member is removed that does not come back.
const REMOVED: Duration = Duration::from_secs(15);
/// How likely a fault that can last for good does.
const FOR_GOOD: f64 = 0.1;
/// Keys that are updated before a disk loses the write.
const UPDATED: usize = 5;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Crash,
    CrashHalf,
    CrashMost,
    CrashUnsynced,
    CrashEmpty,
    CrashAll,
    Leave,
    Drain,
    Roll,
    Pause,
    Slow,
    Panic,
    Partition,
    OneWay,
    NotTransitive,
    Flap,
    Loss,
    Late,
    Disorder,
    Corruption,
    Narrow,
    Clock,
    DiskFull,
    DiskSlow,
    DiskFails,
    Vanish,
    Appear,
    UpstreamSlow,
    UpstreamDown,
    UpstreamLacks,
    UpstreamHangs,
    UpstreamLimits,
    Change,
    Stranger,
}

const ALL: [Kind; 35] = [
    Kind::Crash,
    Kind::CrashHalf,
    Kind::CrashMost,
    Kind::CrashUnsynced,
    Kind::CrashEmpty,
    Kind::CrashAll,
    Kind::Leave,
    // Twice, because there is more to go wrong.
    Kind::Drain,
    Kind::Drain,
    Kind::Roll,
    Kind::Pause,
    Kind::Slow,
    Kind::Panic,
    Kind::Partition,
    Kind::OneWay,
    Kind::NotTransitive,
    Kind::Flap,
    Kind::Loss,
    Kind::Late,
    Kind::Disorder,
    Kind::Corruption,
    Kind::Narrow,
    Kind::Clock,
    Kind::DiskFull,
    Kind::DiskSlow,
    Kind::DiskFails,
    Kind::Vanish,
    Kind::Appear,
    Kind::UpstreamSlow,
    Kind::UpstreamDown,
    Kind::UpstreamLacks,
    Kind::UpstreamHangs,
    Kind::UpstreamLimits,
    Kind::Change,
    Kind::Stranger,
];

/// Machines that come later do so one by one or all at once.
pub(super) fn joins(rng: &mut StdRng, script: &mut Script) {
    let Cluster { nodes, later, .. } = script.cluster;
    let names: Vec<Name> = (nodes - later + 1..=nodes).map(|number| format!("n{number}")).collect();
    let groups: Vec<Vec<Name>> =
        if rng.random_bool(0.3) { vec![names] } else { names.into_iter().map(|name| vec![name]).collect() };
    for nodes in groups.into_iter().filter(|nodes| !nodes.is_empty()) {
        let at = Duration::from_millis(rng.random_range(0..=script.lasts.as_millis() as u64 * 3 / 4));
        script.faults.push(Fault { at, lasts: None, kind: FaultKind::Join { nodes } });
    }
}

/// Lets some clients read slowly instead of not at all; and in some scripts, lets any actor fail, also with a request in
/// its hands, and nodes come back from a restart with another setting.
pub(super) fn vary(seed: u64, script: &mut Script) {
    use Actor::{Balancer, Catalog, Membership, Refresher, Registry, Router, Updater};
    let mut rng = StdRng::seed_from_u64(seed.rotate_left(48));
    let has_room = script.data.disk_bytes.is_none();
    let observers = script.machines().split_off(script.cluster.nodes);
    for request in &mut script.requests {
        if request.what == RequestKind::HttpStalled && rng.random_bool(0.5) {
            request.what = RequestKind::HttpSteady;
        }
    }
    parts::over_http(seed, script);
    for fault in script.faults.iter_mut().filter(|_| seed.is_multiple_of(4)) {
        match &mut fault.kind {
            FaultKind::Panic { node, .. } => {
                let actors = [Membership, Registry, Balancer, Updater, Router, Refresher, Catalog];
                let node = node.clone();
                let actor = actors[rng.random_range(0..actors.len())];
                let duration = Duration::from_millis(rng.random_range(500..5_000));
                let lasts = rng.random_bool(0.6).then_some(duration);
                fault.lasts = lasts;
                fault.kind = match lasts {
                    Some(_) => FaultKind::LoseRequest { node, actor },
                    None => FaultKind::Panic { node, actor },
                };
            }
            FaultKind::Roll { nodes, replicas, .. } if has_room && rng.random_bool(0.4) => {
                *replicas = Some(rng.random_range(1..=3));
                // They compute owners, too.
                nodes.extend(observers.iter().cloned());
            }
            _ => {}
        }
    }
}

/// Faults of some of the kinds, at any time.
pub(super) fn any(rng: &mut StdRng, script: &mut Script) {
    let kinds: Vec<Kind> = ALL.into_iter().filter(|_| rng.random_bool(KINDS)).collect();
    let end_ms = script.lasts.as_millis() as u64;
    let mut at_ms = rng.random_range(FIRST_MS);
    let mut gone = Gone::default();
    while at_ms < end_ms && !kinds.is_empty() {
        let kind = kinds[rng.random_range(0..kinds.len())];
        let kind = fault_kind(rng, script, kind);
        // A hanging upstream harms others only after a while.
        let is_long = rng.random_bool(LONG) || matches!(kind, FaultKind::UpstreamHangs { .. });
        let lasts_ms = if is_long { rng.random_range(LONG_MS) } else { rng.random_range(LASTS_MS) };
        let for_good = rng.random_bool(FOR_GOOD);
        let at = Duration::from_millis(at_ms);
        if gone.leaves_enough(script, &kind, at, Duration::from_millis(lasts_ms)) {
            let lasts = (!kind.is_momentary()).then_some(Duration::from_millis(lasts_ms));
            script.faults.push(Fault { at, lasts, kind });
            make_permanent(script, for_good);
        }
        let gap = if rng.random_bool(LONG_GAP) { LONG_GAP_MS } else { SHORT_GAP_MS };
        at_ms += rng.random_range(gap);
    }
    script.faults.sort_by_key(|fault| fault.at);
}

/// Disks that damage data in this way, and nodes that read all their data soon enough to find it within a run.
pub(super) fn rot(rng: &mut StdRng, script: &mut Script, how: Damage) {
    script.node.scrub_interval = Duration::from_millis(rng.random_range(5_000..20_000));
    for _ in 0..rng.random_range(1..=4) {
        let at = Duration::from_millis(rng.random_range(FIRST_MS.start..=script.lasts.as_millis() as u64));
        let node = one(rng, script);
        let keys = keys(rng, script);
        if how == Damage::Lost {
            // What is lost is a write that has changed something.
            let before = |ms| at.saturating_sub(Duration::from_millis(ms));
            script.faults.push(Fault {
                at: before(6_000),
                lasts: None,
                kind: FaultKind::Change { keys: keys.clone() },
            });
            let update = |key: &String| Request {
                at: before(5_000),
                node: node.clone(),
                key: key.clone(),
                what: RequestKind::Update,
            };
            script.requests.extend(keys.iter().take(UPDATED).map(update));
        }
        script.faults.push(Fault { at, lasts: None, kind: FaultKind::Rot { node, keys, how } });
    }
    script.faults.sort_by_key(|fault| fault.at);
    script.requests.sort_by_key(|request| request.at);
}

/// Machines that go and return, one fault after the other, each in a calm cluster.
pub(super) fn absences(rng: &mut StdRng, script: &mut Script) {
    let kinds =
        [Kind::Crash, Kind::CrashHalf, Kind::CrashHalf, Kind::CrashMost, Kind::CrashMost, Kind::Leave, Kind::Roll];
    let mut at_ms = rng.random_range(CALM_MS);
    while Duration::from_millis(at_ms) < script.lasts {
        let kind = kinds[rng.random_range(0..kinds.len())];
        let kind = fault_kind(rng, script, kind);
        let lasts_ms = rng.random_range(LASTS_MS.start..LONG_MS.end * 3 / 4);
        let lasts = (!kind.is_momentary()).then_some(Duration::from_millis(lasts_ms));
        script.faults.push(Fault { at: Duration::from_millis(at_ms), lasts, kind });
        at_ms += lasts_ms + rng.random_range(CALM_MS);
    }
}

/// Makes the last fault permanent, if that leaves a core whose members all nodes can tell.
fn make_permanent(script: &mut Script, for_good: bool) {
    let Some(fault) = script.faults.last_mut().filter(|_| for_good) else { return };
    let lasts = fault.lasts;
    match &mut fault.kind {
        FaultKind::Crash { .. } | FaultKind::Leave { .. } | FaultKind::Pause { .. } => fault.lasts = None,
        _ => return,
    }
    if script.core().iter().filter(|name| name.starts_with('n')).count() < script.cluster.nodes.div_ceil(2) {
        script.faults.last_mut().expect("it was there above").lasts = lasts;
        return;
    }
    // Operators remove such members from the list.
    let gone = script.faults.last().expect("it was there above");
    if let FaultKind::Crash { nodes, .. } = &gone.kind {
        let remove = |node: &Name| {
            let at = (gone.at + REMOVED).min(script.lasts);
            Fault { at, lasts: None, kind: FaultKind::Remove { node: node.clone() } }
        };
        let removals: Vec<Fault> = nodes.iter().map(remove).collect();
        script.faults.extend(removals);
    }
}

/// Machines that are away, and until when: never more than half of them at once, for the others
/// would only wait.
#[derive(Default)]
struct Gone(Vec<(Duration, Name)>);

impl Gone {
    fn leaves_enough(&mut self, script: &Script, kind: &FaultKind, at: Duration, lasts: Duration) -> bool {
        let away = match kind {
            FaultKind::Crash { nodes, .. } | FaultKind::Leave { nodes } | FaultKind::Drain { nodes } => nodes,
            FaultKind::Pause { node } => std::slice::from_ref(node),
            _ => return true,
        };
        self.0.retain(|(until, _)| *until > at);
        // Most nodes at once are a mass failure, which is a case of its own.
        let most = away.len() * 2 > script.cluster.nodes && self.0.is_empty();
        if !most && (self.0.len() + away.len()) * 2 > script.cluster.nodes {
            return false;
        }
        self.0.extend(away.iter().map(|name| (at + lasts, name.clone())));
        true
    }
}

fn fault_kind(rng: &mut StdRng, script: &Script, kind: Kind) -> FaultKind {
    let node = one(rng, script);
    let ms = |rng: &mut StdRng, range: Range<u64>| Duration::from_millis(rng.random_range(range));
    let everywhere = rng.random_bool(0.5);
    let weather = |rng: &mut StdRng, link: Link| {
        let from = if everywhere { Vec::new() } else { vec![one(rng, script)] };
        FaultKind::DegradedLinks { from, to: Vec::new(), link }
    };
    match kind {
        Kind::Crash => FaultKind::Crash { nodes: some(rng, script), disk: Left::Kept },
        // Half of them are as many as can go without a mass failure.
        Kind::CrashHalf | Kind::CrashMost => {
            let mut nodes = nodes(script);
            nodes.shuffle(rng);
            nodes.truncate(script.cluster.nodes / 2 + usize::from(kind == Kind::CrashMost));
            FaultKind::Crash { nodes, disk: Left::Kept }
        }
        Kind::CrashUnsynced => FaultKind::Crash { nodes: some(rng, script), disk: Left::Synced },
        Kind::CrashEmpty => FaultKind::Crash { nodes: vec![node], disk: Left::Nothing },
        Kind::CrashAll => FaultKind::Crash { nodes: nodes(script), disk: Left::Synced },
        Kind::Leave => FaultKind::Leave { nodes: vec![node] },
        Kind::Drain => FaultKind::Drain { nodes: some(rng, script) },
        Kind::Roll => {
            let mut nodes = nodes(script);
            nodes.shuffle(rng);
            FaultKind::Roll { nodes, replicas: None, weight: None }
        }
        Kind::Pause => FaultKind::Pause { node },
        Kind::Slow => FaultKind::Slow { node, every: ms(rng, 20..400) },
        Kind::Panic => {
            let actors = [Actor::Membership, Actor::Registry, Actor::Balancer, Actor::Updater, Actor::Router];
            FaultKind::Panic { node, actor: actors[rng.random_range(0..actors.len())] }
        }
        Kind::Partition | Kind::OneWay => {
            let (from, to) = parts(rng, script);
            FaultKind::Cut { from, to, one_way: kind == Kind::OneWay }
        }
        Kind::NotTransitive => FaultKind::Cut { from: vec![node], to: vec![one(rng, script)], one_way: false },
        Kind::Flap => {
            let (from, to) = parts(rng, script);
            FaultKind::Flap { from, to, every: ms(rng, 100..2_500) }
        }
        Kind::Loss => {
            let loss = rng.random_range(0.02..0.25);
            let duplication = rng.random_range(0.0..0.1);
            weather(rng, Link { loss, duplication, ..Link::default() })
        }
        Kind::Late => {
            let latency = ms(rng, 5..150);
            let jitter = ms(rng, 0..100);
            weather(rng, Link { latency, jitter, ..Link::default() })
        }
        Kind::Disorder => {
            let reordering = rng.random_range(0.05..0.5);
            let duplication = rng.random_range(0.0..0.2);
            weather(rng, Link { reordering, duplication, ..Link::default() })
        }
        Kind::Corruption => {
            let corruption = rng.random_range(0.005..0.1);
            weather(rng, Link { corruption, ..Link::default() })
        }
        Kind::Narrow => {
            let bytes_per_second = rng.random_range(20_000..500_000);
            weather(rng, Link { bytes_per_second, ..Link::default() })
        }
        Kind::Clock => {
            let far = if rng.random_bool(0.2) { 365 * 24 * 3_600_000 } else { 60_000 };
            FaultKind::Clock { node, jump_ms: rng.random_range(-far..far) }
        }
        Kind::DiskFull => FaultKind::DiskFull { node },
        Kind::DiskSlow => FaultKind::DiskSlow { node, delay: ms(rng, 50..3_000) },
        Kind::DiskFails => FaultKind::DiskFails { node },
        Kind::Vanish => FaultKind::Vanish { node, keys: keys(rng, script) },
        Kind::Appear => FaultKind::Appear { node, keys: keys(rng, script) },
        Kind::UpstreamSlow => FaultKind::UpstreamSlow { delay: ms(rng, 500..4_000) },
        Kind::UpstreamDown => FaultKind::UpstreamDown {},
        Kind::UpstreamLacks => FaultKind::UpstreamLacks { keys: keys(rng, script) },
        Kind::UpstreamHangs => {
            // One host of two: those of even and of odd numbers.
            let host = rng.random_range(0..2);
            let all = (0..script.data.keys).filter(|number| number % 2 == host);
            FaultKind::UpstreamHangs { keys: all.map(|number| format!("key/{number}")).collect() }
        }
        Kind::UpstreamLimits => FaultKind::UpstreamLimits { keys: keys(rng, script), after: ms(rng, 6_000..11_000) },
        Kind::Change => FaultKind::Change { keys: keys(rng, script) },
        Kind::Stranger => {
            let name = if rng.random_bool(0.5) { node } else { "stranger".into() };
            FaultKind::Stranger { name, certificate: rng.random_bool(0.7) }
        }
    }
}

pub(super) fn nodes(script: &Script) -> Vec<Name> {
    (1..=script.cluster.nodes).map(|number| format!("n{number}")).collect()
}

fn one(rng: &mut StdRng, script: &Script) -> Name {
    format!("n{}", rng.random_range(1..=script.cluster.nodes))
}

/// Draws mostly one machine; sometimes two at the same moment.
fn some(rng: &mut StdRng, script: &Script) -> Vec<Name> {
    let mut all = nodes(script);
    all.shuffle(rng);
    all.truncate(if rng.random_bool(0.2) { 2 } else { 1 });
    all
}

/// Divides all machines, with the clients, into two parts, neither empty.
fn parts(rng: &mut StdRng, script: &Script) -> (Vec<Name>, Vec<Name>) {
    let mut all = script.machines();
    all.shuffle(rng);
    let size = rng.random_range(1..all.len().max(2));
    let rest = all.split_off(size.min(all.len()));
    (all, rest)
}

fn keys(rng: &mut StdRng, script: &Script) -> Vec<String> {
    let mut all: Vec<String> = (0..script.data.keys).map(|number| format!("key/{number}")).collect();
    all.shuffle(rng);
    let half = (script.data.keys / 2).max(1);
    all.truncate(rng.random_range(1..=half));
    all
}
