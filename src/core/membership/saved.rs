//! What a node remembers of the other members across a restart. This is a stored format.

use std::net::{Ipv4Addr, SocketAddr};

use serde::{Deserialize, Serialize};

use super::{
    capabilities::Capabilities,
    gone::RemovedMember,
    serves::Serves,
    view::{Member, MemberState},
};
use crate::key::{NodeName, Zone};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedRoster {
    /// The node that saved it.
    pub(crate) node: NodeName,
    /// Its wall clock at that moment, to which all ages refer.
    pub(crate) unix_ms: u64,
    /// The incarnation since which it has remembered without a gap.
    pub(crate) since: Option<u64>,
    /// Whether it has been ready beside another member.
    pub(crate) was_member: bool,
    pub(crate) members: Vec<SavedMember>,
    pub(crate) removed: Vec<RemovedMember>,
}

/// The defaults are for release 0.4.0, which saved only the names, weights and zones of its ring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedMember {
    pub(super) name: NodeName,
    weight: u32,
    zone: Option<Zone>,
    #[serde(default)]
    incarnation: u64,
    address: Option<SocketAddr>,
    http: Option<String>,
    #[serde(default)]
    serves: String,
    capabilities: Option<String>,
    #[serde(default)]
    pub(super) is_off_ring: bool,
    /// `None` if it was alive.
    pub(super) absence: Option<Absence>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Absence {
    /// For how long the member had been gone.
    pub(super) seconds: u64,
    /// How much of that counts against the mass-failure pause.
    pub(super) paused_seconds: u64,
}

impl SavedRoster {
    /// Converts the ring that release 0.4.0 saved. One without `me` is from another node's data folder.
    pub(crate) fn from_ring(me: &NodeName, mut members: Vec<SavedMember>) -> Option<Self> {
        let own = members.iter().position(|member| member.name == *me)?;
        members.remove(own);
        let was_member = !members.is_empty();
        Some(Self { node: me.clone(), unix_ms: 0, since: None, was_member, members, removed: Vec::new() })
    }

    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.members.iter().filter_map(|member| member.address).collect()
    }
}

impl SavedMember {
    pub(super) fn of(member: &Member, is_off_ring: bool, absence: Option<Absence>) -> Self {
        Self {
            name: member.name.clone(),
            weight: member.weight,
            zone: member.zone.clone(),
            incarnation: member.incarnation,
            address: Some(member.address).filter(|address| !address.ip().is_unspecified()),
            http: member.http.clone(),
            serves: member.serves.to_text(),
            capabilities: Some(member.capabilities.text().to_owned()),
            is_off_ring,
            absence,
        }
    }

    pub(super) fn to_dead_member(&self) -> Member {
        Member {
            name: self.name.clone(),
            incarnation: self.incarnation,
            address: self.address.unwrap_or((Ipv4Addr::UNSPECIFIED, 0).into()),
            http: self.http.clone(),
            state: MemberState::Dead,
            weight: self.weight,
            zone: self.zone.clone(),
            accepting: true,
            degraded: None,
            observer: false,
            serves: Serves::parse(&self.serves),
            serves_other: false,
            capabilities: Capabilities::new(self.capabilities.as_deref().unwrap_or_default()),
            version: None,
        }
    }
}
