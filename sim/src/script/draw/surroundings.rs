//! What surrounds the nodes of some scripts, whatever else these are about: disks that take their time, clients that
//! come at the same moment, and clients that need the newest data or send what must not be done twice.

use std::{collections::BTreeSet, time::Duration};

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};

use super::{
    super::{Actor, Fault, FaultKind, Left, Name, Request, RequestKind, Script},
    faults,
    parts::ms,
};
use crate::model::Moment;

/// How many requests get company, or another kind.
const SOME: usize = 12;
/// How many nodes lose their power between two steps.
const CRASHES: usize = 5;

type Surrounding = fn(&mut StdRng, &mut Script);

/// All surroundings, each with the share of dense scripts that have it. It is low for those that excuse much.
const ALL: [(Surrounding, f64); 14] = [
    (slow_writes, 0.2),
    (slow_removals, 0.2),
    (slow_reads, 0.05),
    (crowds, 0.6),
    (newest, 0.5),
    (once, 0.5),
    (awaited, 0.4),
    (between_steps, 0.2),
    (strangers, 0.2),
    (weights, 0.15),
    (failing_updaters, 0.15),
    (wanted_for_a_moment, 0.15),
    (limited_clients, 0.1),
    (to_programs, 0.25),
];

/// Those that have no faults.
const CLIENTS: [(Surrounding, f64); 5] =
    [(crowds, 0.6), (newest, 0.5), (once, 0.5), (awaited, 0.4), (limited_clients, 0.1)];

/// Which surroundings a script gets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Surroundings {
    Nothing,
    /// Mostly one, of any kind.
    One,
    /// Several without faults, which would excuse what the subject of the script shows.
    Clients,
    Several,
}

pub(super) fn add(seed: u64, script: &mut Script, which: Surroundings) {
    let mut rng = StdRng::seed_from_u64(seed.rotate_left(48));
    let chosen: Vec<_> = match which {
        Surroundings::Nothing => return,
        Surroundings::One => ALL.get(rng.random_range(0..=ALL.len())).into_iter().collect(),
        Surroundings::Clients => CLIENTS.iter().filter(|(_, share)| rng.random_bool(*share)).collect(),
        Surroundings::Several => ALL.iter().filter(|(_, share)| rng.random_bool(*share)).collect(),
    };
    for (surround, _) in chosen {
        surround(&mut rng, script);
        script.requests.sort_by_key(|request| request.at);
        script.faults.sort_by_key(|fault| fault.at);
    }
    // Nodes remember for a while that the upstream lacked what a client awaits.
    let awaited = script.requests.iter().filter(|request| request.what == RequestKind::HttpAwaited);
    let awaited: BTreeSet<String> = awaited.map(|request| request.key.clone()).collect();
    script.requests.retain(|request| request.what != RequestKind::HttpNewest || !awaited.contains(&request.key));
}

fn slow_writes(rng: &mut StdRng, script: &mut Script) {
    script.data.write_pause = ms(rng, 1..if script.data.git { 20 } else { 150 });
}

/// Reads take longer than a client may be silent.
fn slow_reads(rng: &mut StdRng, script: &mut Script) {
    script.data.read_pause = ms(rng, 11_000..20_000);
}

/// Nodes come back soon from a restart with another weight.
fn weights(rng: &mut StdRng, script: &mut Script) {
    // Longer than they are away.
    script.node.repair_delay = Duration::from_millis(rng.random_range(8_000..15_000));
    for _ in 0..2 {
        let nodes = vec![any(rng, &faults::nodes(script))];
        let weight = Some([20, 300, 1_000][rng.random_range(0..3)]);
        let at = script.lasts.mul_f64(rng.random_range(0.2..0.9));
        script.faults.push(Fault { at, lasts: None, kind: FaultKind::Roll { nodes, replicas: None, weight } });
    }
}

/// The updaters of all nodes fail while keys are brought up to date, and clients demand the newest data later.
fn failing_updaters(rng: &mut StdRng, script: &mut Script) {
    let nodes = faults::nodes(script);
    let machines = script.machines();
    let fetch_ms = script.data.fetch_max.as_millis() as u64;
    for Request { at, key, .. } in some_reads(rng, script).into_iter().take(4) {
        let change = |at| Fault { at, lasts: None, kind: FaultKind::Change { keys: vec![key.clone()] } };
        let later = at + Duration::from_millis(rng.random_range(fetch_ms..fetch_ms + 18_000));
        script.faults.extend([change(at), change(later)]);
        let update = |node: &Name| Request { at, node: node.clone(), key: key.clone(), what: RequestKind::Update };
        script.requests.push(update(&any(rng, &machines)));
        for node in &nodes {
            let at = at + Duration::from_millis(rng.random_range(10..fetch_ms.max(20)));
            let kind = FaultKind::Panic { node: node.clone(), actor: Actor::Updater };
            script.faults.push(Fault { at, lasts: None, kind });
        }
        for node in machines.iter().take(2) {
            let node = node.clone();
            let key = key.clone();
            script.requests.push(Request { at: later, node, key, what: RequestKind::HttpNewest });
        }
    }
    let lasts = script.lasts;
    script.faults.retain(|fault| fault.at < lasts);
    script.requests.retain(|request| request.at < lasts);
}

