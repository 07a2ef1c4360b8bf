//! The capacity of the caches whose values change.

use crate::env::Env;

/// Whether a node can keep all values that are invalidated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Room {
    Ample,
    Scarce,
}

impl Room {
    /// Returns a capacity that is too small for `keys` keys, or `None` unless this is [`Room::Scarce`].
    pub(super) fn scarce_bytes(self, env: &Env, keys: u64) -> Option<u64> {
        (self == Self::Scarce).then(|| env.random(keys * 60..keys * 240))
    }
}
