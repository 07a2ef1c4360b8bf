//! Faults that leave a node alive, but unable to fetch or store some keys, or to find the others.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::Name;

/// One node's sickness. It ends with the script at the latest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Sickness {
    /// When it begins.
    #[serde(with = "humantime_serde")]
    pub at: Duration,
    /// How long it lasts.
    #[serde(with = "humantime_serde", default, rename = "for", skip_serializing_if = "Option::is_none")]
    pub lasts: Option<Duration>,
    /// The affected node.
    pub node: Name,
    /// What is wrong with it.
    #[serde(flatten)]
    pub kind: SicknessKind,
}

/// What is wrong with a sick node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case", deny_unknown_fields)]
#[non_exhaustive]
pub enum SicknessKind {
    /// Writes and removals fail, and reads succeed.
    ReadOnly {},
    /// Only this node cannot reach the upstream.
    NoOrigin {},
    /// The disk is smaller than the others. Only the built-in data has this fault.
    SmallDisk {
        /// The space for values.
        bytes: u64,
    },
    /// The name server does not answer this machine.
    NoDns {},
    /// The machine gets another address, and keeps it. The duration is the time that the cluster has to adapt.
    NewAddress {},
    /// An application's database answers this machine late.
    DatabaseSlow {
        /// The longest additional time of a request, and of its reply.
        #[serde(with = "humantime_serde")]
        delay: Duration,
    },
    /// The database does not answer. It executes the requests when the fault ends.
    DatabaseHangs {},
    /// The database refuses connections.
    DatabaseRefuses {},
    /// The connection breaks in half of the requests, mostly after the database has committed them.
    DatabaseLosesReplies {},
}

impl Sickness {
    /// Returns whether it is present at any time from `from` to `to`.
    pub(crate) fn overlaps(&self, from: Duration, to: Duration) -> bool {
        self.at <= to && self.lasts.is_none_or(|lasts| from < self.at + lasts)
    }
}

impl SicknessKind {
    /// Returns whether it concerns names or addresses. In such a script, seeds are names and nodes derive their addresses.
    pub(crate) fn is_of_addresses(self) -> bool {
        matches!(self, Self::NoDns {} | Self::NewAddress {})
    }

    pub(crate) fn is_of_database(self) -> bool {
        matches!(
            self,
            Self::DatabaseSlow { .. }
                | Self::DatabaseHangs {}
                | Self::DatabaseRefuses {}
                | Self::DatabaseLosesReplies {}
        )
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::ReadOnly {} => "disk read-only",
            Self::NoOrigin {} => "no origin",
            Self::SmallDisk { .. } => "disk small",
            Self::NoDns {} => "no DNS",
            Self::NewAddress {} => "new address",
            Self::DatabaseSlow { .. } => "database slow",
            Self::DatabaseHangs {} => "database hangs",
            Self::DatabaseRefuses {} => "database refuses",
            Self::DatabaseLosesReplies {} => "database loses replies",
        }
    }
}
