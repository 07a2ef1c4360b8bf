//! What machines and keys were like, moment by moment, for the timeline.

use std::{collections::BTreeMap, time::Duration};

use datad_gossip::{
    MemberState,
    admin::HoldingState,
    key::{Key, NodeName},
};
use serde::Serialize;

use crate::{
    cluster::{Cluster, Machine},
    model::NodeSeen,
};

/// The time between two moments.
const INTERVAL: Duration = Duration::from_millis(250);

/// What has changed since the moment before.
#[derive(Debug, Clone, Serialize)]
pub struct Change {
    /// Virtual time since the beginning of the run, in seconds.
    pub at: f64,
    /// Datagrams that are under way.
    pub flying: usize,
    /// Machines, by their numbers.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub machines: BTreeMap<usize, MachineState>,
    /// Keys, by their names.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub keys: BTreeMap<Key, KeyState>,
}

/// A machine at a moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct MachineState {
    /// What its node does.
    pub does: &'static str,
    /// The other nodes that it does not count as alive.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub misses: Vec<NodeName>,
    /// Copies and fetches of its own accord that wait.
    pub waiting: usize,
    /// Updates that run.
    pub running: usize,
    /// What is wrong with its disk.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub disk: &'static str,
}

/// A key at a moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct KeyState {
    /// The number of the version that the upstream has.
    pub version: Option<usize>,
    /// What each machine has of it, in their order.
    pub copies: Vec<Option<CopyState>>,
}

/// What a machine has of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CopyState {
    /// What its node claims, if it runs.
    pub claim: Option<HoldingState>,
    /// The version on its disk.
    pub version: Option<usize>,
    /// Whether its node counts itself among the owners.
    pub owns: bool,
}

/// Collects the changes of a run.
#[derive(Default)]
pub(super) struct States {
    next: Duration,
    machines: BTreeMap<usize, MachineState>,
    keys: BTreeMap<Key, KeyState>,
    pub(super) changes: Vec<Change>,
}

impl States {
    pub(super) fn look(&mut self, cluster: &Cluster, keys: &[Key]) {
        let now = cluster.clock.now();
        if now < self.next {
            return;
        }
        self.next = now + INTERVAL;
        let seen: Vec<_> = (0..cluster.machines.len()).map(|number| cluster.node(number, keys)).collect();
        let machines = cluster.machines.iter().zip(&seen);
        let machines = machines.map(|(machine, seen)| state_of(cluster, machine, seen.as_ref())).enumerate().collect();
        let key = |(at, key): (usize, &Key)| {
            let copy = |(number, seen)| copy_of(cluster, number, Option::as_ref(seen), at, key);
            let state =
                KeyState { version: cluster.data.version(key), copies: seen.iter().enumerate().map(copy).collect() };
            (key.clone(), state)
        };
        self.changes.push(Change {
            at: now.as_secs_f64(),
            flying: cluster.fabric.under_way(),
            machines: news(machines, &mut self.machines),
            keys: news(keys.iter().enumerate().map(key).collect(), &mut self.keys),
        });
    }
}

/// What is different from before, which is replaced.
fn news<K: Ord + Clone, S: PartialEq + Clone>(now: BTreeMap<K, S>, before: &mut BTreeMap<K, S>) -> BTreeMap<K, S> {
    let news = now.iter().filter(|(name, state)| before.get(name) != Some(state));
    let news = news.map(|(name, state)| (name.clone(), state.clone())).collect();
    *before = now;
    news
}

fn state_of(cluster: &Cluster, machine: &Machine, seen: Option<&NodeSeen>) -> MachineState {
    let counts = |other: &Machine| {
        let member = seen.and_then(|seen| seen.view.member(&other.node_name));
        member.is_some_and(|member| !matches!(member.state, MemberState::Dead | MemberState::Away))
    };
    let others = cluster.machines.iter().filter(|other| other.is_node && other.name != machine.name);
    let misses = others.filter(|other| seen.is_some() && !counts(other)).map(|other| other.name.clone()).collect();
    let status = machine.status().map(|(_, status)| status);
    let disk = machine.disk.condition();
    MachineState {
        does: machine.does(),
        misses,
        waiting: status.as_ref().map_or(0, |status| status.repairs_waiting),
        running: status.as_ref().map_or(0, |status| status.updates.len()),
        disk: match disk {
            _ if disk.failing > 0 => "fails",
            _ if disk.full > 0 => "full",
            _ if !disk.delay.is_zero() => "slow",
            _ => "",
        },
    }
}

/// What the machine of this number has of the key at this position of what it has seen.
fn copy_of(cluster: &Cluster, number: usize, seen: Option<&NodeSeen>, at: usize, key: &Key) -> Option<CopyState> {
    let name = &cluster.machines[number].name;
    let located = seen.map(|seen| &seen.located[at]);
    let holding = located.and_then(|located| located.holders.iter().find(|holding| holding.node == *name));
    let has_it = cluster.machines[number].is_node && cluster.data.finds(number, key);
    let copy = CopyState {
        claim: holding.map(|holding| holding.state),
        version: if has_it { cluster.data.version_at(number, key) } else { None },
        owns: located.is_some_and(|located| located.owners.contains(name)),
    };
    (copy.claim.is_some() || copy.owns || has_it).then_some(copy)
}