/// The upstream keeps all updaters busy. Meanwhile clients pin keys that no node has, and others ask for them and go away.
fn wanted_for_a_moment(rng: &mut StdRng, script: &mut Script) {
    script.node.updaters = 1;
    let machines = script.machines();
    let at = script.lasts.mul_f64(rng.random_range(0.3..0.8));
    let mut keys: Vec<String> = (0..script.data.keys).map(|number| format!("key/{number}")).collect();
    keys.shuffle(rng);
    let hanging = keys.split_off(keys.len() / 2);
    let mut ask = |at, key: &String, what| {
        let node = any(rng, &machines);
        script.requests.push(Request { at, node, key: key.clone(), what });
    };
    for key in &hanging {
        ask(at, key, RequestKind::Update);
    }
    for key in keys.iter().take(6) {
        ask(at.saturating_sub(Duration::from_secs(5)), key, RequestKind::Forget);
        ask(at + Duration::from_secs(1), key, RequestKind::Pin);
        for later in 2..6 {
            ask(at + Duration::from_secs(later), key, RequestKind::HttpGivenUp);
        }
    }
    let lasts = Some(Duration::from_millis(rng.random_range(8_000..15_000)));
    script.faults.push(Fault { at, lasts, kind: FaultKind::UpstreamHangs { keys: hanging } });
}

/// Each client may request only a few new keys a minute over HTTP.
fn limited_clients(rng: &mut StdRng, script: &mut Script) {
    script.cluster.client_new_keys = rng.random_range(3..10);
    // These seem to come from one client.
    for request in script.requests.iter_mut().filter(|request| request.what.is_over_http()) {
        request.what = RequestKind::Get;
    }
    for request in some_reads(rng, script).into_iter().take(5) {
        script.requests.push(Request { what: RequestKind::HttpHeeding, ..request });
    }
}

fn any(rng: &mut StdRng, machines: &[Name]) -> Name {
    machines[rng.random_range(0..machines.len())].clone()
}

/// Foreign machines try to take part, under a name of their own or that of a node.
fn strangers(rng: &mut StdRng, script: &mut Script) {
    for name in [Some("stranger".to_owned()), faults::nodes(script).pop()].into_iter().flatten() {
        let at = script.lasts.mul_f64(rng.random_range(0.1..0.8));
        let lasts = Some(Duration::from_millis(rng.random_range(5_000..12_000)));
        script.faults.push(Fault { at, lasts, kind: FaultKind::Stranger { name, certificate: true } });
    }
}

/// Removals take long, and the node or its disk may fail meanwhile.
fn slow_removals(rng: &mut StdRng, script: &mut Script) {
    script.data.remove_max = Duration::from_millis(rng.random_range(500..4_000));
    let nodes = faults::nodes(script);
    for Request { at, node, key, .. } in some_reads(rng, script).into_iter().take(script.data.keys / 2) {
        let forget = at + Duration::from_secs(1);
        if forget >= script.lasts {
            continue;
        }
        if rng.random_bool(0.5) {
            leave_alone(script, &key, forget);
        }
        script.requests.push(Request { at: forget, node, key, what: RequestKind::Forget });
        let at = forget + Duration::from_millis(rng.random_range(50..2_000));
        let node = nodes[rng.random_range(0..nodes.len())].clone();
        let kind = match rng.random_range(0..3) {
            0 => FaultKind::DiskFails { node },
            _ => FaultKind::Crash { nodes: vec![node], disk: Left::Kept },
        };
        let lasts = Some(Duration::from_millis(rng.random_range(1_500..6_000)));
        script.faults.extend((at < script.lasts).then_some(Fault { at, lasts, kind }));
    }
}

/// No client requests this key any more: what is forgotten has to stay so.
fn leave_alone(script: &mut Script, key: &str, from: Duration) {
    script.requests.retain(|request| request.at <= from || request.key != key);
}

/// Nodes lose their power between two steps of what clients request. Others want the same keys soon after, and all nodes
/// start once more later.
fn between_steps(rng: &mut StdRng, script: &mut Script) {
    let steps = [
        (Moment::Updated, RequestKind::Update),
        (Moment::Removing, RequestKind::Forget),
        (Moment::Removed, RequestKind::Forget),
        (Moment::Written, RequestKind::Forget),
        (Moment::Written, RequestKind::Pin),
    ];
    let nodes = faults::nodes(script);
    let machines = script.machines();
    for Request { at, key, .. } in some_reads(rng, script).into_iter().take(CRASHES) {
        let (after, what) = steps[rng.random_range(0..steps.len())];
        let node = nodes[rng.random_range(0..nodes.len())].clone();
        let disk = [Left::Kept, Left::Synced][rng.random_range(0..2)];
        let lasts = Some(Duration::from_millis(rng.random_range(2_000..8_000)));
        script.faults.push(Fault { at, lasts, kind: FaultKind::CrashBetween { node, after, disk } });
        let later = if rng.random_bool(0.5) {
            &[500, 3_000, 10_000][..]
        } else {
            leave_alone(script, &key, at);
            &[]
        };
        let kinds = std::iter::once((100, what)).chain(later.iter().map(|later| (*later, RequestKind::Get)));
        for (later, what) in kinds {
            let node = machines[rng.random_range(0..machines.len())].clone();
            script.requests.push(Request { at: at + Duration::from_millis(later), node, key: key.clone(), what });
        }
    }
    let at = script.lasts.mul_f64(rng.random_range(0.5..0.9));
    script.faults.push(Fault { at, lasts: None, kind: FaultKind::Roll { nodes, replicas: None, weight: None } });
    script.requests.retain(|request| request.at < script.lasts);
}

