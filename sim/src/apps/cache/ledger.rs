//! Records invalidations, and decides which guarantees apply to a call under the faults so far.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use crate::env::{
    Disturbance::{Crash, Estranged, Etcd, Machine, Members, Network, Pause, PauseBeside, Suspicion},
    Env, FaultClass,
};

/// How long members may take to agree again after a fault.
const AFTERMATH: Duration = Duration::from_secs(8);

/// The acknowledged invalidations of each key, in order.
#[derive(Default)]
struct Acknowledged(BTreeMap<u8, Vec<Invalidation>>);

#[derive(Clone, Copy)]
pub(super) struct Invalidation {
    /// The version that was committed before it began.
    version: u64,
    began: Duration,
    machine: usize,
    /// Whether it has skipped only members that had stepped aside. No stall excuses a stale read then.
    has_reached_all: bool,
}

pub(super) fn acknowledge(env: &Env, key: u8, version: u64, began: Duration) {
    env.event(format_args!("invalidated row {key} for version {version}"));
    let has_reached_all = !env.had(&[Suspicion(env.machine()), Network, Etcd, Crash], began.saturating_sub(AFTERMATH));
    let invalidation = Invalidation { version, began, machine: env.machine(), has_reached_all };
    env.record(|all: &mut Acknowledged| all.0.entry(key).or_default().push(invalidation));
}

pub(super) fn invalidations(env: &Env, key: u8) -> Vec<Invalidation> {
    env.record(|all: &mut Acknowledged| all.0.get(&key).cloned().unwrap_or_default())
}

/// Returns the oldest version that a read may return now, if it `began` after these invalidations.
pub(super) fn required_version(env: &Env, invalidations: &[Invalidation], began: Duration) -> u64 {
    if env.had(&[Network], began.saturating_sub(AFTERMATH)) {
        return 0;
    }
    // A skipped member learns of an invalidation only from a member that still runs, unless it was skipped because of its own pause.
    let is_binding = |invalidation: &&Invalidation| {
        !env.had(&[Network, Etcd, PauseBeside(env.machine())], invalidation.began.saturating_sub(AFTERMATH))
            || !env.had(&[Machine(invalidation.machine)], invalidation.began.min(began.saturating_sub(AFTERMATH)))
    };
    let is_in_reach = |invalidation: &&Invalidation| {
        !env.had(&[Estranged { reader: env.machine(), writer: invalidation.machine }], began)
    };
    let counts = |invalidation: &&Invalidation| {
        invalidation.has_reached_all || (is_in_reach(invalidation) && is_binding(invalidation))
    };
    invalidations.iter().rev().find(counts).map_or(0, |invalidation| invalidation.version)
}

/// Returns whether all members have agreed on each other since `since`.
pub(super) fn is_cluster_calm(env: &Env, since: Duration) -> bool {
    !env.had(&[Network, Etcd, Pause, Crash], since.saturating_sub(AFTERMATH))
        && !env.had(&[Members], since.saturating_sub(AFTERMATH / 4))
}

pub(super) fn is_database_calm(env: &Env, since: Duration) -> bool {
    !env.had_since(FaultClass::Database, since.saturating_sub(AFTERMATH))
}

/// Returns whether a call that `began` then may fail.
pub(super) fn may_fail(env: &Env, began: Duration, has_peers: bool) -> bool {
    let faults = env.connection().faults_since(began.saturating_sub(AFTERMATH));
    let sick: BTreeSet<_> = faults.iter().map(|fault| &fault.node).collect();
    // One sick machine needs another one that runs.
    sick.len() > 1
        || (!sick.is_empty() && !has_peers)
        || env.had(&[Network, Etcd, Pause], began.saturating_sub(AFTERMATH))
}
