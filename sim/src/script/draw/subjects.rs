//! Scripts about one subject, in an otherwise healthy cluster. Where faults of every kind may come at any
//! time, few seeds reach a situation that needs several certain steps, and one fault excuses what
//! another one would show.

use std::time::Duration;

use datad_gossip::{config::NodeConfig, internal::limits::Limits};
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};

use super::{
    super::{Cluster, Data, Fault, FaultKind, Left, Request, RequestKind, Script, Traffic},
    faults, gaps, lasting,
    parts::{self, CALM_MS, Shape, expand, limits, ms, names, network, node},
    sick, situations, staged, upstream,
};

/// Share of the scripts in which machines only go and return.
const ABSENCES: f64 = 0.2;
/// Share of the others that have one of the other subjects.
const OTHERS: f64 = 0.3;
/// Share of the rest that has one of the subjects that came later.
const LATER: f64 = 0.2;
/// Share of what is left that has one of the newest subjects.
const NEWEST: f64 = 0.25;
/// Share of the rest of that which is about fetches that take long, or have limits.
const PACED: f64 = 0.2;
/// Share of the others that is about nodes that miss something, or about an upstream that fails.
const MISSED: f64 = 0.4;

/// Share of all scripts that have situations; it does not change what is drawn for the others.
const SITUATIONS: f64 = 0.15;
/// Share of the scripts with one of the most frequent subjects that are about lasting faults instead.
const LASTING: f64 = 0.55;
/// Share of the scripts with one of the narrowest subjects that are about repeated intents instead.
const REPEATS: f64 = 0.3;

/// The subject of a script.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::script) enum Subject {
    /// Machines go and return, one after the other or many at once.
    Absences,
    /// Disks fill up at the same moment, and the upstream fails meanwhile, or lacks some keys.
    FullDisks,
    /// One host of the upstream hangs, while nodes have neither its keys nor those of the other one.
    HangingHost,
    /// Long values change all the time, while clients read them and holders fail.
    Versions,
    /// Nodes drain, one or two at a time, over links on which copies take seconds.
    Moves,
    /// Two nodes at a time cannot reach each other, though all others reach both, and one node has each key.
    Detours,
    /// Several clients want different things of a key at the same moment, and the clocks that order intents are
    /// ahead of the real time.
    Contradictions,
    /// Machines go for long, and the others soon remove those from the list whose keys they have.
    Departures,
    /// The node that updates keys goes, perhaps for good, before the others have copied them.
    HalfUpdated,
    /// The upstream limits its rate, while clients ask all nodes for keys that none has.
    Limits,
    /// Nodes join while the only one that they know is away.
    LateSeeds,
    /// Nodes may ask the upstream only so often, and clients want many new keys at once after a pause.
    Paced,
    /// Fetches from one host take long and make progress, while clients want keys of the other one.
    LongFetches,
    /// Intents grow older than the time for which nodes keep what became of others, while nodes restart.
    OldIntents,
    /// One node after the other is cut off while keys are updated, pinned and forgotten, and is linked to some of the
    /// others sooner than to the rest.
    Missed,
    /// The upstream fails while clients pin keys that no node has, and nobody asks for them later.
    Outages,
    /// Steps that come at certain moments, as few seeds bring them together.
    Situations,
    /// A fault lasts, and something happens to a node meanwhile.
    Lasting,
    /// Intents repeat and undo each other, while nodes crash or are cut off.
    Repeats,
    /// Some nodes cannot fetch or store keys, while clients request cold ones.
    SickNodes,
    /// The staged script of this name.
    Staged(&'static str),
}

/// The subject of the script of this seed, if it has one.
pub(super) fn subject(rng: &mut StdRng, seed: u64, shape: &Shape) -> Option<Subject> {
    use Subject::{Absences, Contradictions, Detours, HangingHost, Outages, Paced, Situations};
    if let Some(name) = staged::of(seed).filter(|_| shape.nodes >= lasting::NODES_MIN) {
        return Some(Subject::Staged(name));
    }
    if sick::is_subject_of(seed) && shape.nodes >= lasting::NODES_MIN {
        return Some(Subject::SickNodes);
    }
    let gives_way =
        |share| shape.nodes >= lasting::NODES_MIN && StdRng::seed_from_u64(seed.rotate_left(31)).random_bool(share);
    Some(match passing(rng, seed)? {
        Absences | Situations | HangingHost | Detours if gives_way(LASTING) => Subject::Lasting,
        Contradictions | Outages | Paced if gives_way(REPEATS) => Subject::Repeats,
        subject => subject,
    })
}

