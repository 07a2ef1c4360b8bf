//! The input of a health check.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    core::balancer::Tally,
    key::{Key, NodeName},
};

/// What only a member itself knows about its health. This is a wire type.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// Why one of its actors is degraded.
    pub(crate) trouble: Option<String>,
    pub(crate) is_scanning: bool,
    /// Whether it is above the low watermark, or a key recently did not fit.
    pub(crate) is_low_on_space: bool,
    pub(crate) shortages: Tally,
    /// Its last errors for the keys in `shortages`.
    pub(crate) errors: BTreeMap<Key, String>,
    /// Live members that it cannot connect to.
    pub(crate) unreachable: Vec<NodeName>,
    /// How many recent keys were larger than its whole capacity, and one of them.
    pub(crate) too_large: Option<(usize, Key)>,
    /// How many keys have vanished from its disk, if any did recently.
    pub(crate) vanished: Option<u64>,
    /// How many damaged copies await repair, and the last one that it found, if that was recent.
    pub(crate) damaged: Option<(usize, Key)>,
}

/// The result of asking a member for its report.
#[derive(Debug)]
pub(crate) enum Response {
    Report(Box<Report>),
    /// Only other members can reach the member, so the data comes from gossip.
    Unavailable {
        is_low_on_space: bool,
    },
    /// The connection was open, but the call failed. It may just have died.
    Failed(String),
}

impl Response {
    pub(super) fn is_low_on_space(&self) -> bool {
        match self {
            Self::Report(report) => report.is_low_on_space,
            Self::Unavailable { is_low_on_space } => *is_low_on_space,
            Self::Failed(_) => false,
        }
    }
}

/// The responses of all live members, including this one.
pub(crate) type Responses = BTreeMap<NodeName, Response>;

pub(super) fn reports(responses: &Responses) -> impl Iterator<Item = (&NodeName, &Report)> {
    responses.iter().filter_map(|(name, response)| match response {
        Response::Report(report) => Some((name, &**report)),
        _ => None,
    })
}
