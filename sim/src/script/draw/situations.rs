//! Situations that need several steps at certain moments, one after the other in an otherwise healthy cluster. Chance
//! seldom brings these steps together, and other faults would excuse what they show.

use std::time::Duration;

use datad_gossip::config::RefreshPolicy;
use rand::{RngExt, rngs::StdRng, seq::SliceRandom};

use super::{
    super::{Data, Fault, FaultKind, Left, Name, Request, RequestKind, Script},
    faults,
    parts::{CALM_MS, ms},
};

/// Keys that clients have asked for before the first situation. Those after them are on no disk.
const WARM: usize = 10;
const KEYS: usize = 34;

type Situation = fn(&mut StdRng, &mut Script, Duration);

pub(super) fn several(rng: &mut StdRng, script: &mut Script) {
    script.cluster.clients = 1;
    script.data = Data { keys: KEYS, placed: false, value_bytes_max: 4_000, ..script.data.clone() };
    script.data.fetch_max = ms(rng, 300..1_500);
    script.data.answer_pause = ms(rng, 300..900);
    // What one node says is news to the others for a moment.
    script.network.latency = ms(rng, 2..40);
    script.node.replicas = rng.random_range(1..=3);
    // Longer than a node is away that starts again.
    script.node.repair_delay = ms(rng, 6_000..12_000);
    script.node.request_timeout = ms(rng, 10_000..20_000);
    script.traffic = None;
    for number in 0..WARM {
        ask(rng, script, Duration::from_secs(8), number, RequestKind::Get);
    }
    let mut situations: [Situation; 5] = [cut_short, overtaken, removed, far_ahead, cold_herds];
    situations.shuffle(rng);
    let mut at = ms(rng, CALM_MS);
    for situation in situations {
        situation(rng, script, at);
        at += ms(rng, 11_000..15_000);
    }
    if rng.random_bool(0.4) {
        left_alone(rng, script);
    }
    let lasts = script.lasts;
    script.requests.retain(|request| request.at < lasts);
}

/// Nodes end while they do what must not be done twice.
fn cut_short(rng: &mut StdRng, script: &mut Script, at: Duration) {
    for number in 0..3 {
        let at = at + Duration::from_millis(number * 3_500);
        for key in 0..WARM {
            let before = ms(rng, 10..script.data.answer_pause.as_millis() as u64);
            ask(rng, script, at - before, key, RequestKind::Once);
        }
        let nodes = vec![one(rng, script)];
        let kind = if rng.random_bool(0.5) {
            FaultKind::Leave { nodes }
        } else {
            FaultKind::Crash { nodes, disk: Left::Kept }
        };
        script.faults.push(Fault { at, lasts: Some(ms(rng, 1_500..2_500)), kind });
    }
}

/// Clients go on asking one node for a key while another one brings it up to date.
fn overtaken(rng: &mut StdRng, script: &mut Script, at: Duration) {
    let machines = script.machines();
    for number in 0..WARM / 2 {
        let node = machines[rng.random_range(0..machines.len())].clone();
        let key = format!("key/{number}");
        let change = at + ms(rng, 200..800);
        script.faults.push(Fault { at: change, lasts: None, kind: FaultKind::Change { keys: vec![key.clone()] } });
        ask(rng, script, change + Duration::from_millis(10), number, RequestKind::Update);
        let mut at = at;
        while at < change + Duration::from_secs(3) {
            script.requests.push(Request { at, node: node.clone(), key: key.clone(), what: RequestKind::Get });
            at += ms(rng, 50..250);
        }
    }
}

