//! What an upstream said that does not want to be asked for a key.

use std::time::Duration;

/// A node that has run no update for this long has none queued.
const REST: Duration = Duration::from_secs(1);

/// What the upstream told one node.
#[derive(Debug, Clone, Copy)]
pub(super) struct Wait {
    /// The earliest time at which the node may have taken the fetch on. It led the key then, and may no longer.
    pub(super) queued: Duration,
    /// When the upstream said so.
    pub(super) told: Duration,
    /// When the upstream wants to be asked again.
    pub(super) until: Duration,
}

/// The time in which a node has run updates without a rest.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Busy {
    /// When the first of them began.
    pub(super) since: Duration,
    /// When the last of them ended.
    pub(super) until: Duration,
}

impl Busy {
    /// An update begins at `now`, and no other one runs.
    pub(super) fn resume(&mut self, now: Duration) {
        if now >= self.until + REST {
            self.since = now;
        }
    }
}
