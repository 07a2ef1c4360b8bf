//! The rights that rules grant.

/// A permission that a rule can grant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Right {
    /// Read a key's data and metadata.
    Read,
    /// Update a key from its origin.
    Update,
    /// Pin and unpin keys or patterns.
    Pin,
    /// Take nodes out of service.
    Drain,
    /// See the cluster's state, including the names of all keys, but not their data.
    Monitor,
}

impl Right {
    /// All rights.
    pub const ALL: [Self; 5] = [Self::Read, Self::Update, Self::Pin, Self::Drain, Self::Monitor];

    /// Returns the name that rules files use.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Update => "update",
            Self::Pin => "pin",
            Self::Drain => "drain",
            Self::Monitor => "monitor",
        }
    }
}

/// All that a rules file can grant. [`Right`] cannot grow, because programs match it exhaustively.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Permission {
    Right(Right),
    /// Add and remove deny rules.
    Deny,
}

impl Permission {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        Right::ALL.map(Self::Right).into_iter().chain([Self::Deny])
    }

    pub(super) fn name(self) -> &'static str {
        if let Self::Right(right) = self { right.name() } else { "deny" }
    }

    pub(super) fn is_about_the_cluster(self) -> bool {
        matches!(self, Self::Right(Right::Drain | Right::Monitor))
    }
}
