//! What a dense script adds without a fault: more kinds of clients, and tighter limits. Faults excuse what others would show,
//! and these do not, so one script can have all of them.

use std::time::Duration;

use datad_gossip::internal::limits::Limits;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use super::{
    super::{Fault, FaultKind, Request, RequestKind as K, Script},
    parts::ms,
};

type Load = fn(&mut StdRng, &mut Script);

/// All loads, each with the share of dense scripts that have it.
const ALL: [(Load, f64); 5] = [(readers, 0.7), (updates, 0.6), (intents, 0.7), (hot_key, 0.3), (small_tables, 0.6)];
/// When the cluster has formed.
const BEGIN: Duration = Duration::from_secs(8);

pub(super) fn add(seed: u64, script: &mut Script) {
    let mut rng = StdRng::seed_from_u64(seed.rotate_left(56));
    for (load, share) in ALL {
        if rng.random_bool(share) {
            load(&mut rng, script);
        }
    }
    let lasts = script.lasts;
    script.requests.retain(|request| request.at < lasts);
    script.requests.sort_by_key(|request| request.at);
    script.faults.retain(|fault| fault.at <= lasts);
    script.faults.sort_by_key(|fault| fault.at);
}

/// Clients read in all ways.
fn readers(rng: &mut StdRng, script: &mut Script) {
    let kinds = [K::GetSlowly, K::GetRest, K::Http1, K::Http2, K::HttpStalled, K::HttpBroken];
    for request in script.requests.iter_mut().filter(|request| request.what == K::Get) {
        request.what = kinds.get(rng.random_range(0..3 * kinds.len())).copied().unwrap_or(K::Get);
    }
}

/// A few keys change twice in a row, and clients update and read them.
fn updates(rng: &mut StdRng, script: &mut Script) {
    if !script.node.refresh.is_empty() && script.allows_punctual_refreshes() {
        // They would excuse refreshes at the wrong time.
        return;
    }
    let keys = some_keys(rng, script);
    for (at, key) in moments(rng, script).into_iter().zip(keys.iter().cycle()) {
        for at in [at, at + script.data.fetch_max.mul_f64(rng.random())] {
            script.faults.push(Fault { at, lasts: None, kind: FaultKind::Change { keys: vec![key.clone()] } });
            ask(rng, script, at, key, &[K::Update]);
            ask(rng, script, at + script.data.fetch_max, key, &[K::Get]);
        }
    }
}

/// Clients want different things of a few keys, often at the same moment, and pin a pattern for a while.
fn intents(rng: &mut StdRng, script: &mut Script) {
    if script.data.disk_bytes.is_none() {
        script.cluster.pin_replicas = rng.random_range(0..=2);
    }
    let keys = some_keys(rng, script);
    for (at, key) in moments(rng, script).into_iter().zip(keys.iter().cycle()) {
        for _ in 0..rng.random_range(1..=2) {
            ask(rng, script, at, key, &[K::Pin, K::Unpin, K::Forget]);
        }
    }
    for at in moments(rng, script).into_iter().step_by(3) {
        ask(rng, script, at, "key/3*", &[K::Pin, K::Unpin]);
    }
}

/// One key is hot for a while.
fn hot_key(rng: &mut StdRng, script: &mut Script) {
    script.node.hot_rate = 3;
    script.node.hot_replicas = 1;
    script.node.hot_hold = ms(rng, 2_000..6_000);
    let begin = script.lasts.mul_f64(rng.random_range(0.2..0.7));
    for step in 0..400 {
        ask(rng, script, begin + Duration::from_millis(50) * step, "key/0", &[K::Get]);
    }
}

/// Pages, queues and logs are full after a few entries.
fn small_tables(_: &mut StdRng, script: &mut Script) {
    let drawn = toml::Table::try_from(&script.limits).expect("limits are a table");
    let least = toml::Table::try_from(Limits::chosen(|_, least, _| least)).expect("limits are a table");
    let counts = least.into_iter().filter(|(name, value)| value.is_integer() && !name.contains("bytes"));
    script.limits = drawn.into_iter().chain(counts).collect::<toml::Table>().try_into().expect("these are limits");
}

/// Moments in the midst of each fault, and every few seconds.
fn moments(rng: &mut StdRng, script: &Script) -> Vec<Duration> {
    let during = script.faults.iter().filter_map(|fault| Some(fault.at + fault.lasts? / 2));
    let regular = (BEGIN.as_secs()..script.lasts.as_secs()).step_by(5).map(Duration::from_secs);
    during.chain(regular).map(|at| at + ms(rng, 0..1_000)).collect()
}

fn some_keys(rng: &mut StdRng, script: &Script) -> Vec<String> {
    (0..4).map(|_| format!("key/{}", rng.random_range(0..script.data.keys))).collect()
}

/// A request of one of these kinds at any machine.
fn ask(rng: &mut StdRng, script: &mut Script, at: Duration, key: &str, kinds: &[K]) {
    let node = script.machines().choose(rng).cloned().unwrap_or_default();
    script.requests.push(Request {
        at,
        node,
        key: key.to_owned(),
        what: kinds.choose(rng).copied().unwrap_or_default(),
    });
}