/// A subject with faults that pass.
fn passing(rng: &mut StdRng, seed: u64) -> Option<Subject> {
    if StdRng::seed_from_u64(seed.rotate_left(23)).random_bool(SITUATIONS) {
        return Some(Subject::Situations);
    }
    if rng.random_bool(ABSENCES) {
        return Some(Subject::Absences);
    }
    // Does not change what is drawn for scripts without a subject.
    let mut own = StdRng::seed_from_u64(!seed);
    let others = [Subject::FullDisks, Subject::HangingHost, Subject::Versions, Subject::Moves];
    if own.random_bool(OTHERS) {
        return Some(others[own.random_range(0..others.len())]);
    }
    let later = [Subject::Detours, Subject::Contradictions];
    if own.random_bool(LATER) {
        return Some(later[own.random_range(0..later.len())]);
    }
    let newest = [Subject::Departures, Subject::OldIntents, Subject::HalfUpdated, Subject::Limits, Subject::LateSeeds];
    if own.random_bool(NEWEST) {
        return Some(newest[own.random_range(0..newest.len())]);
    }
    if own.random_bool(PACED) {
        return Some([Subject::Paced, Subject::LongFetches][own.random_range(0..2)]);
    }
    own.random_bool(MISSED).then(|| [Subject::Missed, Subject::Outages][own.random_range(0..2)])
}

/// The script of a seed about this subject.
pub(super) fn draw(rng: &mut StdRng, subject: Subject, seed: u64, shape: &Shape) -> Script {
    let mut script = Script {
        name: "random".into(),
        about: format!("drawn from seed {seed}: {subject:?}"),
        seed: Some(seed),
        lasts: shape.lasts,
        cluster: Cluster { nodes: shape.nodes, clients: rng.random_range(0..=1), ..Cluster::default() },
        node: node(rng),
        limits: limits(rng),
        network: network(rng),
        data: Data { placed: true, missing: 0, ..parts::data(rng) },
        traffic: Some(Traffic { per_second: rng.random_range(2.0..15.0), ..Traffic::default() }),
        ..Script::default()
    };
    script.node.hot_rate = NodeConfig::default().hot_rate;
    script.node.refresh.clear();
    match subject {
        Subject::Absences => {
            script.node.mass_failure_pause = Duration::from_millis(rng.random_range(10_000..60_000));
            faults::absences(rng, &mut script);
        }
        Subject::SickNodes => sick::draw(rng, &mut script),
        Subject::FullDisks => full_disks(rng, &mut script),
        Subject::HangingHost => upstream::hanging_host(rng, &mut script),
        Subject::Versions => versions(rng, &mut script),
        Subject::Moves => moves(rng, &mut script),
        Subject::Detours => detours(rng, &mut script),
        Subject::Contradictions => contradictions(rng, &mut script),
        Subject::Departures => departures(rng, &mut script),
        Subject::HalfUpdated => half_updated(rng, &mut script),
        Subject::Limits => upstream::limited(rng, &mut script),
        Subject::LateSeeds => late_seeds(rng, &mut script),
        Subject::OldIntents => old_intents(rng, &mut script),
        Subject::Paced => upstream::paced(rng, &mut script),
        Subject::LongFetches => upstream::long_fetches(rng, &mut script),
        Subject::Missed => gaps::missed(rng, &mut script),
        Subject::Outages => gaps::outages(rng, &mut script),
        Subject::Repeats => gaps::repeats(rng, &mut script),
        Subject::Lasting => lasting::draw(rng, &mut script),
        Subject::Situations => situations::several(rng, &mut script),
        Subject::Staged(_) => staged::draw(rng, seed, &mut script),
    }
    let lasts = script.lasts;
    script.faults.retain(|fault| fault.at < lasts);
    script.faults.sort_by_key(|fault| fault.at);
    expand(rng, &mut script);
    script
}

