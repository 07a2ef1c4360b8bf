//! The parts of drawn scripts that all subjects share.

use std::{ops::Range, time::Duration};

use datad_gossip::{
    config::{NodeConfig, Profile, RefreshPolicy},
    internal::limits::Limits,
};
use rand::{Rng, RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};
use rand_distr::{Distribution, Zipf};

use super::super::{Data, Name, Request, RequestKind, Script, Traffic};
use crate::model::Link;

/// The most requests that are drawn for traffic.
const REQUESTS_MAX: usize = 2_000_000;
/// Time in which a cluster becomes calm.
pub(super) const CALM_MS: Range<u64> = 13_000..16_000;

/// The parameters of a script besides its seed.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Shape {
    /// Machines with a provider.
    pub nodes: usize,
    /// How long faults go on.
    pub lasts: Duration,
    /// Whether the nodes coordinate through etcd.
    pub etcd: bool,
    /// Whether the nodes mirror git repositories.
    pub git: bool,
    /// Whether a script has more kinds of load, and several kinds of unusual clients and disks instead of one.
    pub dense: bool,
}

impl Default for Shape {
    fn default() -> Self {
        Self { nodes: 5, lasts: Duration::from_secs(60), etcd: false, git: false, dense: false }
    }
}

/// A time in this range of milliseconds.
pub(super) fn ms(rng: &mut StdRng, range: Range<u64>) -> Duration {
    Duration::from_millis(rng.random_range(range))
}

/// The keys with these numbers.
pub(super) fn names(keys: Range<usize>) -> Vec<String> {
    keys.map(|number| format!("key/{number}")).collect()
}

/// Sizes and times inside nodes: some as usual, some at their least value, and others in between.
pub(super) fn limits(rng: &mut StdRng) -> Limits {
    // One more limit does not change what else is drawn.
    let mut rng = StdRng::seed_from_u64(rng.next_u64());
    Limits::chosen(|_, least, usual| match rng.random_range(0..10) {
        0..5 => usual,
        5..8 => least,
        // Each size between the two is as likely as its double.
        _ => (((least + 1) as f64) * ((usual + 1) as f64 / (least + 1) as f64).powf(rng.random())) as u64,
    })
}

/// Draws the requests of a script that has only their rate.
pub fn expand(rng: &mut StdRng, script: &mut Script) {
    let Some(traffic) = script.traffic.take() else { return };
    let machines = script.machines();
    let keys = script.data.keys as f64;
    let zipf = Zipf::new(keys, traffic.skew).expect("checked: there are keys, and skew is not negative");
    // Each run has other popular keys.
    let mut order: Vec<usize> = (0..script.data.keys).collect();
    order.shuffle(rng);
    let mean_ms = 1_000.0 / traffic.per_second;
    let mut at_ms = 0.0;
    while script.requests.len() < REQUESTS_MAX {
        at_ms += -mean_ms * f64::ln(rng.random_range(f64::EPSILON..1.0));
        let at = Duration::from_millis(at_ms as u64);
        if at >= script.lasts {
            break;
        }
        let missing = script.data.missing > 0 && rng.random_bool(0.03);
        let key = if missing {
            format!("missing/{}", rng.random_range(0..script.data.missing))
        } else {
            format!("key/{}", order[zipf.sample(rng) as usize - 1])
        };
        let what = request_kind(rng, &traffic);
        let what = if missing && what.is_intent() { RequestKind::Get } else { what };
        if !what.is_intent() && rng.random_bool(traffic.herds) {
            let ask = |node: &Name| Request { at, node: node.clone(), key: key.clone(), what };
            script.requests.extend(machines.iter().map(ask));
        } else {
            let node = machines[rng.random_range(0..machines.len())].clone();
            script.requests.push(Request { at, node, key, what });
        }
    }
    script.requests.sort_by_key(|request| request.at);
}

/// In some scripts, lets clients push over HTTP, often twice in a row, demand a version, or ask during faults whether a
/// node is ready.
pub(super) fn over_http(seed: u64, script: &mut Script) {
    let mut rng = StdRng::seed_from_u64(seed.rotate_left(40));
    if rng.random_bool(0.5) {
        return;
    }
    let mut again = Vec::new();
    for request in &mut script.requests {
        let (pushes, demands) = match request.what {
            RequestKind::Update => (0.4, 0.0),
            RequestKind::Http1 => (0.0, 0.5),
            RequestKind::Get => (0.03, 0.05),
            _ => continue,
        };
        if rng.random_bool(pushes) {
            request.what = RequestKind::HttpPush;
            let at = request.at + Duration::from_millis(rng.random_range(0..2_500));
            if at < script.lasts && rng.random_bool(0.6) {
                again.push(Request { at, ..request.clone() });
            }
        } else if rng.random_bool(demands) {
            request.what = RequestKind::HttpAtLeast;
        }
    }
    script.requests.extend(again);
    let machines = script.machines();
    for fault in &script.faults {
        let at = fault.at + Duration::from_millis(rng.random_range(2_000..9_000));
        let ask = |node: &Name| Request { at, node: node.clone(), key: "key/0".into(), what: RequestKind::HttpReady };
        script.requests.extend(machines.iter().filter(|_| at < script.lasts).map(ask));
    }
    script.requests.sort_by_key(|request| request.at);
}

