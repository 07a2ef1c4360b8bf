//! The outcomes of a validation. They are their own wire form, so variants are only appended.

use serde::{Deserialize, Serialize};

use crate::{
    core::updater::Ensured,
    key::NodeName,
    provider::{DataVersion, REVOKED, UpdateError, tier::UpstreamAge},
};

/// A holder's reply to a request to validate its copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Validated {
    /// The holder has this version, which was the origin's at most `age_ms` before the request arrived.
    Fresh { version: DataVersion, age_ms: u64 },
    /// It is unknown whether the copy is current.
    Stale(StaleReason),
    /// The origin has changed, and the update failed with this outcome. The old copy must not be served.
    UpdateFailed(Ensured),
    /// The holder failed, and `node` has validated this version in its place.
    FreshAt { node: NodeName, version: DataVersion },
    /// The origin has changed, and only this holder can serve its listing. The copy has `version`, and follows in the background.
    Listed { version: DataVersion, age_ms: u64 },
}

/// What a request needs if the origin has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Awaits {
    /// An updated copy.
    Copy,
    /// Only the origin's listing.
    Listing,
}

/// How long a request waits for a silent origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Wait {
    /// Up to the validation timeout.
    Brief,
    /// Until the origin has responded or failed.
    Verdict,
}

/// Why a copy could not be validated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub(crate) enum StaleReason {
    /// The request has stopped waiting. The origin may only be slow.
    #[error("the origin timed out")]
    Timeout,
    #[error("the origin is unavailable")]
    Unavailable,
    #[error("the origin is rate limited")]
    RateLimited,
    #[error("access to the origin is denied")]
    Denied,
    #[error("the origin has deleted it")]
    Deleted,
    #[error("no reachable holder supports validation")]
    Unchecked,
    /// As `Denied`, for all holders and for longer than the provider serves a stale copy.
    #[error("the origin keeps rejecting the credentials")]
    Revoked,
}

impl StaleReason {
    /// Parses the label of an upstream tier. An unknown one counts as unavailable.
    pub(crate) fn from_label(label: &[u8]) -> Self {
        let others = [Self::Timeout, Self::RateLimited, Self::Denied, Self::Deleted, Self::Unchecked, Self::Revoked];
        others.into_iter().find(|reason| reason.label().as_bytes() == label).unwrap_or(Self::Unavailable)
    }

    /// Returns the reason of an upstream tier, if that is a failure of the real origin.
    pub(crate) fn outage_of(upstream: &UpstreamAge) -> Option<Self> {
        let reason = Self::from_label(upstream.stale.as_ref()?.as_bytes());
        (!matches!(reason, Self::Deleted | Self::Unchecked)).then_some(reason)
    }

    /// Returns its name in headers and metrics.
    pub(crate) const fn label(self) -> &'static str {
        match self {
            Self::Timeout => "timeout",
            Self::Unavailable => "unavailable",
            Self::RateLimited => "rate-limited",
            Self::Denied => "denied",
            Self::Deleted => "deleted",
            Self::Unchecked => "unchecked",
            Self::Revoked => REVOKED,
        }
    }
}

impl From<&UpdateError> for StaleReason {
    fn from(error: &UpdateError) -> Self {
        match error {
            UpdateError::NotFound => Self::Deleted,
            UpdateError::Forbidden(_) | UpdateError::Denied(_) => Self::Denied,
            UpdateError::Later { .. } => Self::RateLimited,
            _ => Self::Unavailable,
        }
    }
}
