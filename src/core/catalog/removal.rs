//! The record that an origin has removed or denied a held key, and what that means for clients.
//!
//! ```text
//!             missing, and most other keys are there
//!   served ------------------------------------------> Deleted ----------------> 404
//!     |       missing, like most other keys                        after the
//!     |----------------------------------------------> Vanished -- grace ------> 404
//!     |       denied at all holders                                period
//!     |----------------------------------------------> Denied -----------------> 403
//!     |       an upstream tier's grace period is over
//!     '----------------------------------------------> Revoked ----------------> 403
//! ```
//!
//! A record ends with a success at the origin, or once no node holds the key any more. An outage changes nothing.

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::provider::RemovalPolicy;

/// Why an origin no longer serves a held key. It is stored and sent, so variants are only appended. Times are in milliseconds
/// since the Unix epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) enum Removal {
    Deleted,
    /// The cause may be a token that has lost its access, or an empty mount point.
    Vanished {
        since_ms: u64,
    },
    Denied {
        since_ms: u64,
    },
    Revoked,
}

/// What an origin has said about a held key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OriginAnswer {
    Present,
    /// The key is `Deleted` or `Vanished`. A survey, which checks other keys of the origin, has to tell which.
    Missing,
    Deleted,
    Vanished,
    /// It has denied all holders.
    Denied,
    Revoked,
}

/// What a client gets in place of the copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Refusal {
    NotFound,
    Revoked,
}

impl Removal {
    /// Returns the record after `answer`. A grace period never starts again, and a deletion stays one.
    pub(crate) fn after(known: Option<Self>, answer: OriginAnswer, now_ms: u64) -> Option<Self> {
        match (known, answer) {
            (_, OriginAnswer::Present) => None,
            (_, OriginAnswer::Deleted) => Some(Self::Deleted),
            (_, OriginAnswer::Missing) | (Some(Self::Deleted), _) => known,
            (_, OriginAnswer::Revoked) => Some(Self::Revoked),
            (Some(Self::Denied { since_ms }), OriginAnswer::Vanished) => Some(Self::Vanished { since_ms }),
            (None, OriginAnswer::Vanished) => Some(Self::Vanished { since_ms: now_ms }),
            (None, OriginAnswer::Denied) => Some(Self::Denied { since_ms: now_ms }),
            (Some(_), OriginAnswer::Vanished | OriginAnswer::Denied) => known,
        }
    }

    /// Returns what the node gives clients in place of the copy, if anything.
    pub(crate) fn refusal(self, policy: RemovalPolicy, now_ms: u64) -> Option<Refusal> {
        match policy {
            RemovalPolicy::Refuse { grace } => self.after_grace(grace, now_ms),
            RemovalPolicy::RefuseDenied => {
                self.after_grace(RemovalPolicy::GRACE, now_ms).filter(|refusal| *refusal == Refusal::Revoked)
            }
            RemovalPolicy::Keep => None,
        }
    }

    /// Returns whether the removal no longer counts as an outage. That can be true even if `policy` keeps serving the key.
    pub(crate) fn is_final(self, policy: RemovalPolicy, now_ms: u64) -> bool {
        match policy {
            RemovalPolicy::Keep => self.after_grace(RemovalPolicy::GRACE, now_ms).is_some(),
            _ => self == Self::Deleted || self.refusal(policy, now_ms).is_some(),
        }
    }

    fn after_grace(self, grace: Duration, now_ms: u64) -> Option<Refusal> {
        // The clock that wrote the record may have been far ahead.
        let is_over = |since_ms: u64| Duration::from_millis(now_ms.abs_diff(since_ms)) >= grace;
        match self {
            Self::Deleted => Some(Refusal::NotFound),
            Self::Vanished { since_ms } => is_over(since_ms).then_some(Refusal::NotFound),
            Self::Denied { since_ms } => is_over(since_ms).then_some(Refusal::Revoked),
            Self::Revoked => Some(Refusal::Revoked),
        }
    }

    /// Returns whether the origin's answer was "not found".
    pub(crate) fn is_absence(self) -> bool {
        matches!(self, Self::Deleted | Self::Vanished { .. })
    }
}

impl fmt::Display for Removal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Deleted => "deleted at the origin",
            Self::Vanished { .. } => "missing at the origin, like most of its keys",
            Self::Denied { .. } | Self::Revoked => "denied by the origin",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GRACE_MS: u64 = 15 * 60_000;
    const DENIED: Removal = Removal::Denied { since_ms: GRACE_MS };
    const VANISHED: Removal = Removal::Vanished { since_ms: GRACE_MS };

    #[test]
    fn only_a_success_ends_a_record_or_restarts_its_grace_period() {
        for (known, answer, expected) in [
            (None, OriginAnswer::Denied, Some(Removal::Denied { since_ms: 7 })),
            (None, OriginAnswer::Vanished, Some(Removal::Vanished { since_ms: 7 })),
            (Some(DENIED), OriginAnswer::Denied, Some(DENIED)),
            (Some(DENIED), OriginAnswer::Vanished, Some(VANISHED)),
            (Some(DENIED), OriginAnswer::Revoked, Some(Removal::Revoked)),
            (Some(VANISHED), OriginAnswer::Denied, Some(VANISHED)),
            (Some(VANISHED), OriginAnswer::Deleted, Some(Removal::Deleted)),
            (Some(Removal::Deleted), OriginAnswer::Vanished, Some(Removal::Deleted)),
            (Some(Removal::Deleted), OriginAnswer::Denied, Some(Removal::Deleted)),
            (Some(Removal::Revoked), OriginAnswer::Denied, Some(Removal::Revoked)),
            (Some(Removal::Deleted), OriginAnswer::Present, None),
        ] {
            assert_eq!(Removal::after(known, answer, 7), expected, "{known:?} {answer:?}");
        }
    }

    #[test]
    fn a_denial_and_a_mass_loss_are_bridged_for_the_grace_period() {
        let files = RemovalPolicy::default();
        let packages = RemovalPolicy::RefuseDenied;
        for (removal, policy, now_ms, refusal, is_final) in [
            (Removal::Deleted, files, 0, Some(Refusal::NotFound), true),
            (DENIED, files, 2 * GRACE_MS - 1, None, false),
            (DENIED, files, 2 * GRACE_MS, Some(Refusal::Revoked), true),
            (DENIED, files, 0, Some(Refusal::Revoked), true),
            (VANISHED, files, 2 * GRACE_MS - 1, None, false),
            (VANISHED, files, 2 * GRACE_MS, Some(Refusal::NotFound), true),
            (VANISHED, packages, 9 * GRACE_MS, None, false),
            (Removal::Deleted, packages, 0, None, true),
            (DENIED, packages, 2 * GRACE_MS, Some(Refusal::Revoked), true),
            (DENIED, RemovalPolicy::Keep, GRACE_MS, None, false),
            (Removal::Revoked, RemovalPolicy::Keep, 0, None, true),
        ] {
            let found = (removal.refusal(policy, now_ms), removal.is_final(policy, now_ms));
            assert_eq!(found, (refusal, is_final), "{removal:?} {policy:?} {now_ms}");
        }
    }
}
