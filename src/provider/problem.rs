//! Error responses (RFC 9457).

use serde::{Deserialize, Serialize};

use crate::key::{Key, NodeName};

/// The body of an error response, with the media type `application/problem+json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Problem {
    /// The problem type, a stable URI such as `urn:datad-gossip:problem:not-found`.
    #[serde(rename = "type", default)]
    pub kind: String,
    /// A short summary for people. Its wording may change.
    pub title: std::borrow::Cow<'static, str>,
    /// The HTTP status code.
    #[serde(default)]
    pub status: u16,
    /// What went wrong this time, and what to do about it.
    pub detail: String,
    /// The affected key, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<Key>,
    /// The failed attempts, if no node could serve the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attempts: Option<Vec<Attempt>>,
}

/// A failed attempt to get a response from one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Attempt {
    /// The node.
    pub node: NodeName,
    /// The reason.
    pub error: String,
}

impl From<&crate::route_error::Attempt> for Attempt {
    fn from(attempt: &crate::route_error::Attempt) -> Self {
        Self { node: attempt.node.clone(), error: attempt.error.to_string() }
    }
}
