//! What clients get of a held key after its origin has removed it, or has begun to deny it.

use std::time::Duration;

/// What clients get of a held key that its origin lacks or denies; see [`Provider::removal_policy`](super::Provider::removal_policy).
/// The copy stays on the disk in any case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RemovalPolicy {
    /// The origin's answer, for the key and its children, until the origin serves it again.
    Refuse {
        /// For this long, a denial counts as an outage, and so does the loss of most keys of the origin.
        grace: Duration,
    },
    /// The copy, which is marked as stale if it is too old.
    Keep,
    /// Like `Refuse`, but only after a denial. If the origin lacks the key, a package mirror passes on the 404 itself.
    #[doc(hidden)]
    RefuseDenied,
}

impl RemovalPolicy {
    /// The default grace period, which is long enough for the rotation of a token.
    pub const GRACE: Duration = Duration::from_mins(15);
}

impl Default for RemovalPolicy {
    fn default() -> Self {
        Self::Refuse { grace: Self::GRACE }
    }
}
