//! The kinds of work that are scheduled separately, because they use different resources.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A pool of slots for updates. Work in one lane never waits for work in another.
///
/// A provider [names the lane](super::Provider::lane) in which the first fetch of a key starts. Unless that is
/// [`Updaters`](Self::Updaters), the node chooses the lanes of later work, and sizes them for the machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Lane {
    /// Work of unknown cost, limited by [`updaters`](crate::config::NodeConfig::updaters). It includes copies and removals.
    Updaters,
    /// Requests that mostly wait for the network. One that turns out to exceed 1 MiB moves to [`Large`](Self::Large).
    Small,
    /// Transfers that are limited by bandwidth or the disk.
    Large,
    /// First fetches that run a program, such as a clone.
    Process,
    /// Updates of held keys that run a program.
    ProcessUpdate,
    /// Copies from other nodes, and removals.
    Copy,
}

impl Lane {
    pub(crate) const ALL: [Self; 6] =
        [Self::Updaters, Self::Small, Self::Large, Self::Process, Self::ProcessUpdate, Self::Copy];
}

impl fmt::Display for Lane {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
