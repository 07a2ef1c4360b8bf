//! Scripts about what nodes miss: news while they are cut off, and data while the upstream fails.

use std::time::Duration;

use rand::{RngExt, rngs::StdRng, seq::SliceRandom};

use super::{
    super::{Data, Fault, FaultKind, Left, Name, Request, RequestKind, Script, Traffic},
    faults,
    parts::{CALM_MS, ms},
};

pub(super) fn missed(rng: &mut StdRng, script: &mut Script) {
    script.cluster.clients = 1;
    script.data.keys = rng.random_range(6..14);
    script.data.value_bytes_max = [4_000, 1_000_000][rng.random_range(0..2)];
    script.data.fetch_max = Duration::from_millis(200);
    // It takes a while to make up for what was missed.
    script.network.bytes_per_second = rng.random_range(50_000..500_000);
    script.node.replicas = rng.random_range(2..=3);
    script.traffic = Some(Traffic { per_second: rng.random_range(0.3..2.0), ..Traffic::default() });
    let nodes = faults::nodes(script);
    let machines = script.machines();
    let any = |rng: &mut StdRng| nodes[rng.random_range(0..nodes.len())].clone();
    let wrong = rng.random_bool(0.4).then(|| any(rng));
    if let Some(node) = wrong.clone() {
        let jump_ms = rng.random_range(20_000..300_000) * [1, 1, -1][rng.random_range(0..3)];
        let kind = FaultKind::Clock { node, jump_ms };
        script.faults.push(Fault { at: Duration::from_secs(1), lasts: Some(script.lasts), kind });
    }
    let mut at = ms(rng, CALM_MS);
    while at < script.lasts {
        // What a wrong clock has dated counts for more than it should, or for less.
        let away = wrong.clone().filter(|_| rng.random_bool(0.6)).unwrap_or_else(|| any(rng));
        let mut others = machines.clone();
        others.retain(|other| *other != away);
        others.shuffle(rng);
        if others.is_empty() {
            break;
        }
        let back = ms(rng, 3_000..9_000);
        let cut = |to: &[Name], lasts| {
            let kind = FaultKind::Cut { from: vec![away.clone()], to: to.to_vec(), one_way: false };
            Fault { at, lasts: Some(lasts), kind }
        };
        let longer = rng.random_range(0..others.len());
        script.faults.extend([cut(&others, back), cut(&others[..longer], back + ms(rng, 1_000..8_000))]);
        news(rng, script, at, back, &[&away, &others[0]]);
        at += back + ms(rng, 9_000..16_000);
    }
    let lasts = script.lasts;
    script.requests.retain(|request| request.at < lasts);
}

/// What happens at the time `at` at which the first node is cut off, until it is `back`. The second one hears of it.
fn news(rng: &mut StdRng, script: &mut Script, at: Duration, back: Duration, [away, by]: &[&Name; 2]) {
    let mut keys: Vec<String> = (0..script.data.keys).map(|number| format!("key/{number}")).collect();
    keys.shuffle(rng);
    let changed = keys.split_off(keys.len() / 2);
    // The node that goes has just brought them up to date.
    for at in [at.saturating_sub(Duration::from_secs(4)), at + ms(rng, 0..500)] {
        script.faults.push(Fault { at, lasts: None, kind: FaultKind::Change { keys: changed.clone() } });
    }
    for key in changed {
        let mut ask =
            |at, node: &Name, what| script.requests.push(Request { at, node: node.clone(), key: key.clone(), what });
        ask(at.saturating_sub(ms(rng, 1_500..3_500)), away, RequestKind::Update);
        ask(at + ms(rng, 500..1_500), by, RequestKind::Update);
        for _ in 0..3 {
            ask(at + back + ms(rng, 0..6_000), away, RequestKind::Get);
        }
    }
    for key in keys.into_iter().take(3) {
        let what = [RequestKind::Pin, RequestKind::Unpin, RequestKind::Forget][rng.random_range(0..3)];
        script.requests.push(Request { at: at + ms(rng, 500..2_500), node: (*by).clone(), key, what });
    }
}

