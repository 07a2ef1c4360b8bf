//! Scripts whose steps are always the same, while times, nodes and limits are drawn. They need settings that other scripts
//! leave at their defaults, or several steps at certain moments. One run of each shows most of what it can, so seeds take them
//! in turn.

use std::{ops::Range, time::Duration};

use datad_gossip::{
    config::{OriginLimit, RefreshPolicy},
    internal::limits::Limits,
};
use rand::{
    RngExt,
    rngs::StdRng,
    seq::{IndexedRandom, SliceRandom},
};

use super::{
    super::{Data, Fault, FaultKind, Left, Measured, Request, RequestKind, Script, Traffic},
    faults,
    parts::{CALM_MS, ms, names},
};

/// Adds faults and requests to a script.
type Stage = fn(&mut StdRng, &mut Script);

/// The last of this number of seeds has a staged script.
const EVERY: u64 = 12;
/// All of them, with their names.
const ALL: [(&str, Stage); 7] = [
    ("refreshes", refreshes),
    ("replicas", replicas),
    ("giving up", giving_up),
    ("patience", patience),
    ("races", races),
    ("downloads", downloads),
    ("restarts", restarts),
];

/// The name of the staged script of this seed, if it has one.
pub(super) fn of(seed: u64) -> Option<&'static str> {
    (seed % EVERY == EVERY - 1).then(|| turn(seed).0)
}

/// A seed for each staged script, in their order, from `first` on.
pub(in crate::script) fn seeds(first: u64) -> Vec<u64> {
    let round = EVERY * ALL.len() as u64;
    (first..).filter(|seed| of(*seed).is_some()).skip_while(|seed| seed % round >= EVERY).take(ALL.len()).collect()
}

/// Adds the faults and requests of the staged script of this seed.
pub(super) fn draw(rng: &mut StdRng, seed: u64, script: &mut Script) {
    turn(seed).1(rng, script);
    let lasts = script.lasts;
    script.requests.retain(|request| request.at < lasts);
}

fn turn(seed: u64) -> (&'static str, Stage) {
    ALL[(seed / EVERY) as usize % ALL.len()]
}

/// Some keys change all the time and others never. The upstream deletes some, and one of these comes back for a while.
fn refreshes(rng: &mut StdRng, script: &mut Script) {
    quick(script, 12);
    let mut policy = RefreshPolicy::every(ms(rng, 4_000..6_000));
    policy.min = Some(ms(rng, 2_500..4_000));
    policy.max = Some(ms(rng, 6_000..8_000));
    script.node.refresh = [(String::new(), policy)].into();
    script.node.drop_deleted = if rng.random_bool(0.8) { ms(rng, 11_000..16_000) } else { Duration::ZERO };
    for second in 1..script.lasts.as_secs() {
        fault(script, Duration::from_secs(second), None, FaultKind::Change { keys: names(0..4) });
    }
    ask(rng, script, Duration::from_secs(8), 8..9, RequestKind::Pin);
    let at = ms(rng, CALM_MS);
    let lasts = script.lasts;
    fault(script, at, Some(lasts), FaultKind::UpstreamLacks { keys: names(8..10) });
    // Long enough for a refresh to notice it, and too short for the key to go.
    let short = Duration::from_secs(10);
    fault(script, at, Some(short), FaultKind::UpstreamLacks { keys: names(10..12) });
    fault(script, at + 2 * short + ms(rng, 0..4_000), Some(lasts), FaultKind::UpstreamLacks { keys: names(10..11) });
}

/// Prefixes within each other set numbers of replicas. A node is lost, and then nodes get a lower number for all other keys:
/// some of them long before the others.
fn replicas(rng: &mut StdRng, script: &mut Script) {
    quick(script, 30);
    let mut counts = [1, 2, 3];
    counts.shuffle(rng);
    script.node.prefix_replicas = ["key/2", "key/22", "key/1"].map(str::to_owned).into_iter().zip(counts).collect();
    script.node.replicas = 3;
    script.node.repair_delay = ms(rng, 4_000..7_000);
    let mut nodes = faults::nodes(script);
    nodes.shuffle(rng);
    let lasts = script.lasts;
    let kind = FaultKind::Crash { nodes: nodes[..1].to_vec(), disk: Left::Kept };
    fault(script, lasts.mul_f64(0.2), Some(lasts.mul_f64(0.25)), kind);
    let mut later = nodes.split_off(nodes.len().div_ceil(2));
    let replicas = Some(rng.random_range(1..=2));
    // Observers compute owners, too.
    later.extend(script.machines().split_off(script.cluster.nodes));
    for (share, nodes) in [(0.6, nodes), (0.95, later)] {
        fault(script, lasts.mul_f64(share), None, FaultKind::Roll { nodes, replicas, weight: None });
    }
}

