//! Pushes to the upstream, each followed by requests with a maximum age at several nodes.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::IndexedRandom};

use crate::script::{Fault, FaultKind, Request, RequestKind, Script};

/// Bursts in one script, pushes in a burst, and requests after each push.
const BURSTS: usize = 6;
const PUSHES: usize = 3;
const REQUESTS: usize = 3;

/// Adds them to most scripts. The pushes of a burst are close enough to overlap with each other's checks and updates.
pub(super) fn add(seed: u64, script: &mut Script) {
    let mut rng = StdRng::seed_from_u64(seed.rotate_left(35));
    let machines = script.machines();
    // Those requests wait for a key's first change, which must stay where it is.
    let awaits = script.requests.iter().any(|request| request.what == RequestKind::HttpAwaited);
    if awaits || script.data.keys == 0 || rng.random_bool(0.25) {
        return;
    }
    let gap = script.data.fetch_max + Duration::from_millis(50);
    for _ in 0..BURSTS {
        let key = format!("key/{}", rng.random_range(0..script.data.keys));
        // Requests that demand a version keep their meaning.
        let demands = |request: &Request| request.key == key && request.what == RequestKind::HttpNewest;
        if !script.data.max_age_ms.contains_key(&key) && script.requests.iter().any(demands) {
            continue;
        }
        script.data.max_age_ms.insert(key.clone(), if rng.random_bool(0.8) { 0 } else { 5_000 });
        let mut at = script.lasts.mul_f64(rng.random());
        for _ in 0..PUSHES {
            at = whole_ms(at + gap.mul_f64(rng.random()));
            if at + gap >= script.lasts {
                break;
            }
            script.faults.push(Fault { at, lasts: None, kind: FaultKind::Change { keys: vec![key.clone()] } });
            for _ in 0..REQUESTS {
                let at = whole_ms(at + gap.mul_f64(rng.random::<f64>().powi(3))) + Duration::from_millis(1);
                let node = machines.choose(&mut rng).expect("a cluster has machines").clone();
                script.requests.push(Request { at, node, key: key.clone(), what: RequestKind::HttpNewest });
            }
        }
    }
    script.faults.sort_by_key(|fault| fault.at);
    script.requests.sort_by_key(|request| request.at);
}

fn whole_ms(time: Duration) -> Duration {
    Duration::from_millis(time.as_millis() as u64)
}
