//! The request feed, and the format of recordings.

use serde::{Deserialize, Serialize};

use super::Text;
use crate::{
    config::NodeConfig,
    key::{Key, NodeName},
};

/// An event of `GET /-/requests`: a data request whose response has started. The stream's first event has the node's
/// settings instead.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Answered {
    /// The key.
    pub key: Key,
    /// The status of the response.
    pub status: u16,
    /// The time to first byte, in milliseconds.
    pub took_ms: u64,
    /// The `Content-Length` of the response, if it has one.
    pub bytes: Option<u64>,
}

impl Answered {
    #[cfg(feature = "gateway")]
    pub(crate) fn new(key: Key, status: u16, took_ms: u64, bytes: Option<u64>) -> Self {
        Self { key, status, took_ms, bytes }
    }
}

/// A line of a recording that the simulator can replay. Times are milliseconds since its start. Keys are anonymized as
/// numbers, in order of first appearance.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(tag = "what", rename_all = "snake_case")]
pub enum Recorded {
    /// The first line.
    Began {
        /// The nodes that store keys.
        nodes: Vec<NodeName>,
        /// The number of keys at the start. They have the lowest numbers.
        keys: usize,
        /// A node's settings, without host names and keys.
        #[serde(deserialize_with = "crate::config::saved::saved_config")]
        settings: Box<NodeConfig>,
    },
    /// A node responded to a client.
    Answered {
        /// When the request arrived.
        at_ms: u64,
        /// The node that received the request.
        node: NodeName,
        /// The key.
        key: usize,
        /// As [`Answered::status`].
        status: u16,
        /// As [`Answered::took_ms`].
        took_ms: u64,
        /// As [`Answered::bytes`].
        #[serde(default, skip_serializing_if = "Option::is_none")]
        bytes: Option<u64>,
    },
    /// An [`Event`](crate::Event) of a node.
    Event {
        /// The time of the event.
        at_ms: u64,
        /// The node that reported it.
        node: NodeName,
        /// Its kind.
        event: Text,
        /// The affected key.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        key: Option<usize>,
        /// The affected member.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        member: Option<NodeName>,
    },
    /// The recorder connected to a node.
    Reached {
        /// The time of the connection.
        at_ms: u64,
        /// The node.
        node: NodeName,
    },
    /// The recorder lost its connection to a node.
    Lost {
        /// The time of the disconnect.
        at_ms: u64,
        /// The node.
        node: NodeName,
    },
    /// The last line.
    Ended {
        /// The duration of the recording.
        at_ms: u64,
    },
}
