//! Whether a job may bring a new key to this node.

use super::Parts;
use crate::provider::UpdateError;

/// Whether this node takes new keys. A drain does not see the jobs in the queue: one that began later could leave its key here.
pub(super) fn takes_keys(parts: &Parts) -> bool {
    parts.disk.accepts() && !parts.lookup.view.load().is_draining()
}

/// The error of a node that takes no new keys.
pub(super) fn no_room(parts: &Parts) -> UpdateError {
    let why = if parts.disk.accepts() { "this node takes no new keys" } else { "the disk of this node is full" };
    UpdateError::NoRoom(why.into())
}
