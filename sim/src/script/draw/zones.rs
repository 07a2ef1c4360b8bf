//! Adds zones to a generated script.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::parts::ms;
use crate::script::{Expect, Fault, FaultKind, Left, Name, Script};

/// Puts the machines in zones. Some scripts also lose a zone for a while, or get their zones in a rolling restart.
pub fn add_zones(seed: u64, script: &mut Script) {
    let rng = &mut StdRng::seed_from_u64(seed.rotate_left(23));
    script.cluster.zones = [2, 3, 3, 3, 4][rng.random_range(0..5)];
    script.node.zone_copy_ttl = if rng.random_bool(0.7) { ms(rng, 2_000..20_000) } else { Duration::ZERO };
    // The expected counts assume neither zone copies nor further faults.
    script.expect = Expect::default();
    let at = script.lasts.mul_f64(rng.random_range(0.25..0.7));
    let lasts = ms(rng, 5_000..30_000);
    let lost = script.cluster.zone_of(rng.random_range(0..script.cluster.nodes));
    let machines = script.machines();
    let in_zone = |is_inside: bool| -> Vec<Name> {
        let numbers = (0..machines.len()).filter(|number| (script.cluster.zone_of(*number) == lost) == is_inside);
        numbers.map(|number| machines[number].clone()).collect()
    };
    let inside = in_zone(true);
    let outside = in_zone(false);
    let (kind, lasts) = match rng.random_range(0..8) {
        _ if outside.is_empty() => return,
        0 | 1 => (FaultKind::Crash { nodes: inside, disk: Left::Kept }, Some(lasts)),
        2 => (FaultKind::Cut { from: inside, to: outside, one_way: false }, Some(lasts)),
        3 => {
            script.cluster.zoneless = rng.random_range(1..=script.cluster.nodes - script.cluster.later);
            let nodes = machines[..script.cluster.zoneless].to_vec();
            (FaultKind::Roll { nodes, replicas: None, weight: None }, None)
        }
        _ => return,
    };
    script.faults.push(Fault { at: Duration::from_secs(at.as_secs()), lasts, kind });
    script.faults.sort_by_key(|fault| fault.at);
}