/// A member that is gone for good is removed, while another one has just started or hears nothing.
fn removed(rng: &mut StdRng, script: &mut Script, at: Duration) {
    let mut nodes = faults::nodes(script);
    let (Some(gone), true) = (nodes.pop(), nodes.len() >= 3) else { return };
    let removal = at + ms(rng, 8_000..10_000);
    let other = vec![one(rng, script)];
    nodes.retain(|node| *node != other[0]);
    let (before, lasts, kind) = if rng.random_bool(0.5) {
        (ms(rng, 3_000..4_500), ms(rng, 500..1_500), FaultKind::Crash { nodes: other, disk: Left::Kept })
    } else {
        (ms(rng, 500..1_500), ms(rng, 3_000..6_000), FaultKind::Cut { from: other, to: nodes, one_way: false })
    };
    script.faults.extend([
        Fault { at, lasts: None, kind: FaultKind::Crash { nodes: vec![gone.clone()], disk: Left::Kept } },
        Fault { at: removal - before, lasts: Some(lasts), kind },
        Fault { at: removal, lasts: None, kind: FaultKind::Remove { node: gone } },
    ]);
}

/// A node starts with a clock that is far ahead, and clients change elsewhere what they have demanded there.
fn far_ahead(rng: &mut StdRng, script: &mut Script, at: Duration) {
    let node = one(rng, script);
    let kind = FaultKind::Clock { node: node.clone(), jump_ms: rng.random_range(70_000..2_000_000) };
    script.faults.push(Fault { at, lasts: Some(script.lasts), kind });
    let kind = FaultKind::Crash { nodes: vec![node.clone()], disk: Left::Kept };
    script.faults.push(Fault { at: at + ms(rng, 50..200), lasts: Some(Duration::from_secs(1)), kind });
    for number in 0..4 {
        let at = at + ms(rng, 6_000..7_000);
        let key = format!("key/{number}");
        let first = [RequestKind::Pin, RequestKind::Pin, RequestKind::Unpin][rng.random_range(0..3)];
        script.requests.push(Request { at, node: node.clone(), key, what: first });
        let then = [RequestKind::Unpin, RequestKind::Forget, RequestKind::Pin][rng.random_range(0..3)];
        let at = at + ms(rng, 1_500..3_000);
        ask(rng, script, at, number, then);
    }
}

/// Clients of all nodes want new keys at the same moment, while a member goes and comes back.
fn cold_herds(rng: &mut StdRng, script: &mut Script, at: Duration) {
    let machines = script.machines();
    let lasts = ms(rng, 1_500..5_000);
    let kind = FaultKind::Crash { nodes: vec![one(rng, script)], disk: Left::Kept };
    script.faults.push(Fault { at, lasts: Some(lasts), kind });
    for number in WARM..KEYS {
        // Mostly when some have heard that it is back, and others have not.
        let at = if rng.random_bool(0.2) { at + ms(rng, 200..2_500) } else { at + lasts + ms(rng, 1_500..2_300) };
        for node in &machines {
            let at = at + ms(rng, 0..30);
            script.requests.push(Request {
                at,
                node: node.clone(),
                key: format!("key/{number}"),
                what: RequestKind::Get,
            });
        }
    }
}

/// The upstream wants to be left alone for much longer than nodes usually wait before they refresh a key.
fn left_alone(rng: &mut StdRng, script: &mut Script) {
    // So few that refreshes leave the nodes idle most of the time.
    let keys = ["key/8", "key/9"].map(str::to_owned).to_vec();
    let policy = RefreshPolicy::every(ms(rng, 5_000..8_000));
    script.node.refresh = keys.iter().map(|key| (key.clone(), policy)).collect();
    let kind = FaultKind::UpstreamLimits { keys, after: ms(rng, 30_000..45_000) };
    let at = script.lasts.saturating_sub(ms(rng, 9_000..15_000));
    script.faults.push(Fault { at, lasts: Some(script.lasts), kind });
}

/// A request about this key at any machine.
fn ask(rng: &mut StdRng, script: &mut Script, at: Duration, number: usize, what: RequestKind) {
    let machines = script.machines();
    let node = machines[rng.random_range(0..machines.len())].clone();
    script.requests.push(Request { at, node, key: format!("key/{number}"), what });
}

/// A node that is not the last one, which may be removed.
fn one(rng: &mut StdRng, script: &Script) -> Name {
    format!("n{}", rng.random_range(1..script.cluster.nodes.max(2)))
}
