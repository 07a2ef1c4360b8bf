//! The status of the cluster, as one node sees it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Text, documents};
use crate::{
    core::{
        health::{self, Severity},
        membership::{self, ClockDifference, Obstacle, SeedStatus, SettingDifference},
        router::AvoidedPeer,
        updater::LaneStatus,
    },
    key::{Key, NodeName},
    operations::drain,
    provider::Capacity,
};

/// The response of `GET /-/status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Status {
    /// The reporting node.
    pub node: NodeName,
    /// The number of live members.
    pub members: usize,
    /// The number of observers that follow this node.
    #[serde(default)]
    pub observers: usize,
    /// The number of known keys.
    pub keys: usize,
    /// The number of keys with too few live replicas.
    pub under_replicated: usize,
    /// The first under-replicated keys, with reasons.
    #[serde(default)]
    pub lacking: Vec<Shortage>,
    /// The number of keys with extra replicas because of their request rate.
    #[serde(default)]
    pub hot: usize,
    /// The number of fetches in progress in the cluster.
    pub fetching: usize,
    /// The number of repositories whose mirrors lack what this node has served from the origin.
    #[serde(default)]
    pub pending_fetches: usize,
    /// The updates in progress on this node, oldest first.
    #[serde(default)]
    pub updates: Vec<RunningUpdate>,
    /// The load of each lane on this node.
    #[serde(default)]
    pub lanes: Vec<Lane>,
    /// The progress of this node's drain, if it is draining.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub draining: Option<Draining>,
    /// Replicas that this node has yet to restore or take over.
    #[serde(default)]
    pub repairs_waiting: usize,
    /// Repairs in progress on this node.
    #[serde(default)]
    pub repairs_running: usize,
    /// Why repairs are paused, if they are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repairs_paused: Option<String>,
    /// Whether this node has caught up with its peers and has no work left that it could do.
    pub converged: bool,
    /// During the disk scan at startup: the number of keys found so far.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scanning: Option<usize>,
    /// The configured seeds, and whether they are reachable.
    #[serde(default)]
    pub seeds: Vec<Seed>,
    /// Members with a clock skew of more than a minute.
    #[serde(default)]
    pub clocks_apart: Vec<Clock>,
    /// Members that disagree on a cluster-wide setting.
    #[serde(default)]
    pub settings_differ: Vec<Setting>,
    /// Problems that members have with their origins, such as rejected credentials. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub origin_problems: Vec<OriginProblem>,
    /// Peers with an open circuit breaker.
    #[serde(default)]
    pub avoided: Vec<Avoided>,
    /// The delay before a request is hedged to a second holder.
    #[serde(default)]
    pub hedge_after_ms: u64,
    /// Conditions that need an operator, such as missing members.
    #[serde(default)]
    pub waiting_for: Vec<String>,
    /// The cause of each message in `waiting_for` and `seeds`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[cfg_attr(feature = "gateway", schemars(with = "BTreeMap<String, String>"))]
    pub causes: BTreeMap<String, Obstacle>,
    /// The number of connections to peers.
    #[serde(default)]
    pub connections: usize,
    /// Gossip messages sent since startup.
    #[serde(default)]
    pub gossip_messages: u64,
    /// Their total size.
    #[serde(default)]
    pub gossip_bytes: u64,
    /// The size of the largest one; the limit is 65,507 bytes.
    #[serde(default)]
    pub gossip_largest: u64,
    /// The number of node incarnations in the gossip state.
    #[serde(default)]
    pub gossip_identities: usize,
    /// Keys with an outdated replica on a live node.
    #[serde(default)]
    pub stale: usize,
    /// Corrupt local copies that await repair.
    #[serde(default)]
    pub damaged: usize,
    /// Corrupt local copies found since startup.
    #[serde(default)]
    pub damage_found: u64,
    /// Bytes scrubbed since startup.
    #[serde(default)]
    pub checked_bytes: u64,
    /// Keys checked in the current scrub pass.
    #[serde(default)]
    pub checked_keys: u64,
    /// Replicated ledgers that failed their consistency check. Any value above 0 indicates a bug.
    #[serde(default)]
    pub ledger_mismatches: u64,
    /// Whether this node accepts no new keys because its disk is full.
    #[serde(default)]
    pub full: bool,
    /// This node's disk usage, if its provider reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<Disk>,
    /// Why the node is degraded, if it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
    /// With `check=true`: what is wrong according to all members, most serious first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub findings: Option<Vec<Finding>>,
}

impl Status {
    /// Returns the cause of one of its messages.
    #[must_use]
    pub fn cause_of(&self, message: &str) -> Obstacle {
        self.causes.get(message).copied().unwrap_or(Obstacle::Other)
    }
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
            pending_fetches: status.pending_fetches,
            updates: documents(status.updates),
            lanes: documents(status.lanes),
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
            causes: status.causes,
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
            findings: None,
        }
    }
}

/// A result of checking all members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Finding {
    /// `error`: it needs an operator. `warning`: so does this, but the cluster works around it. `pending`: the cluster
    /// is working on it. `note`: it is normal, or over.
    pub severity: Text,
    /// A stable name for its kind, such as `degraded`.
    pub kind: Text,
    /// The member that it concerns, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeName>,
    /// What is wrong, and why.
    pub message: String,
    /// What to do about it.
    pub advice: Text,
}

