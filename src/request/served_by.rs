//! Which node gave a response, and what a client gains from that.

use crate::key::NodeName;

/// A response and the node that gave it, as an extension of the response.
#[derive(Debug, Clone)]
pub(crate) struct ServedBy {
    pub(crate) node: NodeName,
    pub(crate) found: Found,
}

/// What the cluster had for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Found {
    /// The node had the key.
    Held,
    /// It had a version of the key that may be older than that of another node, which did not answer.
    Old,
    /// The key had to be fetched for this request.
    Fetched,
    /// An equal request was under way, or had ended a moment ago, and this one got the same response.
    Shared,
}

impl Found {
    /// `is_old`: another node may have a newer version; `is_fetched`: the key was fetched for the request.
    pub(super) fn of(is_old: bool, is_fetched: bool) -> Self {
        match (is_old, is_fetched) {
            (true, _) => Self::Old,
            (false, true) => Self::Fetched,
            (false, false) => Self::Held,
        }
    }
}