fn full_disks(rng: &mut StdRng, script: &mut Script) {
    script.data.keys = rng.random_range(30..80);
    script.data.vouches = rng.random_bool(0.7);
    script.data.value_bytes_max = 4_000;
    script.node.replicas = rng.random_range(1..=2);
    // A key that a client used within this time does not go.
    script.node.request_timeout = Duration::from_secs(5);
    let intents = if rng.random_bool(0.5) { 0.05 } else { 0.0 };
    script.traffic = Some(Traffic { per_second: rng.random_range(1.0..5.0), intents, ..Traffic::default() });
    if intents > 0.0 {
        let key = format!("key/{}*", rng.random_range(1..=9));
        script.requests.push(Request { at: ms(rng, 8_000..12_000), node: "n1".into(), key, what: RequestKind::Pin });
    }
    let mut at = ms(rng, CALM_MS);
    while at < script.lasts {
        let mut nodes = faults::nodes(script);
        if rng.random_bool(0.3) {
            nodes.shuffle(rng);
            nodes.truncate(rng.random_range(1..=nodes.len()));
        }
        let lasts = ms(rng, 10_000..40_000);
        let full = |node| Fault { at, lasts: Some(lasts), kind: FaultKind::DiskFull { node } };
        script.faults.extend(nodes.into_iter().map(full));
        if rng.random_bool(0.5) {
            let kind = FaultKind::UpstreamDown {};
            script.faults.push(Fault { at: at + ms(rng, 0..5_000), lasts: Some(lasts / 2), kind });
        } else {
            let keys = names(0..script.data.keys).into_iter().step_by(4).collect();
            script.faults.push(Fault { at, lasts: Some(lasts), kind: FaultKind::UpstreamLacks { keys } });
        }
        at += lasts + ms(rng, 3_000..15_000);
    }
}

fn versions(rng: &mut StdRng, script: &mut Script) {
    script.data.keys = rng.random_range(4..10);
    script.data.value_bytes_max = [200_000, 1_000_000][rng.random_range(0..2)];
    script.data.fetch_max = Duration::from_millis(200);
    // What a slow client has not read is still at the holder, which may go meanwhile.
    let least = Limits::chosen(|_, least, _| least);
    script.limits.stream_window_bytes = least.stream_window_bytes;
    script.limits.hold_back_bytes = [least.hold_back_bytes, script.limits.hold_back_bytes][rng.random_range(0..2)];
    script.node.replicas = rng.random_range(2..=3);
    let per_second = rng.random_range(3.0..10.0);
    script.traffic = Some(Traffic { per_second, slow: 0.6, updates: 0.25, skew: 0.0, ..Traffic::default() });
    let mut at = ms(rng, 1_000..5_000);
    while at < script.lasts {
        let keys =
            (0..script.data.keys).filter(|_| rng.random_bool(0.5)).map(|number| format!("key/{number}")).collect();
        script.faults.push(Fault { at, lasts: None, kind: FaultKind::Change { keys } });
        at += ms(rng, 1_000..5_000);
    }
    let mut at = ms(rng, 3_000..8_000);
    while at < script.lasts {
        let nodes = faults::nodes(script);
        let node = nodes[rng.random_range(0..nodes.len())].clone();
        let lasts = ms(rng, 1_500..6_000);
        let from = vec![node.clone()];
        let kind = match rng.random_range(0..4) {
            0 => FaultKind::Pause { node },
            3 => FaultKind::DiskFails { node },
            1 => {
                FaultKind::Cut { from, to: nodes.into_iter().filter(|other| *other != node).collect(), one_way: false }
            }
            _ => FaultKind::Crash { nodes: from, disk: Left::Kept },
        };
        script.faults.push(Fault { at, lasts: Some(lasts), kind });
        at += lasts + ms(rng, 1_000..5_000);
    }
}

fn moves(rng: &mut StdRng, script: &mut Script) {
    script.data.keys = rng.random_range(8..16);
    script.data.value_bytes_max = 1_000_000;
    script.node.replicas = rng.random_range(1..=2);
    script.node.repair_bytes_per_second = 0;
    script.network.bytes_per_second = rng.random_range(200_000..1_500_000);
    script.traffic = Some(Traffic { per_second: rng.random_range(0.3..2.0), ..Traffic::default() });
    let mut at = ms(rng, CALM_MS);
    while at < script.lasts {
        let mut nodes = faults::nodes(script);
        nodes.shuffle(rng);
        nodes.truncate(if nodes.len() > 3 { rng.random_range(1..=2) } else { 1 });
        let lasts = ms(rng, 5_000..25_000);
        script.faults.push(Fault { at, lasts: Some(lasts), kind: FaultKind::Drain { nodes } });
        at += lasts + ms(rng, CALM_MS);
    }
}

