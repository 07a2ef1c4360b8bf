//! Problems with origins that only an operator can fix. Members announce them, so that every node can report them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::key::{Key, NodeName};

/// A problem that one member has with one origin. Existing copies are still served, but are not updated.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OriginProblem {
    /// The member.
    pub node: NodeName,
    /// The [name of the origin](crate::provider::Provider::origin_of). It may be empty if there is only one.
    pub origin: String,
    /// What is wrong.
    pub kind: OriginProblemKind,
    /// The number of affected keys.
    pub keys: usize,
    /// How many of them the member holds or has to hold because of a pin.
    pub held: usize,
    /// One of the keys.
    pub example: Key,
    /// The error for that key.
    pub reason: String,
}

/// The kind of an [`OriginProblem`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum OriginProblemKind {
    /// The origin rejects the member's credentials.
    Denied,
    /// Most keys of the origin disappeared together, so [`drop_deleted`](crate::config::NodeConfig::drop_deleted) keeps
    /// them. Forges respond with 404 to a token that has lost its access.
    Vanished,
    /// The member cannot reach the origin, but another member can, and fetches in its place.
    Unreachable,
    /// The member's latest requests to the origin failed, and no other member is known to have succeeded.
    Unavailable,
    /// The origin has replaced a pinned artifact, which is kept.
    Conflict,
    /// A part of a key, such as a git reference, cannot be fetched or stored. The rest is updated.
    Incomplete,
}

/// Describes a problem of any release, whose `kind` may be unknown here.
pub(crate) fn describe(
    kind: &str,
    node: &NodeName,
    origin: &str,
    (example, keys): (&Key, usize),
    reason: &str,
) -> String {
    let more = if keys > 1 { format!(" and {} more", keys - 1) } else { String::new() };
    let origin = format!("the origin {origin}");
    match kind {
        "unreachable" => format!("{node} cannot reach {}, although other nodes can: {reason}", origin.trim_end()),
        "unavailable" => format!("{} is unavailable; {node} cannot fetch {example}{more}: {reason}", origin.trim_end()),
        "incomplete" => format!("cannot mirror all of {example}{more}: {reason}"),
        "conflict" => format!("conflict in {example}{more}: {reason}"),
        _ => format!("{node} cannot fetch {example}{more}: {reason}"),
    }
}

impl OriginProblem {
    pub(crate) fn describe(&self) -> String {
        describe(&self.kind.to_string(), &self.node, &self.origin, (&self.example, self.keys), &self.reason)
    }

    /// Returns whether other keys of the origin would fail too. A denial of a few keys may concern only those.
    pub(crate) fn is_outage(&self) -> bool {
        match self.kind {
            OriginProblemKind::Unavailable | OriginProblemKind::Vanished => true,
            OriginProblemKind::Denied => self.held >= 3,
            OriginProblemKind::Unreachable | OriginProblemKind::Conflict | OriginProblemKind::Incomplete => false,
        }
    }

    /// Encodes problems for gossip, one line of JSON each.
    pub(crate) fn encode(problems: &[Self]) -> String {
        let line = |problem| serde_json::to_string(problem).expect("numbers and strings are valid JSON");
        problems.iter().map(line).collect::<Vec<_>>().join("\n")
    }

    /// Decodes problems, and skips kinds that a later release has added.
    pub(crate) fn decode(text: &str) -> Vec<Self> {
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    }
}

impl fmt::Display for OriginProblemKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Conflict => "conflict",
            Self::Incomplete => "incomplete",
            Self::Denied => "denied",
            Self::Vanished => "vanished",
            Self::Unreachable => "unreachable",
            Self::Unavailable => "unavailable",
        })
    }
}
