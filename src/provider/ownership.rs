//! The keys that a node should keep.

use futures::stream::BoxStream;

use crate::key::Key;

/// A change of the keys that a node should keep. See [`Client::ownership`](crate::Client::ownership).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ownership {
    /// The node should keep this key from now on.
    Gained(Key),
    /// It need not keep this key any more.
    Lost(Key),
}

impl Ownership {
    /// The key that it is about.
    #[must_use]
    pub fn key(&self) -> &Key {
        match self {
            Self::Gained(key) | Self::Lost(key) => key,
        }
    }
}

/// Starts watching the ownership of keys with a prefix; see
/// [`Provider::follow_ownership`](super::Provider::follow_ownership).
pub type WatchOwnership<'a> = &'a dyn Fn(&str) -> BoxStream<'static, Ownership>;