/// Clients ask again and again for a change that is still to come.
fn awaited(rng: &mut StdRng, script: &mut Script) {
    let machines = script.machines();
    for _ in 0..3 {
        let key = format!("key/{}", rng.random_range(0..script.data.keys));
        let node = machines[rng.random_range(0..machines.len())].clone();
        let mut at = Duration::from_millis(rng.random_range(5_000..15_000));
        let change = at + Duration::from_millis(rng.random_range(1_000..8_000));
        script.faults.push(Fault { at: change, lasts: None, kind: FaultKind::Change { keys: vec![key.clone()] } });
        let end = script.lasts.min(change + script.node.not_found_ttl_or_default() + Duration::from_secs(15));
        while at < end {
            script.requests.push(Request { at, node: node.clone(), key: key.clone(), what: RequestKind::HttpAwaited });
            at += Duration::from_millis(rng.random_range(300..2_500));
        }
    }
}

/// Some of the requests for data.
fn some_reads(rng: &mut StdRng, script: &Script) -> Vec<Request> {
    let is_read = |request: &&Request| matches!(request.what, RequestKind::Get | RequestKind::Http1);
    let reads: Vec<&Request> = script.requests.iter().filter(is_read).collect();
    (0..SOME.min(reads.len())).map(|_| reads[rng.random_range(0..reads.len())].clone()).collect()
}

/// Several clients ask one node for the same key at once, and each wants something else of it.
fn crowds(rng: &mut StdRng, script: &mut Script) {
    let kinds = [RequestKind::Get, RequestKind::GetRest, RequestKind::Http1, RequestKind::HttpAtLeast];
    for first in some_reads(rng, script) {
        let others = (0..rng.random_range(4..12)).map(|_| kinds[rng.random_range(0..kinds.len())]);
        script.requests.extend(others.map(|what| Request { what, ..first.clone() }));
    }
}

/// The upstream changes twice in a row, and each time a client needs that at once.
fn newest(rng: &mut StdRng, script: &mut Script) {
    let machines = script.machines();
    for Request { at, key, .. } in some_reads(rng, script) {
        let between = script.data.fetch_max.as_millis().max(2) as u64;
        let changes = [at, at + Duration::from_millis(rng.random_range(1..between))];
        for at in changes.into_iter().filter(|at| *at < script.lasts) {
            let kind = FaultKind::Change { keys: vec![key.clone()] };
            script.faults.push(Fault { at, lasts: None, kind });
            let node = machines[rng.random_range(0..machines.len())].clone();
            script.requests.push(Request { at, node, key: key.clone(), what: RequestKind::HttpNewest });
        }
    }
}

/// Many requests go to the programs of nodes. In half of the scripts, nodes only come and go as their operator wants.
fn to_programs(rng: &mut StdRng, script: &mut Script) {
    if rng.random_bool(0.5) {
        script.faults.retain(|fault| matches!(fault.kind, FaultKind::Join { .. }));
        let nodes = faults::nodes(script);
        let drained = vec![any(rng, &nodes)];
        let at = |rng: &mut StdRng, range| script.lasts.mul_f64(rng.random_range(range));
        let drain = at(rng, 0.2..0.3);
        let roll = at(rng, 0.65..0.8);
        let lasts = Some(script.lasts.mul_f64(0.3));
        script.faults.push(Fault { at: drain, lasts, kind: FaultKind::Drain { nodes: drained } });
        script.faults.push(Fault {
            at: roll,
            lasts: None,
            kind: FaultKind::Roll { nodes, replicas: None, weight: None },
        });
    }
    for request in script.requests.iter_mut().filter(|request| request.what == RequestKind::Get) {
        let kinds = [RequestKind::Get, RequestKind::Message, RequestKind::Actor, RequestKind::Actor];
        request.what = kinds[rng.random_range(0..kinds.len())];
    }
}

/// Some requests must not be repeated, whatever happens meanwhile.
fn once(rng: &mut StdRng, script: &mut Script) {
    for request in script.requests.iter_mut().filter(|request| request.what == RequestKind::Get) {
        if rng.random_bool(0.3) {
            request.what = RequestKind::Once;
        }
    }
}
