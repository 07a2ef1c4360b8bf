//! Pushes that nodes have accepted. Without a fault, a request to the upstream follows each, and so it does
//! after a short outage of the upstream.

use std::{collections::BTreeMap, time::Duration};

use datad_gossip::key::Key;

use crate::{
    cluster::Cluster,
    invariants::{CALM, s20_pushed},
    model::Violation,
    oracle::Truth,
};

/// The time after which a node has tried an update that fails a third time.
const PAUSES: Duration = Duration::from_secs(13);
/// An outage that ends this soon after a push is over before the third try.
const OUTAGE: Duration = Duration::from_secs(10);

/// The pushes of a run.
#[derive(Debug, Default)]
pub struct Pushes {
    /// The machine and the time of the last one of each key that no request to the upstream has followed yet.
    open: BTreeMap<Key, (usize, Duration)>,
    /// Since when no node has updated anything.
    idle_since: Option<Duration>,
}

impl Pushes {
    /// The node of `machine` has accepted a push that a client sent at `at`.
    pub(super) fn accepted(&mut self, machine: usize, key: &Key, at: Duration) {
        self.open.insert(key.clone(), (machine, at));
    }

    /// Checks that none was lost.
    ///
    /// # Errors
    /// One was.
    pub(super) fn check(&mut self, cluster: &Cluster) -> Result<(), Violation> {
        let truth = cluster.oracle.truth();
        let machines = &cluster.machines;
        let now = cluster.clock.now();
        self.idle_since = if truth.running().is_empty() { self.idle_since.or(Some(now)) } else { None };
        self.open.retain(|key, (machine, at)| {
            let has_followed = (0..machines.len()).any(|number| truth.born(number, key) >= Some(*at));
            let may_fail = truth.calm_since.is_none_or(|since| *at < since)
                && !is_tried_again(cluster, &truth, key, *at)
                || machines[*machine].started().is_none_or(|started| *at < started)
                || truth.all_are_full()
                || truth.forgotten.contains_key(key)
                || cluster.data.may_lack(key, Duration::ZERO);
            !has_followed && !may_fail
        });
        let Some(idle_since) = self.idle_since else { return Ok(()) };
        self.open.iter().try_for_each(|(key, (machine, at))| {
            // An actor or the upstream has failed, and the update with it.
            let has_failed =
                machines.iter().any(|machine| *at < machine.begun) || truth.calm_since.is_none_or(|since| *at < since);
            let pauses = if has_failed { PAUSES } else { Duration::ZERO };
            s20_pushed::check(&machines[*machine].name, key, *at, now.saturating_sub(idle_since.max(*at) + pauses))
        })
    }
}

/// Whether only a short outage of the upstream is in the way of the push at `at`. Other failures of the key would make the
/// pauses longer.
fn is_tried_again(cluster: &Cluster, truth: &Truth, key: &Key, at: Duration) -> bool {
    let now = cluster.clock.now();
    let is_held = (0..cluster.machines.len()).any(|number| truth.born(number, key).is_some());
    let is_only_update = is_held && truth.updates_asked(key) == 1 && cluster.config.refresh.is_empty();
    is_only_update
        && truth.together_since.is_some_and(|since| at >= since + CALM)
        && truth.calm_since.unwrap_or(now) < at + OUTAGE
        && !cluster.data.may_hang(key, now - at)
}
