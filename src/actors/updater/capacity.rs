//! Decides whether a job may bring a new key to this node.

use super::Parts;
use crate::provider::UpdateError;

/// Returns whether this node accepts new keys. A drain does not see the jobs in the queue: one that began later could
/// leave its key here.
pub(super) fn accepts_keys(parts: &Parts) -> bool {
    parts.disk.accepts() && !parts.lookup.view.load().is_draining()
}

/// Returns the error of a node that accepts no new keys.
pub(super) fn no_room(parts: &Parts) -> UpdateError {
    if let Some(reason) = parts.disk.degraded() {
        return UpdateError::Failed(format!("this node is degraded: {reason}"));
    }
    let why = if parts.disk.accepts() { "this node accepts no new keys" } else { "this node's disk is full" };
    UpdateError::NoRoom(why.into())
}
