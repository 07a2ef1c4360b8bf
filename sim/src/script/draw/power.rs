//! Draws scripts in which machines boot and stop together: late DNS, new addresses, simultaneous stops and partial returns.

use std::time::Duration;

use datad_gossip::config::Profile;
use rand::{RngExt, SeedableRng, rngs::StdRng, seq::SliceRandom};

use super::{
    super::{
        Cluster, Data, Fault, FaultKind, Left, Name, Request, RequestKind, Script, Sickness, SicknessKind, Traffic,
    },
    parts::{expand, limits, ms, names, node},
};

/// When the cluster is calm after its first boot, unless DNS is late.
const CALM_AT: Duration = Duration::from_secs(17);
/// The time that a cluster gets to adapt to a new address.
const ADAPTING: Duration = Duration::from_secs(10);
const KEYS: usize = 30;

/// Returns a script with one of five events, which consecutive seeds take in turn.
#[must_use]
pub fn draw_power(seed: u64) -> Script {
    let mut rng = StdRng::seed_from_u64(seed.rotate_left(31));
    let nodes = rng.random_range(3..=6);
    let mut script = Script {
        name: "power".into(),
        about: format!("drawn from seed {seed}"),
        seed: Some(seed),
        cluster: Cluster { nodes, clients: rng.random_range(0..=1), ..Cluster::default() },
        node: node(&mut rng),
        limits: limits(&mut rng),
        data: Data { keys: KEYS, placed: true, missing: 0, fetch_max: ms(&mut rng, 50..300), ..Data::default() },
        // With more, clients would fetch the keys whose loss is to be noticed.
        traffic: Some(Traffic { per_second: 0.5, ..Traffic::default() }),
        ..Script::default()
    };
    script.network.latency = ms(&mut rng, 2..20);
    script.node.profile = Profile::lan();
    script.node.repair_delay = ms(&mut rng, 3_000..7_000);
    script.node.mass_failure_pause = ms(&mut rng, 28_000..34_000);
    let mut nodes = script.machines()[..nodes].to_vec();
    nodes.shuffle(&mut rng);
    let mut draft = Draft { rng, script, nodes };
    draft.pin(Duration::from_secs(4), 0..10);
    [Draft::late_dns, Draft::new_addresses, Draft::stops, Draft::partial_return, Draft::mass_failure]
        [(seed % 5) as usize](&mut draft);
    expand(&mut draft.rng, &mut draft.script);
    draft.script
}

struct Draft {
    rng: StdRng,
    script: Script,
    /// In random order.
    nodes: Vec<Name>,
}

impl Draft {
    /// DNS is late at the first boot, and again after a power failure.
    fn late_dns(&mut self) {
        let at = CALM_AT + ms(&mut self.rng, 0..8_000);
        for node in self.some_nodes(1) {
            for boot in [Duration::ZERO, at] {
                let lasts = ms(&mut self.rng, 4_000..16_000);
                self.sicken(boot, lasts, &node, SicknessKind::NoDns {});
            }
        }
        for node in self.nodes.clone() {
            let lasts = ms(&mut self.rng, 500..6_000);
            self.crash(at, Some(lasts), &[node]);
        }
        self.script.lasts = at + Duration::from_secs(18);
    }

    /// Machines get new addresses, while they run or while they are off.
    fn new_addresses(&mut self) {
        for node in self.some_nodes(1) {
            let at = CALM_AT + ms(&mut self.rng, 0..3_000);
            self.sicken(at, ADAPTING, &node, SicknessKind::NewAddress {});
            if self.rng.random() {
                let lasts = ms(&mut self.rng, 200..4_000);
                self.crash(at, Some(lasts), &[node]);
            }
        }
        self.script.lasts = CALM_AT + Duration::from_secs(15);
    }

    /// Several nodes, perhaps all, stop at once or within a moment. They miss new pins.
    fn stops(&mut self) {
        self.script.cluster.upgrade = self.script.cluster.clients == 0 && self.rng.random_bool(0.3);
        let spread_ms = [1, 60, 1_500][self.rng.random_range(0..3)];
        for node in self.some_nodes(2) {
            let at = CALM_AT + ms(&mut self.rng, 0..spread_ms);
            let lasts = Some(ms(&mut self.rng, 14_000..16_000));
            self.script.faults.push(Fault { at, lasts, kind: FaultKind::Leave { nodes: vec![node] } });
        }
        self.pin(CALM_AT + Duration::from_secs(6), 10..14);
        self.script.lasts = CALM_AT + Duration::from_secs(22);
    }

    /// All machines lose their power, and only some return.
    fn partial_return(&mut self) {
        let returning = self.rng.random_range(1..self.nodes.len());
        for (index, node) in self.nodes.clone().into_iter().enumerate() {
            let lasts = (index < returning).then(|| ms(&mut self.rng, 500..4_000));
            self.crash(CALM_AT, lasts, &[node]);
        }
        // A single one must not stay alone, because it would never have joined.
        if returning == 1 {
            self.script.faults[1].lasts = Some(Duration::from_secs(38));
        }
    }

    /// Most machines die, and the others restart during the pause.
    fn mass_failure(&mut self) {
        let mut survivors = self.nodes.clone();
        let lost = survivors.split_off((survivors.len() - 1) / 2);
        self.crash(CALM_AT, Some(Duration::from_secs(42)), &lost);
        let at = CALM_AT + ms(&mut self.rng, 14_000..27_000);
        self.crash(at, Some(Duration::from_secs(1)), &survivors);
    }

    /// Returns at least this many nodes, and the first one only with all others.
    fn some_nodes(&mut self, least: usize) -> Vec<Name> {
        let count = self.rng.random_range(least..=self.nodes.len());
        self.nodes[self.nodes.len() - count..].to_vec()
    }

    fn pin(&mut self, at: Duration, keys: std::ops::Range<usize>) {
        for key in names(keys) {
            self.script.requests.push(Request { at, node: self.nodes[0].clone(), key, what: RequestKind::Pin });
        }
    }

    fn crash(&mut self, at: Duration, lasts: Option<Duration>, nodes: &[Name]) {
        self.script.faults.push(Fault {
            at,
            lasts,
            kind: FaultKind::Crash { nodes: nodes.to_vec(), disk: Left::Synced },
        });
    }

    fn sicken(&mut self, at: Duration, lasts: Duration, node: &Name, kind: SicknessKind) {
        self.script.sicknesses.push(Sickness { at, lasts: Some(lasts), node: node.clone(), kind });
    }
}
