//! The heads of requests for data and of their responses; the bodies follow them as raw bytes.

use serde::{Deserialize, Serialize};

use super::refusal::Rejection;
use crate::key::{Key, NodeName};

/// What a request is for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// A client's request: goes to the provider's `serve`.
    Serve,
    /// From a node that copies the key: goes to the provider's `export`.
    Export,
    /// A client's request, to be passed on to the node `to`, which the sender cannot reach. Once
    /// only.
    Relay { to: NodeName },
    /// A client's request, to be served from a running update: goes to the
    /// provider's `serve_part`.
    Part,
    /// A message of the program that runs the nodes: goes to its handler for that. `to`: as with `Relay`.
    Message { to: Option<NodeName> },
    /// An `Export`, to be passed on like a `Relay`.
    RelayExport { to: NodeName },
}

impl Purpose {
    /// The same for a member that passes the request on to `to`.
    pub(crate) fn through(&self, to: NodeName) -> Self {
        match self {
            Self::Message { .. } => Self::Message { to: Some(to) },
            Self::Export => Self::RelayExport { to },
            _ => Self::Relay { to },
        }
    }

    /// The node to pass the request on to, and what it is for there.
    pub(crate) fn onward(&self) -> Option<(&NodeName, Self)> {
        match self {
            Self::Relay { to } => Some((to, Self::Serve)),
            Self::RelayExport { to } => Some((to, Self::Export)),
            Self::Message { to: Some(to) } => Some((to, Self::Message { to: None })),
            _ => None,
        }
    }
}

/// The head of an HTTP request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RequestHead {
    pub(crate) key: Key,
    pub(crate) purpose: Purpose,
    pub(crate) method: String,
    /// Path and query.
    pub(crate) target: String,
    pub(crate) headers: Vec<(String, Vec<u8>)>,
}

/// The head of an HTTP response, or why there is none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ResponseHead {
    Answer {
        status: u16,
        headers: Vec<(String, Vec<u8>)>,
    },
    Refused(Rejection),
    /// The request is making progress, and another head follows.
    Working,
}