pub(super) fn outages(rng: &mut StdRng, script: &mut Script) {
    script.data = Data { keys: rng.random_range(8..20), placed: false, value_bytes_max: 4_000, ..script.data.clone() };
    script.node.replicas = rng.random_range(1..=3);
    script.traffic = None;
    let machines = script.machines();
    let mut keys: Vec<String> = (0..script.data.keys).map(|number| format!("key/{number}")).collect();
    let mut at = ms(rng, CALM_MS);
    while at < script.lasts {
        let lasts = ms(rng, 4_000..20_000);
        let kind = match rng.random_range(0..3) {
            0 => FaultKind::UpstreamLimits { keys: keys.clone(), after: ms(rng, 5_000..10_000) },
            _ => FaultKind::UpstreamDown {},
        };
        script.faults.push(Fault { at, lasts: Some(lasts), kind });
        for key in keys.split_off(keys.len() - keys.len().min(4)) {
            let what = [RequestKind::Pin, RequestKind::Pin, RequestKind::Get][rng.random_range(0..3)];
            let node = machines[rng.random_range(0..machines.len())].clone();
            script.requests.push(Request { at: at + ms(rng, 0..lasts.as_millis() as u64), node, key, what });
        }
        at += lasts + ms(rng, 3_000..12_000);
    }
    let lasts = script.lasts;
    script.requests.retain(|request| request.at < lasts);
}

/// One node gets all intents. Nodes crash while they compact their logs and have forgets to carry out. Later one of them
/// misses nothing but an intent that repeats an earlier one.
pub(super) fn repeats(rng: &mut StdRng, script: &mut Script) {
    use RequestKind::{Forget, Get, Pin, Unpin};
    script.data.keys = 16;
    script.data.value_bytes_max = 4_000;
    script.traffic = None;
    script.data.fetch_max = Duration::from_millis(200);
    script.data.remove_max = ms(rng, 500..2_000);
    script.node.replicas = 3;
    script.limits.log_slack_entries = 0;
    let mut nodes = faults::nodes(script);
    nodes.shuffle(rng);
    let mut ask = |at_ms, key: &str, what| {
        let at = Duration::from_millis(at_ms);
        let node = nodes[0].clone();
        let key = format!("key/{key}");
        script.requests.extend((at < script.lasts).then_some(Request { at, node, key, what }));
    };
    for number in 0..8 {
        ask(10_000, &number.to_string(), Forget);
    }
    for time in 0..50_u64 {
        ask(10_000 + 20 * time, "15", if time.is_multiple_of(2) { Pin } else { Unpin });
    }
    let steps = [(26, "1*", Pin), (34, "1*", Unpin), (26, "14", Unpin), (45, "14", Pin), (46, "14", Unpin)];
    for (second, key, what) in steps {
        ask(1_000 * second, key, what);
    }
    for key in ["8", "9"] {
        for (at, what) in [(26_000, Forget), (33_000, Get), (45_000, Forget)] {
            ask(at, key, what);
        }
    }
    script.requests.sort_by_key(|request| request.at);
    let kind = FaultKind::Crash { nodes: nodes.clone(), disk: Left::Synced };
    script.faults.push(Fault { at: ms(rng, 10_500..11_500), lasts: Some(ms(rng, 1_500..3_000)), kind });
    let away = nodes.split_off(nodes.len() - 1);
    let kind = if rng.random_bool(0.5) {
        FaultKind::Cut { from: away, to: nodes, one_way: false }
    } else {
        FaultKind::Crash { nodes: away, disk: Left::Kept }
    };
    script.faults.push(Fault { at: ms(rng, 40_000..45_000), lasts: Some(ms(rng, 9_000..14_000)), kind });
}
