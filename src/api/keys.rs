//! Key locations, and the results of pins and updates.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Text, documents};
use crate::{
    core::{
        balancer::{self, IntendedAction},
        catalog::PendingMember,
        registry::HoldingState,
    },
    key::{Key, NodeName, Zone},
    operations::explain,
    provider::Description,
};

/// The response of `GET /-/locate/KEY`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Location {
    /// The key.
    pub key: Key,
    /// The members that should hold it, in order of preference.
    pub owners: Vec<NodeName>,
    /// The live members that hold it or have tried to fetch it, sorted by name.
    pub holders: Vec<Holding>,
    /// Whether the key is pinned.
    pub pinned: bool,
    /// The keys that belong to this one, such as the LFS objects of a repository. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub children: Option<Children>,
    /// For a pattern or a package: its first 1,000 keys. `children` counts all of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<Listed>,
    /// What keeps clients from the key: a deny rule, or that all its copies are on members that are down.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

/// The keys that belong to another key. Each is placed by itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Children {
    /// Their number.
    pub keys: usize,
    /// How many of them each live member holds.
    pub holders: BTreeMap<NodeName, usize>,
}

impl Children {
    /// Counts children, given the holders of each.
    #[cfg(feature = "gateway")]
    pub(crate) fn count(children: impl ExactSizeIterator<Item = crate::client::Nodes>) -> Option<Self> {
        let mut counted = Self { keys: children.len(), holders: BTreeMap::new() };
        for node in children.flatten() {
            *counted.holders.entry(node).or_default() += 1;
        }
        (counted.keys > 0).then_some(counted)
    }
}

impl From<crate::client::Location> for Location {
    fn from(location: crate::client::Location) -> Self {
        let crate::client::Location { key, owners, holders, pinned } = location;
        Self { key, owners, holders: documents(holders), pinned, children: None, keys: Vec::new(), notes: Vec::new() }
    }
}

/// The state of a key on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Holding {
    /// The node.
    pub node: NodeName,
    /// `fetching`, `ready`, `stale` or `failed`.
    pub state: Text,
}

impl From<crate::client::Holding> for Holding {
    fn from(holding: crate::client::Holding) -> Self {
        Self { node: holding.node, state: holding_name(holding.state) }
    }
}

fn holding_name(state: HoldingState) -> Text {
    match state {
        HoldingState::Fetching => "fetching",
        HoldingState::Ready => "ready",
        HoldingState::Failed => "failed",
        HoldingState::Stale => "stale",
    }
    .into()
}

/// The response of `GET /-/locate/KEY?explain=true`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Explanation {
    /// The key.
    pub key: Key,
    /// The target number of replicas.
    pub replicas: usize,
    /// The source of that number: `pinned`, `prefix` or `default`.
    pub replicas_from: Text,
    /// How many of those replicas were added because the key is hot.
    #[serde(default)]
    pub extra: usize,
    /// The preference list: the nodes in ring order, up to the last owner.
    pub places: Vec<RingStep>,
    /// The reports of the owners and holders, sorted by name.
    pub nodes: Vec<NodeReport>,
    /// Live nodes that did not respond.
    pub silent: Vec<Unanswered>,
    /// For a package of a mirror: its held keys, each of which is placed by itself. The other fields describe one of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keys: Vec<Listed>,
    /// What keeps clients from the key: a deny rule, or that all its copies are on members that are down.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

impl From<explain::Explanation> for Explanation {
    fn from(explanation: explain::Explanation) -> Self {
        let explain::Explanation { key, replicas, replicas_from, extra, places, nodes, silent } = explanation;
        Self {
            key,
            replicas,
            replicas_from: replicas_from.into(),
            extra,
            places: documents(places),
            nodes: documents(nodes),
            silent: documents(silent),
            keys: Vec::new(),
            notes: Vec::new(),
        }
    }
}

/// An entry of a key's preference list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct RingStep {
    /// The node.
    pub node: NodeName,
    /// Its zone, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<Zone>,
    /// Whether it is an owner; otherwise it is skipped.
    pub owner: bool,
    /// Why it was chosen or skipped.
    pub why: String,
}

impl From<explain::RingStep> for RingStep {
    fn from(step: explain::RingStep) -> Self {
        let explain::RingStep { node, zone, owner, why } = step;
        Self { node, zone, owner, why }
    }
}

