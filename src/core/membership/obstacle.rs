//! The causes that keep a node from joining its cluster or from storing keys.

use serde::{Deserialize, Serialize};

/// Why a node needs its operator. Of several, the lowest is the most specific.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Obstacle {
    /// A peer has another cluster key or certificate authority.
    ClusterKey,
    /// A peer belongs to a cluster with another name.
    ClusterName,
    /// A certificate has expired or is not valid yet.
    Certificate,
    /// A seed's name cannot be resolved.
    Dns,
    /// A live node has this node's name.
    NameInUse,
    /// A peer speaks another protocol.
    Protocol,
    /// Only small packets reach a peer.
    Mtu,
    /// A peer does not respond.
    Timeout,
    /// A seed is this node.
    OwnAddress,
    /// Fewer members are alive than expected.
    ExpectedMembers,
    /// No live member stores keys.
    NoStorage,
    /// No node has space for pinned keys.
    DiskSpace,
    /// Fewer nodes accept keys than there are replicas.
    Replicas,
    /// Any other cause, also one of a later release.
    #[serde(other)]
    Other,
}

/// An obstacle, and its description for the operator.
pub(crate) type Explained = (Obstacle, String);
