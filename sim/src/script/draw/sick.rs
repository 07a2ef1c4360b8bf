//! Nodes that are alive but cannot fetch or store keys.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};

use super::{
    faults,
    parts::{CALM_MS, ms, names},
};
use crate::script::{Data, Fault, FaultKind, Script, Sickness, SicknessKind, Traffic};

/// One in this many seeds has sick nodes as its subject.
const EVERY: u64 = 12;
const KEYS: usize = 150;
const VALUE_BYTES_MAX: usize = 4_000;

pub(super) fn is_subject_of(seed: u64) -> bool {
    seed % EVERY == EVERY / 2
}

/// Makes two nodes sick and empties one's disk, while clients request cold keys.
pub(super) fn draw(rng: &mut StdRng, script: &mut Script) {
    script.cluster.clients = 1;
    let fetch_max = Duration::from_millis(200);
    script.data =
        Data { keys: KEYS, value_bytes_max: VALUE_BYTES_MAX, fetch_max, vouches: rng.random(), ..Data::default() };
    script.node.repair_bytes_per_second = 0;
    script.traffic = Some(Traffic { per_second: 3.0, skew: 0.0, ..Traffic::default() });
    let small = SicknessKind::SmallDisk { bytes: rng.random_range(200..VALUE_BYTES_MAX as u64) };
    let mut nodes = faults::nodes(script);
    let mut kinds = [SicknessKind::ReadOnly {}, SicknessKind::NoOrigin {}, small];
    nodes.shuffle(rng);
    kinds.shuffle(rng);
    for (node, kind) in nodes.iter().cloned().zip(kinds).take(2) {
        let at = if kind == small { Duration::ZERO } else { ms(rng, CALM_MS) };
        let lasts = rng.random_bool(0.3).then(|| ms(rng, 20_000..40_000));
        script.sicknesses.push(Sickness { at, lasts, node, kind });
    }
    let kind = FaultKind::Vanish { node: nodes.swap_remove(rng.random_range(0..nodes.len())), keys: names(0..KEYS) };
    script.faults.push(Fault { at: ms(rng, 15_000..45_000).min(script.lasts), lasts: None, kind });
}

/// Adds a sick node to half of the scripts, among their other faults.
pub(super) fn add(seed: u64, script: &mut Script) {
    let rng = &mut StdRng::seed_from_u64(seed.rotate_left(41));
    let mut nodes = faults::nodes(script);
    if rng.random() {
        let kind = if rng.random() { SicknessKind::ReadOnly {} } else { SicknessKind::NoOrigin {} };
        let node = nodes.swap_remove(rng.random_range(0..nodes.len()));
        script.sicknesses.push(Sickness { at: ms(rng, 0..40_000), lasts: Some(ms(rng, 3_000..20_000)), node, kind });
    }
}
