//! Which node served a response, and with which cache status.

use crate::key::NodeName;

/// A response extension that names the serving node.
#[derive(Debug, Clone)]
pub(crate) struct ServedBy {
    pub(crate) node: NodeName,
    pub(crate) found: Found,
}

/// A response extension: the missing data comes straight from the origin, and is not stored.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NotStored;

/// The cache status of a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Found {
    /// The node had the key.
    Held,
    /// The copy may be stale: its validation failed, or a holder with a newer version did not respond.
    Old,
    /// The key had to be fetched for this request.
    Fetched,
    /// The response was shared with an identical request, or came from the response cache.
    Shared,
}

impl Found {
    /// Chooses the status. Staleness takes precedence over a fetch.
    pub(crate) fn of(is_old: bool, is_fetched: bool) -> Self {
        match (is_old, is_fetched) {
            (true, _) => Self::Old,
            (false, true) => Self::Fetched,
            (false, false) => Self::Held,
        }
    }
}