/// One node's report on a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct NodeReport {
    /// The node.
    pub node: NodeName,
    /// The state that it claims; see [`Holding`].
    pub state: Option<Text>,
    /// Its stored copy, if it has one and the provider describes it.
    pub data: Option<Data>,
    /// Milliseconds until the next scheduled refresh, if there is one.
    #[serde(default)]
    pub refresh_in_ms: Option<u64>,
    /// Its next action for this key.
    pub intention: PlannedAction,
    /// A fingerprint of the node's hash ring. Nodes with different values disagree about the membership.
    pub ring: u64,
}

impl From<explain::NodeReport> for NodeReport {
    fn from(report: explain::NodeReport) -> Self {
        let explain::NodeReport { node, state, data, refresh_in_ms, intention, ring } = report;
        let state = state.map(holding_name);
        let data = data.map(Data::from);
        Self { node, state, data, refresh_in_ms, intention: intention.into(), ring }
    }
}

/// A node's stored copy of a key.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Data {
    /// A short identifier that is equal for replicas with the same data.
    pub version: Option<String>,
    /// The approximate size on disk, in bytes.
    pub bytes: Option<u64>,
    /// The Unix time of its last update in milliseconds, by that node's clock.
    pub updated_ms: Option<u64>,
}

impl From<Description> for Data {
    fn from(description: Description) -> Self {
        let Description { version, bytes, updated_ms } = description;
        Self { version, bytes, updated_ms }
    }
}

/// A node's next action for a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct PlannedAction {
    /// `nothing`, `copy`, `fetch` or `release`.
    pub action: Text,
    /// The condition that blocks the action, if any.
    pub waits_for: Option<String>,
}

impl From<balancer::PlannedAction> for PlannedAction {
    fn from(intention: balancer::PlannedAction) -> Self {
        let action = match intention.action {
            IntendedAction::Nothing => "nothing",
            IntendedAction::Copy => "copy",
            IntendedAction::Fetch => "fetch",
            IntendedAction::Release => "release",
        };
        Self { action: action.into(), waits_for: intention.waits_for }
    }
}

/// A live node that did not respond.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Unanswered {
    /// The node.
    pub node: NodeName,
    /// The reason.
    pub reason: String,
}

impl From<explain::Unanswered> for Unanswered {
    fn from(silent: explain::Unanswered) -> Self {
        let explain::Unanswered { node, reason } = silent;
        Self { node, reason }
    }
}

/// An entry of `/-/deny`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct DenyRule {
    /// A key, a pattern or a version.
    pub pattern: Key,
    /// What clients are told. It may be empty.
    #[serde(default)]
    pub reason: String,
    /// Whether it comes from an upstream tier, and can be removed only there.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub inherited: bool,
}

impl From<crate::core::catalog::DenyRule> for DenyRule {
    fn from(rule: crate::core::catalog::DenyRule) -> Self {
        Self { pattern: rule.pattern, reason: rule.reason, inherited: rule.inherited }
    }
}

/// An entry of `/-/pins`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Pin {
    /// The key or pattern.
    pub key: Key,
    /// The target number of replicas.
    pub replicas: usize,
}

impl From<crate::core::catalog::Pin> for Pin {
    fn from(pin: crate::core::catalog::Pin) -> Self {
        let crate::core::catalog::Pin { key, replicas } = pin;
        Self { key, replicas }
    }
}

/// The members' acknowledgments of a pin, unpin or forget.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct IntentAck {
    /// The key or pattern.
    pub key: Key,
    /// Members that have recorded it.
    pub confirmed: Vec<NodeName>,
    /// Members that have not confirmed it.
    pub lacking: Vec<Unconfirmed>,
    /// The number of forgotten keys, including children such as LFS objects. Omitted if it is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<usize>,
    /// The number of keys that a forget left in place because the catalog is full. Omitted if it is zero.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped: Option<usize>,
    /// Why the change may not have the intended effect, for instance because no node has the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
    /// For a new deny rule.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub covered: Option<Covered>,
}

