//! The reports and errors that a client returns.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::{
    core::{
        membership::{ClockDifference, Load, Member, Obstacle, OriginProblem, SeedStatus, SettingDifference},
        registry::HoldingState,
        router::AvoidedPeer,
    },
    key::{Key, NodeName},
    operations::drain::Draining,
    provider::Capacity,
};

/// The holders and owners of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Location {
    /// The key.
    pub key: Key,
    /// The owners, in order of preference.
    pub owners: Vec<NodeName>,
    /// Live members that have a claim on the key, or that are its owners, by name.
    pub holders: Vec<Holding>,
    /// Whether the key is pinned: directly, by a pattern or through its parent.
    pub pinned: bool,
}

/// The state of a key on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Holding {
    /// The node.
    pub node: NodeName,
    /// Its state.
    pub state: HoldingState,
}

/// The cluster's status, as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Status {
    /// The node that reports.
    pub node: NodeName,
    /// Members that are alive.
    pub members: usize,
    /// Observers that follow this node; each follows two members. Always zero with etcd, where observers are members.
    pub observers: usize,
    /// Known keys.
    pub keys: usize,
    /// Known keys with fewer live replicas than required, even if the cluster is too small to provide them.
    pub under_replicated: usize,
    /// The first under-replicated keys, with reasons.
    pub lacking: Vec<Shortage>,
    /// Hot keys, which have extra replicas.
    pub hot: usize,
    /// Fetches under way.
    pub fetching: usize,
    /// Repositories whose mirrors lack what this node has served from the origin, also while their fetches fail.
    pub pending_fetches: usize,
    /// The updates that run on this node, the oldest first.
    pub updates: Vec<RunningUpdate>,
    /// The load of each lane on this node.
    pub lanes: Vec<crate::core::updater::LaneStatus>,
    /// The progress of the drain, if this node is draining.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub draining: Option<Draining>,
    /// Queued repairs and moves to this node.
    pub repairs_waiting: usize,
    /// Running repairs and moves to this node.
    pub repairs_running: usize,
    /// The reason why repairs are paused, if they are.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repairs_paused: Option<String>,
    /// Whether this node has joined, caught up with its peers, scanned its disk and finished all work that it can do.
    /// It is false while an origin rejects a member's credentials for a held or pinned key. A lone node can be
    /// converged while keys are under-replicated.
    pub converged: bool,
    /// The number of keys found so far, while the disk scan runs. The node serves all its keys during the scan.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scanning: Option<usize>,
    /// The configured seeds and whether they are reachable.
    pub seeds: Vec<SeedStatus>,
    /// Members whose wall clock is more than a minute from this node's.
    pub clocks_apart: Vec<ClockDifference>,
    /// Cluster-wide settings that differ on other members. No node trims surplus copies while members may disagree
    /// about owners.
    pub settings_differ: Vec<SettingDifference>,
    /// Problems that live members have with their origins, such as rejected credentials; up to four per member.
    pub origin_problems: Vec<OriginProblem>,
    /// Peers with an open circuit breaker. Requests try other holders first.
    pub avoided: Vec<AvoidedPeer>,
    /// The delay before a request is hedged to a second holder, in milliseconds: about the 95th percentile of latency.
    pub hedge_after_ms: u64,
    /// What this node needs from the operator, such as missing members or disk space.
    pub waiting_for: Vec<String>,
    /// The cause of each message in `waiting_for` and `seeds`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub causes: BTreeMap<String, Obstacle>,
    /// Connections to other members.
    pub connections: usize,
    /// Gossip messages sent since startup.
    pub gossip_messages: u64,
    /// Gossip bytes sent since startup.
    pub gossip_bytes: u64,
    /// The size of the largest gossip message, in bytes. The limit is 65,507.
    pub gossip_largest: u64,
    /// Incarnations in gossip: those of live members, and those that ended within the last half minute.
    pub gossip_identities: usize,
    /// Keys with an outdated replica on a live node.
    pub stale: usize,
    /// Damaged copies on this node that await repair.
    pub damaged: usize,
    /// Damaged copies found on this node since startup.
    pub damage_found: u64,
    /// Bytes scrubbed since startup.
    pub checked_bytes: u64,
    /// Keys verified in the current scrub pass.
    pub checked_keys: u64,
    /// Ledger replicas that failed their digest check since startup and were pulled again. Any value above 0 indicates
    /// a bug.
    pub ledger_mismatches: u64,
    /// Whether this node's disk is too full to accept new keys.
    pub full: bool,
    /// The last measured disk usage, if the provider reports it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<Capacity>,
    /// The reason why the node is degraded, if it is. It still serves the keys that it knows.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
}

/// An under-replicated key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Shortage {
    /// The key.
    pub key: Key,
    /// The required number of replicas.
    pub replicas: usize,
    /// The number of live replicas.
    pub ready: usize,
    /// Seconds since this node learned that the key lacks replicas.
    pub seconds: u64,
    /// The last failure or current blocker, if known.
    pub reason: Option<String>,
}

/// An update of a key that runs on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RunningUpdate {
    /// The key.
    pub key: Key,
    /// Seconds since it began.
    pub seconds: u64,
    /// Bytes received so far.
    pub bytes: u64,
    /// The expected total in bytes, if known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expected: Option<u64>,
}

/// A member, and how many keys it has ready.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MemberStatus {
    /// The member.
    #[serde(flatten)]
    pub member: Member,
    /// Its ready keys.
    pub keys: usize,
    /// Its last reported load.
    pub load: Option<Load>,
    /// The number of its keys that only dead members hold, if those keep it listed beyond `dead_member_ttl`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub only_there: Option<u64>,
}

/// The result of removing a member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RemovedMember {
    /// The member.
    pub node: NodeName,
    /// Keys of the removed member that no live member has. The cluster has lost them, unless their
    /// origins have them or the member returns.
    pub only_there: u64,
}

/// Why a drain request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DrainError {
    /// No live member has this name. Nothing was changed.
    #[error("{0} is not a live member")]
    NotAlive(NodeName),
    /// The member did not respond. It may be draining; retrying is safe.
    #[error("{node} did not respond: {reason}")]
    Unreachable {
        /// The member.
        node: NodeName,
        /// What went wrong.
        reason: String,
    },
}

/// Why a forecast failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ForecastError {
    /// The node owns no keys, or is not a member, so nothing would move without it.
    #[error("{0} is not a member that owns keys")]
    NoOwner(NodeName),
    /// The registry stopped before it had listed all keys. The call may be repeated.
    #[error("the node is stopping or restarting its registry; try again")]
    Interrupted,
}
