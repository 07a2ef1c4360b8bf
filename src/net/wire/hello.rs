//! The first exchange on a connection: which node dials, and whether it is accepted.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::revision::REVISION_OLDEST;
use crate::key::NodeName;

/// The node that dials. Its certificate has to carry the name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) revision: u16,
    pub(crate) name: NodeName,
    pub(crate) incarnation: u64,
    pub(crate) advertise: SocketAddr,
}

impl Hello {
    /// Checks that this build can work with the sender's revision.
    ///
    /// # Errors
    /// A message for both operators. It is sent as the reason for closing the connection, which every revision can read.
    pub(crate) fn check_revision(&self) -> Result<(), String> {
        let Self { name, revision, .. } = self;
        if *revision >= REVISION_OLDEST {
            return Ok(());
        }
        Err(format!(
            "{name} uses protocol revision {revision}, but {REVISION_OLDEST} is required; upgrade all nodes to 0.7.0 first, or stop them all"
        ))
    }
}

/// The node that was dialled, or why it refuses the dialler.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HelloReply {
    Welcome(Hello),
    Refused(HelloRefusal),
}

/// Why a peer is refused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum HelloRefusal {
    /// The certificate does not carry the name.
    #[error("the certificate is not for the name {claimed}")]
    WrongName { claimed: NodeName },
    /// A live node has that name already.
    #[error("a live node at {at} is already called {name}")]
    NameInUse { name: NodeName, at: SocketAddr },
    /// No node sends this. It keeps the numbers of the variants that follow.
    #[error("a newer incarnation of {name} is known")]
    Stale { name: NodeName },
    /// Too many connections from that name.
    #[error("too many connections")]
    TooMany,
    /// A newer incarnation of the dialling node is known. The error includes it, so that the dialler can choose a higher one.
    #[error("incarnation {incarnation} of {name} is known, which is newer")]
    Outdated { name: NodeName, incarnation: u64 },
}
