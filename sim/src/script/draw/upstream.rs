//! Scripts about fetches that hang, take long or have limits.

use std::time::Duration;

use datad_gossip::config::OriginLimit;
use rand::{RngExt, rngs::StdRng};

use super::{
    super::{Data, Fault, FaultKind, Request, RequestKind, Script},
    parts::{CALM_MS, ms},
};

pub(super) fn hanging_host(rng: &mut StdRng, script: &mut Script) {
    script.data = Data { keys: rng.random_range(20..60), placed: false, value_bytes_max: 4_000, ..script.data.clone() };
    // Each host has its share of the updaters, and copies have theirs.
    script.node.updaters = rng.random_range(3..=4);
    script.node.update_timeout = Duration::from_secs(120);
    script.node.request_timeout = ms(rng, 10_000..20_000);
    script.traffic = None;
    // Hosts have the keys of even and of odd numbers.
    let host = rng.random_range(0..2);
    let keys = |host: usize| (0..script.data.keys).filter(move |number| number % 2 == host);
    let name = |number: usize| format!("key/{number}");
    let at = ms(rng, CALM_MS);
    let kind = FaultKind::UpstreamHangs { keys: keys(host).map(name).collect() };
    let fault = Fault { at, lasts: Some(script.lasts), kind };
    let machines = script.machines();
    // First for the keys that hang; when the cluster is calm but for that, for the others.
    let first = keys(host).map(|number| (number, 0..8_000));
    let then = keys(1 - host).map(|number| (number, 13_000..40_000));
    let asked: Vec<Request> = first
        .chain(then)
        .map(|(number, after)| Request {
            at: at + ms(rng, after),
            node: machines[rng.random_range(0..machines.len())].clone(),
            key: name(number),
            what: RequestKind::Get,
        })
        .filter(|request| request.at < script.lasts)
        .collect();
    if rng.random_bool(0.5) {
        // Clients do not give up on the keys that hang.
        let hanging = &asked[..keys(host).count().min(asked.len())];
        for later in (5..script.lasts.as_secs()).step_by(5).map(Duration::from_secs) {
            let again = hanging.iter().map(|request| Request { at: request.at + later, ..request.clone() });
            script.requests.extend(again.filter(|request| request.at < script.lasts));
        }
    }
    script.requests.extend(asked);
    script.faults.push(fault);
}

pub(super) fn limited(rng: &mut StdRng, script: &mut Script) {
    script.data = Data { keys: rng.random_range(8..20), placed: false, value_bytes_max: 4_000, ..script.data.clone() };
    script.node.replicas = rng.random_range(2..=3);
    script.traffic = None;
    let machines = script.machines();
    let keys: Vec<String> = (0..script.data.keys).map(|number| format!("key/{number}")).collect();
    let at = ms(rng, CALM_MS);
    for key in &keys {
        for _ in 0..rng.random_range(3..8) {
            let node = machines[rng.random_range(0..machines.len())].clone();
            let at = at + ms(rng, 100..30_000);
            script.requests.push(Request { at, node, key: key.clone(), what: RequestKind::Get });
        }
    }
    script.requests.retain(|request| request.at < script.lasts);
    let kind = FaultKind::UpstreamLimits { keys, after: ms(rng, 5_000..15_000) };
    script.faults.push(Fault { at, lasts: Some(ms(rng, 5_000..35_000)), kind });
}

pub(super) fn paced(rng: &mut StdRng, script: &mut Script) {
    let mut limit = OriginLimit::default();
    limit.per_second = Some(rng.random_range(1.0..3.0));
    limit.concurrency = rng.random_bool(0.5).then(|| rng.random_range(2..=3));
    script.node.origin_limits = [(String::new(), limit)].into();
    // Longer than the last key has to wait.
    script.node.request_timeout = Duration::from_secs(60);
    script.node.update_timeout = Duration::from_secs(60);
    script.node.fetch_stall_timeout = Duration::from_secs(60);
    let fetch_max = Duration::from_millis(100);
    let placed = false;
    script.data =
        Data { keys: rng.random_range(50..90), placed, value_bytes_max: 4_000, fetch_max, ..script.data.clone() };
    script.traffic = None;
    let machines = script.machines();
    let at = ms(rng, CALM_MS);
    for number in 0..script.data.keys {
        let node = machines[rng.random_range(0..machines.len())].clone();
        let at = at + ms(rng, 0..300);
        let key = format!("key/{number}");
        script.requests.push(Request { at, node, key, what: RequestKind::Get });
    }
}

pub(super) fn long_fetches(rng: &mut StdRng, script: &mut Script) {
    let keys = rng.random_range(16..40);
    let placed = false;
    let fetch_max = Duration::from_millis(100);
    let fetch_long = ms(rng, 4_000..20_000);
    script.data = Data { keys, placed, value_bytes_max: 4_000, fetch_max, fetch_long, ..script.data.clone() };
    script.node.updaters = rng.random_range(1..=3);
    // Longer than the last key has to wait.
    script.node.request_timeout = Duration::from_secs(600);
    script.node.update_timeout = Duration::from_secs(120);
    script.traffic = None;
    let machines = script.machines();
    let at = ms(rng, CALM_MS);
    for number in 0..keys {
        let node = machines[rng.random_range(0..machines.len())].clone();
        let later = if number.is_multiple_of(2) { ms(rng, 0..1_000) } else { ms(rng, 2_000..20_000) };
        script.requests.push(Request { at: at + later, node, key: format!("key/{number}"), what: RequestKind::Get });
    }
    // A fetch that makes progress is not begun anew.
    script.expect.fetches_max = Some(keys as u64);
}