fn detours(rng: &mut StdRng, script: &mut Script) {
    script.data.keys = rng.random_range(8..16);
    script.data.value_bytes_max = 20_000;
    script.node.replicas = 1;
    script.traffic = Some(Traffic { per_second: rng.random_range(5.0..15.0), ..Traffic::default() });
    let mut at = ms(rng, CALM_MS);
    while at < script.lasts {
        let mut nodes = faults::nodes(script);
        nodes.shuffle(rng);
        let lasts = ms(rng, 8_000..20_000);
        let from = nodes[..1].to_vec();
        let to = nodes[1..].iter().take(1).cloned().collect();
        script.faults.push(Fault { at, lasts: Some(lasts), kind: FaultKind::Cut { from, to, one_way: false } });
        at += lasts + ms(rng, 3_000..10_000);
    }
}

fn contradictions(rng: &mut StdRng, script: &mut Script) {
    script.cluster.clients = 2;
    script.data.keys = rng.random_range(3..8);
    let nodes = faults::nodes(script);
    let machines = script.machines();
    let node = nodes[rng.random_range(0..nodes.len())].clone();
    let kind = FaultKind::Clock { node: node.clone(), jump_ms: rng.random_range(30_000..300_000) };
    script.faults.push(Fault { at: Duration::from_secs(3), lasts: Some(script.lasts / 2), kind });
    let key = |rng: &mut StdRng| format!("key/{}", rng.random_range(0..script.data.keys));
    // All clocks learn of this one's time.
    let first = Request { at: Duration::from_secs(8), node, key: key(rng), what: RequestKind::Pin };
    script.requests.push(first);
    let mut at = ms(rng, 10_000..14_000);
    while at < script.lasts {
        let key = key(rng);
        for _ in 0..rng.random_range(2..=3) {
            let what = [RequestKind::Pin, RequestKind::Unpin, RequestKind::Forget][rng.random_range(0..3)];
            let node = machines[rng.random_range(0..machines.len())].clone();
            let at = (at + ms(rng, 0..100)).min(script.lasts);
            script.requests.push(Request { at, node, key: key.clone(), what });
        }
        at += ms(rng, 500..4_000);
    }
}

fn departures(rng: &mut StdRng, script: &mut Script) {
    script.node.dead_member_ttl = ms(rng, 1_000..10_000);
    script.node.replicas = rng.random_range(1..=2);
    script.traffic = Some(Traffic { per_second: rng.random_range(0.3..3.0), ..Traffic::default() });
    let mut nodes = faults::nodes(script);
    nodes.shuffle(rng);
    let mut at = ms(rng, CALM_MS);
    while at < script.lasts && nodes.len() > 2 {
        let gone = nodes.split_off(nodes.len() - rng.random_range(1..=2));
        let kind = FaultKind::Crash { nodes: gone, disk: Left::Kept };
        script.faults.push(Fault { at, lasts: Some(ms(rng, 15_000..50_000)), kind });
        at += ms(rng, 100..15_000);
    }
}

