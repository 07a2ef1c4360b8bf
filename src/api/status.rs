//! The cluster in numbers, as one node sees it.

use serde::{Deserialize, Serialize};

use super::{Text, documents};
use crate::{
    core::{
        membership::{self, ClockDifference, SeedStatus, SettingDifference},
        router::AvoidedPeer,
    },
    key::{Key, NodeName},
    operations::drain,
    provider::Capacity,
};

/// `/-/status`. See [`crate::Status`] for what each field means.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
#[expect(missing_docs, reason = "they are those of `crate::client::Status`")]
pub struct Status {
    pub node: NodeName,
    pub members: usize,
    #[serde(default)]
    pub observers: usize,
    pub keys: usize,
    pub under_replicated: usize,
    #[serde(default)]
    pub lacking: Vec<Shortage>,
    #[serde(default)]
    pub hot: usize,
    pub fetching: usize,
    #[serde(default)]
    pub updates: Vec<RunningUpdate>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub draining: Option<Draining>,
    #[serde(default)]
    pub repairs_waiting: usize,
    #[serde(default)]
    pub repairs_running: usize,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repairs_paused: Option<String>,
    pub converged: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scanning: Option<usize>,
    #[serde(default)]
    pub seeds: Vec<Seed>,
    #[serde(default)]
    pub clocks_apart: Vec<Clock>,
    #[serde(default)]
    pub settings_differ: Vec<Setting>,
    /// Problems that members have with their origins, such as rejected credentials. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub origin_problems: Vec<OriginProblem>,
    #[serde(default)]
    pub avoided: Vec<Avoided>,
    #[serde(default)]
    pub hedge_after_ms: u64,
    #[serde(default)]
    pub waiting_for: Vec<String>,
    #[serde(default)]
    pub connections: usize,
    #[serde(default)]
    pub gossip_messages: u64,
    #[serde(default)]
    pub gossip_bytes: u64,
    #[serde(default)]
    pub gossip_largest: u64,
    #[serde(default)]
    pub gossip_identities: usize,
    /// Keys of which a live node has an old version.
    #[serde(default)]
    pub stale: usize,
    #[serde(default)]
    pub damaged: usize,
    #[serde(default)]
    pub damage_found: u64,
    #[serde(default)]
    pub checked_bytes: u64,
    #[serde(default)]
    pub checked_keys: u64,
    /// Copies of other nodes' ledgers that differed from the ledger; more than 0 is a defect.
    #[serde(default)]
    pub ledger_mismatches: u64,
    #[serde(default)]
    pub full: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<Disk>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
}

impl From<crate::client::Status> for Status {
    fn from(status: crate::client::Status) -> Self {
        Self {
            node: status.node,
            members: status.members,
            observers: status.observers,
            keys: status.keys,
            under_replicated: status.under_replicated,
            lacking: documents(status.lacking),
            hot: status.hot,
            fetching: status.fetching,
            updates: documents(status.updates),
            draining: status.draining.map(Draining::from),
            repairs_waiting: status.repairs_waiting,
            repairs_running: status.repairs_running,
            repairs_paused: status.repairs_paused,
            converged: status.converged,
            scanning: status.scanning,
            seeds: documents(status.seeds),
            clocks_apart: documents(status.clocks_apart),
            settings_differ: documents(status.settings_differ),
            origin_problems: documents(status.origin_problems),
            avoided: documents(status.avoided),
            hedge_after_ms: status.hedge_after_ms,
            waiting_for: status.waiting_for,
            connections: status.connections,
            gossip_messages: status.gossip_messages,
            gossip_bytes: status.gossip_bytes,
            gossip_largest: status.gossip_largest,
            gossip_identities: status.gossip_identities,
            stale: status.stale,
            damaged: status.damaged,
            damage_found: status.damage_found,
            checked_bytes: status.checked_bytes,
            checked_keys: status.checked_keys,
            ledger_mismatches: status.ledger_mismatches,
            full: status.full,
            disk: status.disk.map(Disk::from),
            trouble: status.trouble,
        }
    }
}

/// An update of a key that runs on the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct RunningUpdate {
    /// The key.
    pub key: Key,
    /// Seconds since it began.
    pub seconds: u64,
    /// What it has received, in bytes.
    pub bytes: u64,
    /// What it will have received in the end, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected: Option<u64>,
}

impl From<crate::client::RunningUpdate> for RunningUpdate {
    fn from(update: crate::client::RunningUpdate) -> Self {
        let crate::client::RunningUpdate { key, seconds, bytes, expected } = update;
        Self { key, seconds, bytes, expected }
    }
}