/// The disk of a node fills up while clients use a few of its keys. Later, it drains while new keys wait in its queue, and
/// perhaps just after another node has died.
fn giving_up(rng: &mut StdRng, script: &mut Script) {
    let used = 0..12;
    let held = 50;
    let cold = 50..80;
    quick(script, cold.end);
    script.data.held = Some(held);
    script.data.fetch_max = ms(rng, 1_000..2_000);
    script.traffic = None;
    script.node.replicas = 2;
    script.node.updaters = 1;
    script.node.request_timeout = Duration::from_secs(60);
    let mut nodes = faults::nodes(script);
    nodes.shuffle(rng);
    let node = nodes.remove(0);
    for (key, second) in names(used).into_iter().flat_map(|key| (8..20).map(move |second| (key.clone(), second))) {
        let at = Duration::from_secs(second);
        script.requests.push(Request { at, node: node.clone(), key, what: RequestKind::Get });
    }
    fault(script, ms(rng, CALM_MS), Some(ms(rng, 6_000..12_000)), FaultKind::DiskFull { node: node.clone() });
    let at = ms(rng, 40_000..44_000);
    ask(rng, script, at - Duration::from_millis(300), cold, RequestKind::Get);
    fault(script, at, Some(ms(rng, 10_000..15_000)), FaultKind::Drain { nodes: vec![node.clone()] });
    if rng.random_bool(0.6) {
        nodes.truncate(1);
        fault(
            script,
            at - ms(rng, 1..100),
            Some(ms(rng, 15_000..20_000)),
            FaultKind::Crash { nodes, disk: Left::Kept },
        );
    }
    let at = at + ms(rng, 500..900);
    script.requests.push(Request { at, node, key: "key/0".into(), what: RequestKind::HttpReady });
}

/// A node is dead, and the others wait long before they replace it. Meanwhile they are restarted.
fn patience(rng: &mut StdRng, script: &mut Script) {
    quick(script, 30);
    script.node.replicas = 2;
    script.node.repair_delay = ms(rng, 45_000..60_000);
    let mut nodes = faults::nodes(script);
    nodes.shuffle(rng);
    let mut at = ms(rng, CALM_MS);
    let dead = nodes.split_off(nodes.len() - 1);
    fault(script, at, Some(script.lasts), FaultKind::Crash { nodes: dead, disk: Left::Kept });
    for node in nodes {
        let lasts = ms(rng, 2_000..4_000);
        at += ms(rng, CALM_MS) + lasts;
        fault(script, at, Some(lasts), FaultKind::Leave { nodes: vec![node] });
    }
}

/// The upstream changes while nodes ask it, or just after. Then it hangs, and clients go away while their keys wait.
fn races(rng: &mut StdRng, script: &mut Script) {
    let held = 10..16;
    let new = 16..19;
    let changing = 20..30;
    let hanging = 30..40;
    quick(script, hanging.end);
    script.data.held = Some(held.end);
    script.data.fetch_max = ms(rng, 1_500..2_500);
    script.traffic = None;
    script.cluster.ranges = true;
    let mut limit = OriginLimit::default();
    limit.concurrency = Some(1);
    let node = &mut script.node;
    node.updaters = 4;
    node.origin_limits = [("key/3".into(), limit)].into();
    node.not_found_ttl = Some(ms(rng, 15_000..25_000));
    node.request_timeout = ms(rng, 10_000..12_000);
    node.fetch_stall_timeout = ms(rng, 8_000..10_000);
    node.update_timeout = Duration::from_secs(120);
    let mut at = ms(rng, CALM_MS);
    fault(script, at, Some(Duration::from_secs(3)), FaultKind::UpstreamLacks { keys: names(new.clone()) });
    ask(rng, script, at, new.clone(), RequestKind::Get);
    at += Duration::from_secs(7);
    ask(rng, script, at, new, RequestKind::Update);
    let races = changing.map(|number| (number, [RequestKind::Get, RequestKind::Update]));
    for (number, kinds) in races.chain(held.map(|number| (number, [RequestKind::HttpNewest; 2]))) {
        for what in kinds {
            fault(script, at, None, FaultKind::Change { keys: names(number..number + 1) });
            ask(rng, script, at, number..number + 1, what);
            at += ms(rng, 200..800);
        }
    }
    at += Duration::from_secs(3);
    fault(script, at, Some(script.lasts), FaultKind::UpstreamHangs { keys: names(hanging.clone()) });
    ask(rng, script, at, hanging.start..hanging.start + 2, RequestKind::Get);
    ask(rng, script, at + Duration::from_secs(1), hanging, RequestKind::HttpGivenUp);
}

