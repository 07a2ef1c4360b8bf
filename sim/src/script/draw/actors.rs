//! Draws scripts in which key actors move under load, and must keep their state.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};

use super::parts::{expand, ms};
use crate::script::{Cluster, Data, Fault, FaultKind, RequestKind, Script, Traffic};

/// The nodes that run from the start.
const FIRST_NODES: usize = 3;

/// Returns a script in which three nodes grow to up to nine at once, several leave together, and all restart in turn.
#[must_use]
pub fn draw_actors(seed: u64) -> Script {
    let rng = &mut StdRng::seed_from_u64(seed.rotate_left(29));
    let later = rng.random_range(4..=6);
    let mut script = Script {
        name: "actors".into(),
        about: format!("drawn from seed {seed}"),
        seed: Some(seed),
        lasts: Duration::from_secs(80),
        cluster: Cluster { nodes: FIRST_NODES + later, later, clients: 1, ..Cluster::default() },
        data: Data { keys: 12, missing: 0, ..Data::default() },
        traffic: Some(Traffic { per_second: rng.random_range(2.0..12.0), skew: 0.5, ..Traffic::default() }),
        ..Script::default()
    };
    script.network.latency = ms(rng, 1..40);
    script.network.jitter = ms(rng, 0..10);
    expand(rng, &mut script);
    for request in script.requests.iter_mut() {
        request.what = RequestKind::Actor;
    }

    let mut nodes = script.machines();
    nodes.truncate(script.cluster.nodes);
    let join = FaultKind::Join { nodes: nodes[FIRST_NODES..].to_vec() };
    nodes.shuffle(rng);
    // One of the first nodes stays, because only they are sure to have the actor type.
    let leaving = nodes[..FIRST_NODES - 1].to_vec();
    let leave = if rng.random() { FaultKind::Drain { nodes: leaving } } else { FaultKind::Leave { nodes: leaving } };
    nodes.shuffle(rng);
    let joined = ms(rng, 18_000..22_000);
    script.faults = vec![
        Fault { at: joined, lasts: None, kind: join },
        Fault { at: joined + ms(rng, 500..6_000), lasts: Some(ms(rng, 5_000..10_000)), kind: leave },
        Fault {
            at: ms(rng, 45_000..50_000),
            lasts: None,
            kind: FaultKind::Roll { nodes, replicas: None, weight: None },
        },
    ];
    script
}