/// The held files that a deny rule covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Covered {
    /// The rule as it is stored. An ambiguous name gives several patterns.
    pub patterns: Vec<Key>,
    /// The number of files.
    pub total: usize,
    /// The first hundred of them.
    pub files: Vec<Key>,
    /// Whether the rule cannot apply to any request, because it names no mirror or only a mirror.
    #[serde(default)]
    pub never_matches: bool,
}

impl From<crate::core::catalog::IntentAck> for IntentAck {
    fn from(recorded: crate::core::catalog::IntentAck) -> Self {
        let crate::core::catalog::IntentAck { key, confirmed, pending, keys, skipped, .. } = recorded;
        Self {
            key,
            confirmed,
            lacking: documents(pending),
            keys: (keys != 1).then_some(keys),
            skipped: (skipped > 0).then_some(skipped),
            covered: None,
            note: None,
        }
    }
}

/// A member that has not acknowledged a change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Unconfirmed {
    /// The member.
    pub node: NodeName,
    /// The reason, if known.
    pub reason: String,
}

impl From<PendingMember> for Unconfirmed {
    fn from(lacking: PendingMember) -> Self {
        let PendingMember { node, reason } = lacking;
        Self { node, reason }
    }
}

/// The response of `POST /-/update/KEY` and `POST /-/webhook`: whether a background update was started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Started {
    /// The key, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Key>,
    /// The reason, if nothing was started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<Text>,
    /// Whether an update was started.
    pub started: bool,
    /// The number of matching keys, if `key` is a pattern.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<usize>,
}

impl Started {
    /// Reports that an update of `key` was started.
    pub(crate) fn of(key: Key) -> Self {
        Self { key: Some(key), reason: None, started: true, keys: None }
    }

    /// Reports why no update was started.
    pub(crate) fn nothing(key: Option<Key>, reason: &'static str) -> Self {
        Self { key, reason: Some(reason.into()), started: false, keys: None }
    }
}

/// The response of `POST /-/update/KEY?wait=true`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct UpdatedKey {
    /// The key.
    pub key: Key,
    /// The result for each replica.
    pub replicas: Vec<UpdatedReplica>,
    /// Holders that are down, and keep their old copy until they return. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<Unconfirmed>,
}

/// The response to `POST /-/update/PATTERN?wait=true`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct UpdatedKeys {
    /// The pattern.
    pub pattern: Key,
    /// The result for each matching key, in order.
    pub keys: Vec<UpdateResult>,
}

/// The result of updating one of several keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct UpdateResult {
    /// The key.
    pub key: Key,
    /// The result on each holder. Empty if there is an `error`.
    pub replicas: Vec<UpdatedReplica>,
    /// Holders that are down, and keep their old copy until they return. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<Unconfirmed>,
    /// Why no replica could be updated.
    pub error: Option<String>,
}

/// The result of updating one replica.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct UpdatedReplica {
    /// The node.
    pub node: NodeName,
    /// The error, if the update failed.
    pub error: Option<String>,
}

impl From<crate::operations::update::UpdatedReplica> for UpdatedReplica {
    fn from(replica: crate::operations::update::UpdatedReplica) -> Self {
        let crate::operations::update::UpdatedReplica { node, error } = replica;
        Self { node, error }
    }
}

/// The response of `GET /-/history/KEY`: the key's recent events on all live members.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct History {
    /// The events about the key, oldest first.
    pub events: Vec<crate::Event>,
    /// Members that did not respond.
    pub unanswered: Vec<NodeName>,
}

impl From<crate::admin::History> for History {
    fn from(history: crate::admin::History) -> Self {
        let crate::admin::History { events, unanswered } = history;
        Self { events, unanswered }
    }
}

/// An entry of `GET /-/keys?state=STATE`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Listed {
    /// The key.
    pub key: Key,
    /// The live nodes that have a claim on it.
    pub holders: Vec<Holding>,
    /// Why the key is in this state, according to its holders.
    pub reason: Option<String>,
    /// Its size in bytes, with `sizes=true`.
    pub bytes: Option<u64>,
}

impl From<crate::admin::KeyEntry> for Listed {
    fn from(listed: crate::admin::KeyEntry) -> Self {
        let crate::admin::KeyEntry { key, holders, reason, bytes } = listed;
        Self { key, holders: documents(holders), reason, bytes }
    }
}
