//! The capacity of the caches whose values change.

use crate::env::Env;

/// Whether a node can keep all values that are invalidated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Room {
    Ample,
    Scarce,
}

impl Room {
    /// Returns the capacity of a cache with so many `keys`, if its room is scarce.
    pub(super) fn scarce_bytes(self, env: &Env, keys: u64) -> Option<u64> {
        (self == Self::Scarce).then(|| env.random(keys * 60..keys * 240))
    }
}