fn half_updated(rng: &mut StdRng, script: &mut Script) {
    script.cluster.clients = 1;
    script.data.keys = rng.random_range(8..24);
    script.data.value_bytes_max = 200_000;
    script.data.fetch_max = Duration::from_millis(200);
    // Copies take long enough for the node to go in the middle of them.
    script.network.bytes_per_second = rng.random_range(50_000..500_000);
    // With as many replicas as nodes, no node is left to make another one.
    script.node.replicas = [2, 3, script.cluster.nodes.min(8)][rng.random_range(0..3)];
    script.traffic = Some(Traffic { per_second: rng.random_range(0.3..2.0), ..Traffic::default() });
    let nodes = faults::nodes(script);
    let node = nodes[rng.random_range(0..nodes.len())].clone();
    let keys: Vec<String> = (0..script.data.keys).map(|number| format!("key/{number}")).collect();
    let at = ms(rng, CALM_MS);
    let update = |key: &String| Request { at, node: node.clone(), key: key.clone(), what: RequestKind::Update };
    script.requests.extend(keys.iter().map(update));
    script.faults.push(Fault { at, lasts: None, kind: FaultKind::Change { keys } });
    let kind = FaultKind::Crash { nodes: vec![node], disk: Left::Kept };
    // Clients of the others may have got the new data when it goes, and ask again.
    let crash = at + ms(rng, 50..1_500);
    let machines = script.machines();
    for number in 0..script.data.keys {
        let other = &machines[number % machines.len()];
        for (at, key) in [(crash - Duration::from_millis(50), number), (crash + Duration::from_secs(3), number)] {
            let key = format!("key/{key}");
            script.requests.push(Request { at, node: other.clone(), key, what: RequestKind::Get });
        }
    }
    // It may come back in the middle of an update. Otherwise, some have to be left.
    let comes_back = script.cluster.nodes < 4 || rng.random_bool(0.5);
    let lasts = comes_back.then(|| ms(rng, 3_000..20_000));
    script.faults.push(Fault { at: crash, lasts, kind });
}

fn late_seeds(rng: &mut StdRng, script: &mut Script) {
    let nodes = faults::nodes(script);
    if nodes.len() < 3 {
        return;
    }
    script.cluster.later = rng.random_range(1..=nodes.len() - 2);
    script.cluster.seeds = 1;
    let known = nodes[0].clone();
    let late = nodes[nodes.len() - script.cluster.later..].to_vec();
    let at = ms(rng, 8_000..12_000);
    let lasts = ms(rng, 8_000..25_000);
    let kind = if rng.random_bool(0.5) {
        FaultKind::Crash { nodes: vec![known], disk: Left::Kept }
    } else {
        FaultKind::Cut { from: vec![known], to: late.clone(), one_way: false }
    };
    script.faults.push(Fault { at, lasts: Some(lasts), kind });
    let at = at + ms(rng, 500..lasts.as_millis() as u64 / 2);
    script.faults.push(Fault { at, lasts: None, kind: FaultKind::Join { nodes: late } });
}

fn old_intents(rng: &mut StdRng, script: &mut Script) {
    // Shorter than that, nodes that were away for a moment would miss what happened.
    let least = Limits::chosen(|_, least, _| least);
    script.lasts = script.lasts.max(2 * least.intent_kept + Duration::from_secs(30));
    script.limits.intent_kept = least.intent_kept;
    script.limits.collect_interval = least.collect_interval;
    script.limits.log_slack_entries = least.log_slack_entries;
    script.data.keys = rng.random_range(6..12);
    script.data.value_bytes_max = 4_000;
    script.traffic = Some(Traffic { per_second: 0.5, ..Traffic::default() });
    let machines = script.machines();
    let mut at = ms(rng, 6_000..10_000);
    script.requests.push(Request { at, node: "n1".into(), key: "key/1*".into(), what: RequestKind::Pin });
    while at < script.lasts {
        let what =
            [RequestKind::Pin, RequestKind::Pin, RequestKind::Unpin, RequestKind::Forget][rng.random_range(0..4)];
        let key = format!("key/{}", rng.random_range(0..script.data.keys));
        let node = machines[rng.random_range(0..machines.len())].clone();
        script.requests.push(Request { at, node, key, what });
        at += ms(rng, 500..6_000);
    }
    if script.data.keys.is_multiple_of(3) && script.cluster.nodes > 1 {
        // One node misses all of that, and the others run on.
        let at = Duration::from_secs(12);
        let kind = FaultKind::Crash { nodes: vec!["n1".into()], disk: Left::Kept };
        return script.faults.push(Fault { at, lasts: Some(script.lasts), kind });
    }
    let mut at = ms(rng, 20_000..60_000);
    while at < script.lasts {
        let mut nodes = faults::nodes(script);
        nodes.shuffle(rng);
        nodes.truncate(rng.random_range(1..=nodes.len()));
        let lasts = ms(rng, 1_500..50_000);
        script.faults.push(Fault { at, lasts: Some(lasts), kind: FaultKind::Crash { nodes, disk: Left::Kept } });
        at += lasts + ms(rng, 5_000..25_000);
    }
}
