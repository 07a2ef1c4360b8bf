//! Draws what happens to the pods of a Kubernetes Deployment. Consecutive seeds have each drill in turn.

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::parts::ms;
use crate::{
    model::Link,
    script::{BuiltinApp, Cluster, ETCD_MEMBERS, Fault, FaultKind, Left, Name, Script, Sickness, SicknessKind},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Drill {
    SingleReplica,
    /// Several rollouts, and a scale-down to one pod.
    Rollouts,
    /// A pod of another cluster with the same key gets the address of a crashed one.
    Stranger,
    /// A pod crashes, and the others are replaced within the grace period.
    WitnessesLeave,
    /// A pod crashes before it begins to host.
    BadRelease,
    CutLink,
    /// Beside the cut link, replies are lost on each hop through the relay.
    LostReplies,
    /// A pod stops while it is cut off for a few seconds.
    StopInPartition,
    CutFromEtcd,
    StopWithoutEtcd,
    /// A partition outlasts the listing of dead members, and no seed resolves afterwards.
    LongPartition,
}

impl Drill {
    pub(crate) fn of_seed(seed: u64) -> Self {
        const USUAL: [Drill; 10] = [
            Drill::SingleReplica,
            Drill::Rollouts,
            Drill::Stranger,
            Drill::WitnessesLeave,
            Drill::BadRelease,
            Drill::CutLink,
            Drill::LostReplies,
            Drill::CutFromEtcd,
            Drill::StopWithoutEtcd,
            Drill::StopInPartition,
        ];
        // It takes as long as all others together.
        if seed % 50 == 11 { Self::LongPartition } else { USUAL[seed as usize % USUAL.len()] }
    }
}

pub(super) fn draw(seed: u64) -> Script {
    let rng = &mut StdRng::seed_from_u64(seed.rotate_left(53));
    let drill = Drill::of_seed(seed);
    let (nodes, later) = match drill {
        Drill::SingleReplica => (1, 0),
        Drill::BadRelease => (4, 1),
        _ => (3, 0),
    };
    let etcd = matches!(drill, Drill::CutFromEtcd | Drill::StopWithoutEtcd);
    let mut script = Script {
        name: format!("pods-{drill:?}"),
        about: format!("drawn from seed {seed}"),
        seed: Some(seed),
        app: Some(BuiltinApp::Pods),
        cluster: Cluster { nodes, later, etcd, pods: true, plaintext: true, ..Cluster::default() },
        network: Link { latency: ms(rng, 2..8), jitter: ms(rng, 0..10), ..Link::default() },
        ..Script::default()
    };
    let start = ms(rng, 6_000..8_000);
    script.lasts = start + add_faults(drill, rng, &mut script.faults);
    for fault in &mut script.faults {
        fault.at += start;
    }
    if drill == Drill::LongPartition {
        let without_dns = |node| Sickness { at: start, lasts: None, node, kind: SicknessKind::NoDns {} };
        script.sicknesses = script.machines().into_iter().map(without_dns).collect();
    }
    script
}

/// Adds the faults, with times from the first one. Returns how long the drill takes.
fn add_faults(drill: Drill, rng: &mut StdRng, faults: &mut Vec<Fault>) -> Duration {
    let s = Duration::from_secs;
    let names = |names: &[&str]| names.iter().copied().map(Name::from).collect::<Vec<_>>();
    let crash = |node| FaultKind::Crash { nodes: names(&[node]), disk: Left::Nothing };
    let roll = |nodes| FaultKind::Roll { nodes, replicas: None, weight: None };
    let cut = |from, to, one_way| FaultKind::Cut { from: names(&[from]), to, one_way };
    let mut add = |at, lasts, kind| faults.push(Fault { at, lasts, kind });
    match drill {
        Drill::SingleReplica => s(35),
        Drill::Rollouts => {
            let rollouts = rng.random_range(1..=8);
            add(s(0), None, roll(names(&["n1", "n2", "n3"].repeat(rollouts))));
            let end = s(10) * rollouts as u32;
            add(end, None, FaultKind::Leave { nodes: names(&["n2", "n3"]) });
            end + s(5)
        }
        Drill::Stranger => {
            add(s(0), None, crash("n3"));
            let latest_ms = if rng.random() { 2_000 } else { 40_000 };
            let at = ms(rng, 1..latest_ms);
            add(at, None, FaultKind::Stranger { name: "n3-staging".into(), certificate: true });
            at + s(15)
        }
        Drill::WitnessesLeave => {
            add(s(0), None, crash("n3"));
            add(ms(rng, 0..4_000), None, roll(names(&["n1", "n2"].repeat(rng.random_range(1..=2)))));
            s(20)
        }
        Drill::BadRelease => {
            add(s(0), None, FaultKind::Join { nodes: names(&["n4"]) });
            add(ms(rng, 200..6_000), None, crash("n4"));
            s(20)
        }
        Drill::CutLink => {
            add(s(0), None, cut("n1", names(&["n3"]), rng.random_bool(0.3)));
            s(25)
        }
        Drill::LostReplies => {
            add(s(0), None, cut("n1", names(&["n3"]), false));
            add(ms(rng, 5_000..7_000), Some(s(5)), cut("n3", names(&["n2"]), true));
            add(ms(rng, 18_000..20_000), Some(s(5)), cut("n2", names(&["n1"]), true));
            s(30)
        }
        Drill::StopInPartition => {
            add(s(0), Some(ms(rng, 4_000..9_000)), cut("n3", names(&["n1", "n2"]), false));
            add(ms(rng, 0..4_000), None, FaultKind::Leave { nodes: names(&["n3"]) });
            s(25)
        }
        Drill::CutFromEtcd => {
            add(s(0), Some(ms(rng, 45_000..55_000)), cut("n3", names(&ETCD_MEMBERS), false));
            s(65)
        }
        Drill::StopWithoutEtcd => {
            add(s(0), None, FaultKind::EtcdDown { members: names(&ETCD_MEMBERS) });
            add(ms(rng, 0..15_000), None, FaultKind::Leave { nodes: names(&["n3"]) });
            s(50)
        }
        Drill::LongPartition => {
            add(s(0), Some(s(620)), cut("n3", names(&["n1", "n2"]), false));
            s(660)
        }
    }
}
