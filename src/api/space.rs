//! The space that a cluster uses.

use serde::{Deserialize, Serialize};

use super::keys::Unanswered;

/// The response of `GET /-/space`. Sizes include all replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Space {
    /// The sources, largest first.
    pub sources: Vec<SourceSpace>,
    /// The live members whose copies are not included.
    pub missing: Vec<Unanswered>,
}

/// The space of one source.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct SourceSpace {
    /// The sum.
    #[serde(flatten)]
    pub total: SpaceUsed,
    /// Its largest packages, repositories or files.
    pub largest: Vec<SpaceUsed>,
    /// How many more it has.
    pub omitted: usize,
}

/// The space of a source, a package or a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "gateway", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct SpaceUsed {
    /// Its name.
    pub name: String,
    /// The size of all copies.
    pub bytes: u64,
    /// The part that is pinned.
    pub pinned_bytes: u64,
}
