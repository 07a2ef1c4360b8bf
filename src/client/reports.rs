//! What a client reports to a program about the cluster, and why a call fails.

use serde::Serialize;

use crate::{
    core::{
        membership::{ClockDifference, Load, Member, OriginProblem, SeedStatus, SettingDifference},
        registry::HoldingState,
        router::AvoidedPeer,
    },
    key::{Key, NodeName},
    operations::drain::Draining,
    provider::Capacity,
};

/// The nodes that hold a key and the nodes that should.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Location {
    /// The key.
    pub key: Key,
    /// Members that should keep it, best first.
    pub owners: Vec<NodeName>,
    /// Live members that have a claim on the key, or that are its owners, by name.
    pub holders: Vec<Holding>,
    /// Whether a client pinned the key.
    pub pinned: bool,
}

/// The relation of a node to a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Holding {
    /// The node.
    pub node: NodeName,
    /// Its state.
    pub state: HoldingState,
}

/// The cluster in numbers, as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Status {
    /// The node that reports.
    pub node: NodeName,
    /// Members that are alive.
    pub members: usize,
    /// Observers that follow this node's view; each follows two members. Zero where etcd
    /// coordinates: observers are members there.
    pub observers: usize,
    /// Known keys.
    pub keys: usize,
    /// Known keys with fewer live replicas than pins and settings require, also where there are too
    /// few members for more.
    pub under_replicated: usize,
    /// The first of them, and why.
    pub lacking: Vec<Shortage>,
    /// Keys that have enough requests for more nodes than usual to keep them.
    pub hot: usize,
    /// Fetches under way.
    pub fetching: usize,
    /// The updates that run on this node, the oldest first.
    pub updates: Vec<RunningUpdate>,
    /// How far this node has come, if it drains.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub draining: Option<Draining>,
    /// Replicas that this node has yet to restore or to move here.
    pub repairs_waiting: usize,
    /// Of those, the replicas that this node is working on.
    pub repairs_running: usize,
    /// Why nodes hold repairs back for now, if they do.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repairs_paused: Option<String>,
    /// Whether this node has joined, knows everything that the others have published, has read its
    /// own disk, and has no work left that it could do. A lone node can be in this state while keys
    /// lack replicas.
    pub converged: bool,
    /// While the node still reads its disk: how many keys it has found so far. Meanwhile the node
    /// serves all keys, also those that it has not found yet.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scanning: Option<usize>,
    /// The configured seeds, and for each that does not answer, the reason.
    pub seeds: Vec<SeedStatus>,
    /// Members whose wall clock is more than a minute from this node's.
    pub clocks_apart: Vec<ClockDifference>,
    /// Members with another value of a setting that all have to share. While they may disagree about the owners of
    /// keys, no node drops surplus copies.
    pub settings_differ: Vec<SettingDifference>,
    /// Problems that live members have with their origins, such as rejected credentials; up to four per member.
    pub origin_problems: Vec<OriginProblem>,
    /// Peers that did not answer the last requests of this node; its requests try other holders
    /// first.
    pub avoided: Vec<AvoidedPeer>,
    /// Milliseconds that a request waits for one holder before it asks a second one as well: about
    /// as long as 95 of 100 requests take.
    pub hedge_after_ms: u64,
    /// What this node lacks and only the operator can provide, in words: members that it should
    /// have met, or members that could keep its keys that have too few replicas.
    pub waiting_for: Vec<String>,
    /// Connections to other members.
    pub connections: usize,
    /// Gossip messages that were sent since the start.
    pub gossip_messages: u64,
    /// Bytes of all these gossip messages.
    pub gossip_bytes: u64,
    /// Bytes of the largest of these messages; the limit is 65,507.
    pub gossip_largest: u64,
    /// Starts of nodes that gossip carries: those of the live members, and those that ended within
    /// the last half minute.
    pub gossip_identities: usize,
    /// Keys of which a live node has an older version than another one; it copies the newer one.
    pub stale: usize,
    /// Copies of this node that are damaged, until they are made anew.
    pub damaged: usize,
    /// How many copies of this node were found damaged since its start.
    pub damage_found: u64,
    /// Bytes that this node has read since its start to find damage.
    pub checked_bytes: u64,
    /// How many keys this node has checked in the present pass over all its data, which takes the scrub
    /// interval.
    pub checked_keys: u64,
    /// How many copies of other nodes' ledgers differed from the ledger and were read anew since the
    /// start. More than 0 is a defect of this program.
    pub ledger_mismatches: u64,
    /// Whether this node takes no new keys, because its disk is full.
    pub full: bool,
    /// Space on its disk, as last seen, if its provider reports it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk: Option<Capacity>,
    /// What keeps the node from taking part fully, if anything does. The node still serves the keys
    /// that it knows of.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
}

/// A key that has fewer replicas than it should.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Shortage {
    /// The key.
    pub key: Key,
    /// How many nodes should keep it.
    pub replicas: usize,
    /// How many live nodes have it.
    pub ready: usize,
    /// Seconds since this node learned that the key lacks replicas.
    pub seconds: u64,
    /// The reason, as far as this node knows: the last failure, or what it waits for.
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
    /// What it has received, in bytes.
    pub bytes: u64,
    /// What it will have received in the end, if that is known.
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
    /// How busy it was when it last told.
    pub load: Option<Load>,
    /// Why a member is still listed that has been dead for longer than `dead_kept`: the number of
    /// keys that only dead members have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub only_there: Option<u64>,
}

/// What the cluster lost with a member that was removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RemovedMember {
    /// The member.
    pub node: NodeName,
    /// Keys of the removed member that no live member has. The cluster has lost them, unless their
    /// origins have them or the member returns.
    pub only_there: u64,
}

/// Why a node did not take the request to drain.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DrainError {
    /// No live member has this name. Nothing was changed.
    #[error("{0} is not a live member")]
    NotAlive(NodeName),
    /// The member gave no answer. It may be draining; call again.
    #[error("{node} does not answer: {reason}")]
    Unreachable {
        /// The member.
        node: NodeName,
        /// What went wrong.
        reason: String,
    },
}

/// Why a node cannot forecast what would move.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ForecastError {
    /// The node owns no keys, or is not a member, so nothing would move without it.
    #[error("{0} is no member that owns keys")]
    NoOwner(NodeName),
    /// The registry stopped before it had listed all keys. The call may be repeated.
    #[error("the node is restarting its registry, or stops; try again")]
    Interrupted,
}