/// Clients download long values slowly, while three nodes die one after the other.
fn downloads(rng: &mut StdRng, script: &mut Script) {
    let keys = 8;
    let bytes = 600_000;
    quick(script, keys);
    script.data.measured = vec![Measured { bytes: bytes as u64, fetch: Duration::ZERO }; keys];
    script.data.value_bytes_max = bytes;
    script.node.replicas = 3;
    // What a client has not read is still at the holder.
    let least = Limits::chosen(|_, least, _| least);
    script.limits.stream_window_bytes = least.stream_window_bytes;
    script.limits.hold_back_bytes = least.hold_back_bytes;
    let mut at = ms(rng, CALM_MS);
    // An observer has no copy of its own.
    let download = |key| Request { at, node: "c1".into(), key, what: RequestKind::GetSlowly };
    script.requests.extend(names(0..keys).into_iter().cycle().take(3 * keys).map(download));
    let mut nodes = faults::nodes(script);
    nodes.shuffle(rng);
    for node in nodes.into_iter().take(3) {
        at += ms(rng, 300..600);
        let lasts = ms(rng, 800..1_300);
        fault(script, at, Some(lasts), FaultKind::Crash { nodes: vec![node], disk: Left::Kept });
        at += lasts;
    }
    let at = at + ms(rng, CALM_MS);
    ask(rng, script, at, 0..2, RequestKind::HttpSteady);
}

/// All nodes start again while the upstream is down and pinned keys are missing. Later most of them die, and all but one of
/// these come back. Clients that have the data already, and others, ask at the same moment.
fn restarts(rng: &mut StdRng, script: &mut Script) {
    let held = 16;
    let pinned = 16..20;
    quick(script, pinned.end);
    script.data.held = Some(held);
    script.traffic = None;
    script.node.replicas = 2;
    script.node.repair_delay = ms(rng, 3_000..6_000);
    script.node.mass_failure_pause = Duration::from_secs(600);
    for second in (6..script.lasts.as_secs()).step_by(3).map(Duration::from_secs) {
        fault(script, second, None, FaultKind::Change { keys: names(0..1) });
        ask(rng, script, second, 0..1, RequestKind::Update);
        for what in [RequestKind::HttpIfChanged, RequestKind::Http1].repeat(3) {
            let at = second + ms(rng, 0..300);
            ask(rng, script, at, 0..2, what);
        }
    }
    let mut nodes = faults::nodes(script);
    let crash = |nodes| FaultKind::Crash { nodes, disk: Left::Synced };
    let mut at = ms(rng, CALM_MS);
    fault(script, at, Some(Duration::from_secs(12)), FaultKind::UpstreamDown {});
    ask(rng, script, at, pinned, RequestKind::Pin);
    fault(script, at + ms(rng, 1_000..4_000), Some(ms(rng, 1_500..3_000)), crash(nodes.clone()));
    // One update follows another that fails.
    for _ in 0..2 {
        ask(rng, script, at + Duration::from_secs(11), 4..8, RequestKind::Update);
    }
    nodes.shuffle(rng);
    nodes.truncate(nodes.len() / 2 + 1);
    at += Duration::from_secs(20);
    fault(script, at, None, crash(nodes.split_off(nodes.len() - 1)));
    fault(script, at, Some(ms(rng, 4_000..8_000)), crash(nodes));
}

/// Small values that are on their owners, an upstream that answers at once, and few requests.
fn quick(script: &mut Script, keys: usize) {
    script.cluster.clients = 1;
    let fetch_max = Duration::from_millis(200);
    script.data = Data { keys, placed: true, missing: 0, value_bytes_max: 4_000, fetch_max, ..Data::default() };
    script.node.repair_bytes_per_second = 0;
    script.traffic = Some(Traffic { per_second: 2.0, ..Traffic::default() });
}

/// A request about each of these keys at any machine.
fn ask(rng: &mut StdRng, script: &mut Script, at: Duration, keys: Range<usize>, what: RequestKind) {
    let machines = script.machines();
    let request = |key| Request { at, node: machines.choose(rng).cloned().unwrap_or_default(), key, what };
    script.requests.extend(names(keys).into_iter().map(request));
}

fn fault(script: &mut Script, at: Duration, lasts: Option<Duration>, kind: FaultKind) {
    script.faults.push(Fault { at, lasts, kind });
}