impl Finding {
    /// Returns whether an operator should act.
    #[must_use]
    pub fn is_problem(&self) -> bool {
        self.severity == "error" || self.severity == "warning"
    }

    /// Returns whether stopping another node should wait.
    #[must_use]
    pub fn is_blocking(&self) -> bool {
        self.severity == "error" || self.severity == "pending"
    }
}

impl From<health::Finding> for Finding {
    fn from(finding: health::Finding) -> Self {
        let health::Finding { severity, kind, node, message, advice } = finding;
        let severity = match severity {
            Severity::Error => "error",
            Severity::Warning => "warning",
            Severity::Pending => "pending",
            Severity::Note => "note",
        };
        Self { severity: severity.into(), kind: kind.into(), node, message, advice: advice.into() }
    }
}

/// The slots for one kind of update on the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Lane {
    /// `small`, `large`, `process`, `process-update`, `copy` or `updaters`.
    pub lane: String,
    /// How many updates it can run at once.
    pub slots: usize,
    /// Updates that hold a slot.
    pub running: usize,
    /// Updates that wait for a slot or for their origin's limits.
    pub queued: usize,
    /// Updates that have started.
    pub started: u64,
    /// The total time that those had spent queued, in milliseconds.
    pub queued_ms: u64,
}

impl From<LaneStatus> for Lane {
    fn from(LaneStatus { lane, slots, running, queued, started, queued_ms }: LaneStatus) -> Self {
        Self { lane: lane.to_string(), slots, running, queued, started, queued_ms }
    }
}

/// An update in progress on the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct RunningUpdate {
    /// The key.
    pub key: Key,
    /// Seconds since it started.
    pub seconds: u64,
    /// Bytes received so far.
    pub bytes: u64,
    /// The expected total in bytes, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected: Option<u64>,
}

impl From<crate::client::RunningUpdate> for RunningUpdate {
    fn from(update: crate::client::RunningUpdate) -> Self {
        let crate::client::RunningUpdate { key, seconds, bytes, expected } = update;
        Self { key, seconds, bytes, expected }
    }
}

/// The progress of a drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Draining {
    /// Seconds since it started.
    pub seconds: u64,
    /// Keys that had no replica on another live node at the start.
    pub keys: u64,
    /// Keys that still have none.
    pub remaining: u64,
    /// The number of keys that another node claims, but that no owner has confirmed yet.
    #[serde(default)]
    pub unchecked: u64,
    /// Bytes that other nodes have copied from this one since the start.
    pub bytes: u64,
}

impl From<drain::Draining> for Draining {
    fn from(draining: drain::Draining) -> Self {
        let drain::Draining { seconds, keys, remaining, unchecked, bytes } = draining;
        Self { seconds, keys, remaining, unchecked, bytes }
    }
}

/// An under-replicated key: an entry of `GET /-/keys?under_replicated=true`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Shortage {
    /// The key.
    pub key: Key,
    /// The target number of replicas.
    pub replicas: usize,
    /// The number of live replicas.
    pub ready: usize,
    /// Seconds since the node learned that the key lacks replicas.
    pub seconds: u64,
    /// The reason, if known.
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
    /// The configured address.
    pub address: String,
    /// Whether it is reachable.
    pub answers: bool,
    /// The error, if it is not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

impl Seed {
    /// Returns whether the seed is the reporting node, which is normal if all nodes share one list.
    #[must_use]
    pub fn is_self(&self) -> bool {
        self.reason.as_deref() == Some(SeedStatus::SELF_REASON)
    }
}

impl From<SeedStatus> for Seed {
    fn from(seed: SeedStatus) -> Self {
        let SeedStatus { address, answers, reason, .. } = seed;
        Self { address, answers, reason }
    }
}

/// A member with clock skew.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Clock {
    /// The member.
    pub node: NodeName,
    /// The skew in seconds: positive if its clock is ahead.
    pub ahead_seconds: i64,
}

impl From<ClockDifference> for Clock {
    fn from(clock: ClockDifference) -> Self {
        let ClockDifference { node, ahead_seconds } = clock;
        Self { node, ahead_seconds }
    }
}

/// A member that disagrees on a cluster-wide setting.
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

impl Setting {
    /// Returns whether it chooses an origin. Members may differ in those by design.
    #[must_use]
    pub fn is_origin(&self) -> bool {
        membership::is_origin_setting(&self.setting)
    }
}

impl From<SettingDifference> for Setting {
    fn from(difference: SettingDifference) -> Self {
        let SettingDifference { node, setting, here, there } = difference;
        Self { node, setting, here, there }
    }
}

/// A peer whose circuit breaker is open: recent requests to it failed, so it is tried last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Avoided {
    /// The peer.
    pub node: NodeName,
    /// The number of consecutive failures.
    pub failures: u32,
}

impl From<AvoidedPeer> for Avoided {
    fn from(peer: AvoidedPeer) -> Self {
        let AvoidedPeer { node, failures } = peer;
        Self { node, failures }
    }
}

/// Disk usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Disk {
    /// Used bytes.
    pub used: u64,
    /// The capacity in bytes.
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
    /// `unreachable`: other members reach the origin, but this one does not. `unavailable`: no member is known to.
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
        let Self { kind, node, origin, keys, example, reason, .. } = self;
        f.write_str(&crate::core::membership::origin_problem::describe(kind, node, origin, (example, *keys), reason))
    }
}
