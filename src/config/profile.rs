//! Failure detection timing for three kinds of network.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The timing of gossip and failure detection. Faster detection costs more traffic and more false alarms.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(from = "ProfileName", into = "ProfileName")]
#[non_exhaustive]
pub struct Profile {
    name: ProfileName,
    /// Time between two rounds of gossip, each with three other nodes.
    pub gossip_interval: Duration,
    /// The silence, in mean heartbeat intervals, after which a member counts as dead. This is chitchat's linear form of
    /// phi (Hayashibara et al., "The phi accrual failure detector", 2004).
    pub phi_threshold: f64,
    /// The assumed heartbeat interval before the first measurement.
    pub first_interval: Duration,
    /// The idle timeout of a connection.
    pub idle_timeout: Duration,
    /// The keep-alive interval of an idle connection.
    pub keep_alive: Duration,
    /// The assumed round-trip time before the first measurement.
    pub initial_rtt: Duration,
    /// The delay before a request is hedged to a second holder.
    pub hedge_after: Duration,
    /// Largest UDP payload that a connection probes for, in bytes. At most 6,500 are used.
    pub mtu_max: u16,
}

/// The profiles by name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ProfileName {
    /// One machine: tests, `dev`.
    Local,
    /// One data centre: a killed node is noticed in about a second.
    Lan,
    /// Several regions: detection takes a few seconds.
    Wan,
}

impl Profile {
    /// Returns the profile for nodes on one machine.
    #[must_use]
    pub fn local() -> Self {
        Self {
            name: ProfileName::Local,
            gossip_interval: Duration::from_millis(100),
            initial_rtt: Duration::from_millis(20),
            ..Self::lan()
        }
    }

    /// Returns the profile for nodes in one data centre.
    #[must_use]
    pub fn lan() -> Self {
        Self {
            name: ProfileName::Lan,
            gossip_interval: Duration::from_millis(200),
            phi_threshold: 8.0,
            first_interval: Duration::from_millis(300),
            idle_timeout: Duration::from_secs(3),
            keep_alive: Duration::from_millis(750),
            initial_rtt: Duration::from_millis(50),
            hedge_after: Duration::from_millis(300),
            mtu_max: 8_952,
        }
    }

    /// Returns the profile for nodes in several regions.
    #[must_use]
    pub fn wan() -> Self {
        Self {
            name: ProfileName::Wan,
            gossip_interval: Duration::from_secs(1),
            phi_threshold: 8.0,
            first_interval: Duration::from_secs(2),
            idle_timeout: Duration::from_secs(15),
            keep_alive: Duration::from_secs(4),
            initial_rtt: Duration::from_millis(300),
            hedge_after: Duration::from_millis(1_500),
            mtu_max: 1_452,
        }
    }

    /// Returns how long membership must be stable before data moves, and before a joining node trusts its member list.
    #[must_use]
    pub fn settle(&self) -> Duration {
        self.gossip_interval * 5
    }

    /// The profile's name.
    #[must_use]
    pub fn name(&self) -> ProfileName {
        self.name
    }
}

impl From<ProfileName> for Profile {
    fn from(name: ProfileName) -> Self {
        match name {
            ProfileName::Local => Self::local(),
            ProfileName::Lan => Self::lan(),
            ProfileName::Wan => Self::wan(),
        }
    }
}

impl From<Profile> for ProfileName {
    fn from(profile: Profile) -> Self {
        profile.name
    }
}
