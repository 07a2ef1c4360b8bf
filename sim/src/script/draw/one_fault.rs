//! Draws one fault at a time, with enough time to recover from each. Consecutive seeds have each kind in turn.

use std::{ops::Range, time::Duration};

use rand::{RngExt, rngs::StdRng, seq::SliceRandom};

use super::parts::ms;
use crate::script::{
    ETCD_MEMBERS, Fault, FaultKind, Left, Name, RECOVERY, Script, Sickness, SicknessKind, Trigger, TriggerKind,
    TriggerPoint,
};

/// The time for one fault, and for what follows its end.
const EPISODE: Duration = Duration::from_secs(70);
/// The time between two moments at which a stalling machine runs, in milliseconds.
pub(super) const STALL_MS: Range<u64> = 500..3_000;
/// How long a lasting fault continues after the recovery time.
const OBSERVATION: Duration = Duration::from_secs(15);

enum Injected {
    Lasting(FaultKind),
    Brief(FaultKind),
    Database(SicknessKind),
    AfterWrite(TriggerKind),
    Stalls(Name),
    ScaleUp,
}

/// Adds the faults, and appends the name of the first one to that of the script. If `is_aimed`, every third one follows a write.
pub(super) fn add(seed: u64, is_aimed: bool, rng: &mut StdRng, script: &mut Script) {
    script.lasts = script.lasts.max(EPISODE);
    let mut start = Duration::ZERO;
    let mut choice = seed as usize;
    while start + EPISODE <= script.lasts {
        let mut machines = script.machines();
        machines.shuffle(rng);
        let mut all = kinds(&machines, script.cluster.etcd);
        if is_aimed {
            for (place, kind) in
                [TriggerKind::Crash, TriggerKind::Crash, TriggerKind::Disconnect].repeat(2).into_iter().enumerate()
            {
                all.insert(3 * place + 1, ("aimed", Injected::AfterWrite(kind)));
            }
        }
        all.push(("slow", Injected::Stalls(machines[0].clone())));
        if script.cluster.later == 0 {
            all.push(("scale-up", Injected::ScaleUp));
        }
        let (name, injected) = all.swap_remove(choice % all.len());
        if start.is_zero() {
            script.name = format!("{}-{name}", script.name);
        }
        let at = start + ms(rng, 8_000..12_000);
        let lasts = Some(RECOVERY + OBSERVATION);
        match injected {
            Injected::Lasting(kind) => script.faults.push(Fault { at, lasts, kind }),
            Injected::Brief(kind) => script.faults.push(Fault { at, lasts: Some(ms(rng, 3_000..6_000)), kind }),
            Injected::AfterWrite(kind) => {
                let trigger = Trigger::new(at, TriggerPoint::AfterWrite, kind, ms(rng, 500..3_000));
                script.triggers.push(Trigger { pick: Some(choice / 3 % 1_000), ..trigger });
            }
            Injected::Stalls(node) => {
                script.faults.push(Fault { at, lasts, kind: FaultKind::Slow { node, every: ms(rng, STALL_MS) } });
            }
            Injected::ScaleUp => {
                script.cluster.later = 2;
                script.cluster.nodes += 2;
                let nodes = script.machines().split_off(machines.len());
                script.faults.push(Fault { at, lasts: None, kind: FaultKind::Join { nodes } });
            }
            Injected::Database(kind) => script.sicknesses.push(Sickness { at, lasts, node: machines[0].clone(), kind }),
        }
        start += EPISODE + RECOVERY;
        choice = rng.random::<u32>() as usize;
    }
}

/// Lists what can happen to the first of `machines`.
fn kinds(machines: &[Name], has_etcd: bool) -> Vec<(&'static str, Injected)> {
    use Injected::{Brief, Database, Lasting};
    let node = &machines[0];
    let etcd: Vec<Name> = ETCD_MEMBERS.into_iter().filter(|_| has_etcd).map(Name::from).collect();
    let crash = |disk| FaultKind::Crash { nodes: vec![node.clone()], disk };
    let isolation = FaultKind::cut_off(node, [machines, &etcd].concat(), false);
    let pause = FaultKind::Pause { node: node.clone() };
    let mut all = vec![
        ("crash", Lasting(crash(Left::Nothing))),
        ("cut-link", Lasting(FaultKind::cut_off(node, machines[..2].to_vec(), false))),
        ("database-refuses", Database(SicknessKind::DatabaseRefuses {})),
        ("brief-isolation", Brief(isolation.clone())),
        ("pause", Lasting(pause.clone())),
        ("rollout", Brief(FaultKind::Roll { nodes: machines.to_vec(), replicas: None, weight: None })),
        ("database-hangs", Database(SicknessKind::DatabaseHangs {})),
        ("isolation", Lasting(isolation)),
        ("restart", Brief(crash(Left::Synced))),
        ("stop", Lasting(FaultKind::Leave { nodes: vec![node.clone()] })),
        ("wrong-clock", Lasting(FaultKind::Clock { node: node.clone(), jump_ms: 600_000 })),
        ("brief-pause", Brief(pause)),
    ];
    if has_etcd {
        all.push(("cut-from-etcd", Lasting(FaultKind::cut_off(node, etcd.clone(), false))));
        all.push(("etcd-down", Lasting(FaultKind::EtcdDown { members: etcd })));
    }
    all
}
