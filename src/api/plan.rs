//! The data movement that a membership change would cause.

use serde::{Deserialize, Serialize};

use super::documents;
use crate::{
    core::placement::{Forecast, NodeForecast},
    key::Zone,
};

/// The response of `GET /-/plan`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Plan {
    /// The number of known keys.
    pub keys: u64,
    /// The number of keys that would be copied at least once.
    pub keys_moved: u64,
    /// The total number of copies that would be made.
    pub copies: u64,
    /// The number of keys that were sampled to estimate sizes.
    #[serde(default)]
    pub sampled: u64,
    /// The estimated total size of the copies, in bytes.
    pub bytes: Option<u64>,
    /// Every member before or after the change.
    pub nodes: Vec<PlannedNode>,
    /// Keys that would lose their last copy, and problems with zones after the change, such as a zone that is too small.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

impl From<Forecast> for Plan {
    fn from(forecast: Forecast) -> Self {
        let Forecast { keys, keys_moved, copies, sampled, bytes, nodes, warnings } = forecast;
        Self { keys, keys_moved, copies, sampled, bytes, nodes: documents(nodes), warnings }
    }
}

/// The effect of the change on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct PlannedNode {
    /// Its name.
    pub node: String,
    /// Its zone after the change, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<Zone>,
    /// Keys that it owns now.
    pub owned_now: u64,
    /// Keys that it would own.
    pub owned_then: u64,
    /// Keys that it would copy from others.
    pub gained: u64,
    /// Their estimated size, in bytes.
    pub bytes_gained: Option<u64>,
    /// Keys that it would no longer own.
    pub lost: u64,
}

impl From<NodeForecast> for PlannedNode {
    fn from(forecast: NodeForecast) -> Self {
        let NodeForecast { node, zone, owned_now, owned_then, gained, bytes_gained, lost } = forecast;
        Self { node, zone, owned_now, owned_then, gained, bytes_gained, lost }
    }
}