fn request_kind(rng: &mut StdRng, traffic: &Traffic) -> RequestKind {
    if rng.random_bool(traffic.intents) {
        return [RequestKind::Pin, RequestKind::Pin, RequestKind::Unpin, RequestKind::Forget][rng.random_range(0..4)];
    }
    if rng.random_bool(traffic.updates) {
        return RequestKind::Update;
    }
    if rng.random_bool(traffic.slow) {
        return [RequestKind::GetSlowly, RequestKind::GetRest][rng.random_range(0..2)];
    }
    if rng.random_bool(traffic.http) {
        let kinds = [RequestKind::Http1, RequestKind::Http2, RequestKind::HttpStalled, RequestKind::HttpBroken];
        return kinds[rng.random_range(0..4)];
    }
    RequestKind::Get
}

pub(super) fn network(rng: &mut StdRng) -> Link {
    Link {
        latency: Duration::from_millis(rng.random_range(1..6)),
        jitter: Duration::from_millis(rng.random_range(0..5)),
        loss: if rng.random_bool(0.3) { rng.random_range(0.0..0.01) } else { 0.0 },
        duplication: if rng.random_bool(0.3) { rng.random_range(0.0..0.01) } else { 0.0 },
        mtu: if rng.random_bool(0.5) { 1_472 } else { 8_972 },
        ..Link::default()
    }
}

pub(super) fn node(rng: &mut StdRng) -> NodeConfig {
    // In this order: another one would change what the seeds draw.
    let mut config = NodeConfig {
        profile: if rng.random_bool(0.3) { Profile::local() } else { Profile::lan() },
        replicas: rng.random_range(1..=3),
        updaters: rng.random_range(1..=4),
        repair_delay: {
            let longest = if rng.random_bool(0.2) { 25_000 } else { 8_000 };
            Duration::from_millis(rng.random_range(500..longest))
        },
        trim_delay: Duration::from_millis(rng.random_range(200..4_000)),
        request_timeout: Duration::from_millis(rng.random_range(5_000..20_000)),
        update_timeout: Duration::from_millis(rng.random_range(8_000..30_000)),
        not_found_ttl: Some(Duration::from_millis(rng.random_range(0..10_000))),
        balance_interval: Duration::from_secs(rng.random_range(10..300)),
        mass_failure_pause: Duration::from_millis(rng.random_range(1_000..30_000)),
        repairs: rng.random_range(1..=4),
        fetch_stall_timeout: Duration::from_millis(rng.random_range(8_000..30_000)),
        ..NodeConfig::default()
    };
    if rng.random_bool(0.3) {
        config.hot_rate = rng.random_range(1..6);
        config.hot_hold = Duration::from_millis(rng.random_range(2_000..15_000));
    }
    if rng.random_bool(0.3) {
        let interval = Duration::from_millis(rng.random_range(15_000..30_000));
        config.refresh = [("key/1".to_owned(), RefreshPolicy::every(interval))].into();
    }
    config.repair_bytes_per_second = if rng.random_bool(0.3) { rng.random_range(50_000..1_000_000) } else { 0 };
    config
}

pub(super) fn data(rng: &mut StdRng) -> Data {
    Data {
        keys: rng.random_range(5..40),
        missing: rng.random_range(0..4),
        value_bytes_max: [4_000, 4_000, 4_000, 200_000, 1_000_000][rng.random_range(0..5)],
        vouches: rng.random_bool(0.5),
        placed: rng.random_bool(0.3),
        fetch_max: Duration::from_millis(rng.random_range(20..2_000)),
        scan_pause: Duration::from_millis(if rng.random_bool(0.3) { rng.random_range(1..200) } else { 0 }),
        ..Data::default()
    }
}

/// A value of a key that is this long, the same at every call.
#[must_use]
pub fn value_of(seed: u64, number: usize, version: usize, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length.max(1)];
    StdRng::seed_from_u64(seed ^ (number as u64) << 32 ^ (version as u64) << 8).fill_bytes(&mut bytes);
    bytes
}

/// A value of a key, the same at every call. All values of a key with an even number are equally long, so
/// that the parts of two versions fit together.
#[must_use]
pub fn value(seed: u64, number: usize, version: usize, bytes_max: usize) -> Vec<u8> {
    let rng = |version: usize| StdRng::seed_from_u64(seed ^ (number as u64) << 32 ^ (version as u64) << 8);
    // Many values are small and few are large.
    let length = |rng: &mut StdRng| (bytes_max as f64 * rng.random::<f64>().powi(4)) as usize;
    let mut rng_of_bytes = rng(version);
    let own = length(&mut rng_of_bytes);
    let length = if number.is_multiple_of(2) { length(&mut rng(0)) } else { own };
    let mut bytes = vec![0; length.max(1)];
    rng_of_bytes.fill_bytes(&mut bytes);
    bytes
}