/// How far the node has come that drains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Draining {
    /// Seconds since it began.
    pub seconds: u64,
    /// Keys that no other live node had when it began.
    pub keys: u64,
    /// Those that still no other live node has.
    pub remaining: u64,
    /// What other nodes have copied from it since then, in bytes.
    pub bytes: u64,
}

impl From<drain::Draining> for Draining {
    fn from(draining: drain::Draining) -> Self {
        let drain::Draining { seconds, keys, remaining, bytes } = draining;
        Self { seconds, keys, remaining, bytes }
    }
}

/// A key that has fewer replicas than it should: an entry of `/-/keys?under_replicated=true`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Shortage {
    /// The key.
    pub key: Key,
    /// How many nodes should keep it.
    pub replicas: usize,
    /// How many live nodes have it.
    pub ready: usize,
    /// Seconds since the node learned that the key lacks replicas.
    pub seconds: u64,
    /// The reason, as far as it is known.
    pub reason: Option<String>,
}

impl From<crate::client::Shortage> for Shortage {
    fn from(shortage: crate::client::Shortage) -> Self {
        let crate::client::Shortage { key, replicas, ready, seconds, reason } = shortage;
        Self { key, replicas, ready, seconds, reason }
    }
}

/// A configured seed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Seed {
    /// As it is configured.
    pub address: String,
    /// Whether it answers.
    pub answers: bool,
    /// The reason, if it does not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

impl From<SeedStatus> for Seed {
    fn from(seed: SeedStatus) -> Self {
        let SeedStatus { address, answers, reason } = seed;
        Self { address, answers, reason }
    }
}

/// A member whose wall clock is far from the node's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Clock {
    /// The member.
    pub node: NodeName,
    /// By how many seconds it is ahead; negative if it is behind.
    pub ahead_seconds: i64,
}

impl From<ClockDifference> for Clock {
    fn from(clock: ClockDifference) -> Self {
        let ClockDifference { node, ahead_seconds } = clock;
        Self { node, ahead_seconds }
    }
}

/// A member that has another value of a setting that all have to share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Setting {
    /// The member.
    pub node: NodeName,
    /// The setting, as in the configuration file.
    pub setting: String,
    /// Its value on the reporting node.
    pub here: String,
    /// Its value on the member.
    pub there: String,
}

impl From<SettingDifference> for Setting {
    fn from(difference: SettingDifference) -> Self {
        let SettingDifference { node, setting, here, there } = difference;
        Self { node, setting, here, there }
    }
}

/// A peer that did not answer the last requests of the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Avoided {
    /// The peer.
    pub node: NodeName,
    /// Requests in a row that it did not answer.
    pub failures: u32,
}

impl From<AvoidedPeer> for Avoided {
    fn from(peer: AvoidedPeer) -> Self {
        let AvoidedPeer { node, failures } = peer;
        Self { node, failures }
    }
}

/// Space on a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Disk {
    /// Bytes that are in use.
    pub used: u64,
    /// Bytes that can be used, including those in use.
    pub total: u64,
}

impl From<Capacity> for Disk {
    fn from(capacity: Capacity) -> Self {
        let Capacity { used, total } = capacity;
        Self { used, total }
    }
}

/// A problem that a member has with an origin. Existing copies are still served, but are not updated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct OriginProblem {
    /// The member.
    pub node: NodeName,
    /// The name of the origin. It may be empty if there is only one.
    pub origin: String,
    /// `denied`: the origin rejects the member's credentials. `vanished`: most of its keys disappeared together.
    pub kind: Text,
    /// The number of affected keys.
    pub keys: usize,
    /// How many of them the member holds or has to hold because of a pin.
    pub held: usize,
    /// One of the keys.
    pub example: Key,
    /// The error for that key.
    pub reason: String,
}

impl From<membership::OriginProblem> for OriginProblem {
    fn from(problem: membership::OriginProblem) -> Self {
        let membership::OriginProblem { node, origin, kind, keys, held, example, reason } = problem;
        Self { node, origin, kind: kind.to_string().into(), keys, held, example, reason }
    }
}

impl std::fmt::Display for OriginProblem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { node, keys, example, reason, .. } = self;
        let more = if *keys > 1 { format!(" and {} more", keys - 1) } else { String::new() };
        write!(f, "{node} cannot fetch {example}{more}: {reason}")
    }
}
