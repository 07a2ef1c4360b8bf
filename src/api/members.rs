//! The members, and the results of removing and draining one.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::{Text, status::Disk};
use crate::{
    client::MemberStatus,
    core::membership::MemberState,
    key::{Key, NodeName, Zone},
};

/// Returns the JSON name of a member state.
pub(crate) fn state_name(state: MemberState) -> &'static str {
    match state {
        MemberState::Joining => "joining",
        MemberState::Serving => "serving",
        MemberState::Leaving | MemberState::Away => "leaving",
        MemberState::Draining => "draining",
        MemberState::Left => "left",
        MemberState::Dead => "dead",
    }
}

/// An entry of `/-/members`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Member {
    /// Its name.
    pub name: NodeName,
    /// Distinguishes restarts of the same member.
    #[serde(default)]
    pub incarnation: u64,
    /// The address of its QUIC endpoint.
    pub address: SocketAddr,
    /// The URL of its HTTP gateway, if it has one.
    pub http: Option<String>,
    /// `joining`, `serving`, `leaving`, `draining`, `left` or `dead`.
    pub state: Text,
    /// Its share of the keys, relative to the others; 100 is the default.
    #[serde(default)]
    pub weight: u32,
    /// Its zone, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<Zone>,
    /// Whether it accepts new keys.
    pub accepting: bool,
    /// Why it cannot write to its disk, if so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub degraded: Option<String>,
    /// Whether it is an observer, which stores no keys.
    #[serde(default)]
    pub observer: bool,
    /// Whether it keeps nothing on disk and is not expected back once it is gone, like an application's pod.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disposable: bool,
    /// Whether its kind of provider differs from the reporting node's.
    #[serde(default)]
    pub serves_other: bool,
    /// Its program version, if it reports one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The number of keys that it can serve.
    pub keys: usize,
    /// Its disk usage, at most a minute old, if it reports any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<Disk>,
    /// The recent rate of data requests that it served from its own copies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requests_per_minute: Option<u64>,
    /// The number of keys that only dead members hold, if these keep a long-dead member in the list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub only_there: Option<u64>,
}

impl Member {
    /// Returns whether it is dead and expected back.
    #[must_use]
    pub fn is_missing(&self) -> bool {
        self.state == "dead" && !self.disposable
    }
}

impl From<MemberStatus> for Member {
    fn from(status: MemberStatus) -> Self {
        let MemberStatus { member, keys, load, only_there } = status;
        Self {
            disposable: member.is_disposable(),
            name: member.name,
            incarnation: member.incarnation,
            address: member.address,
            http: member.http,
            state: state_name(member.state).into(),
            weight: member.weight,
            zone: member.zone,
            accepting: member.accepting,
            degraded: member.degraded.filter(|_| member.state.is_alive()),
            observer: member.observer,
            serves_other: member.serves_other,
            version: member.version,
            keys,
            disk: load.and_then(|load| load.disk).map(Disk::from),
            requests_per_minute: load.map(|load| load.requests_per_minute),
            only_there,
        }
    }
}

/// The response of `DELETE /-/members/NAME`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct RemovedMember {
    /// The member.
    pub node: NodeName,
    /// The number of its keys that have no live replica.
    pub only_there: u64,
}

impl From<crate::client::RemovedMember> for RemovedMember {
    fn from(removed: crate::client::RemovedMember) -> Self {
        let crate::client::RemovedMember { node, only_there } = removed;
        Self { node, only_there }
    }
}

/// The response of `POST /-/members/NAME/drain`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Drained {
    /// The node.
    pub node: NodeName,
    /// Whether it has left.
    pub left: bool,
    /// The number of keys that have no replica on another live node.
    pub remaining: u64,
    /// A sorted sample of those keys.
    pub keys: Vec<Key>,
    /// The number of keys that another node claims, but that no owner has confirmed yet.
    #[serde(default)]
    pub unchecked: u64,
    /// Keys that only this node held, and that another node has taken.
    #[serde(default)]
    pub handed_off: u64,
    /// Keys that fit on no other node and may be evicted. They leave the cache with the node.
    #[serde(default)]
    pub evicted: u64,
}

impl From<crate::operations::drain::Drained> for Drained {
    fn from(drained: crate::operations::drain::Drained) -> Self {
        let crate::operations::drain::Drained { node, left, remaining, keys, unchecked, handed_off, evicted } = drained;
        Self { node, left, remaining, keys, unchecked, handed_off, evicted }
    }
}

/// The response of `POST /-/reload`: the settings that have changed.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
pub struct Reloaded {
    /// Settings that are now in effect.
    pub applied: Vec<String>,
    /// Settings that take effect after a restart.
    pub need_restart: Vec<String>,
}
