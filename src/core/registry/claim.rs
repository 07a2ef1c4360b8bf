//! A claim: "node N, incarnation I, states at its version V that it has key K in state S". This module defines I, V and
//! S.
//!
//! Invariant: whatever its source, the reason of a failure is at most [`REASON_BYTES_MAX`] bytes,
//! so that a frame holds thousands of claims and no origin's error page spreads over the cluster.

use std::{fmt, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::provider::DataVersion;

/// Longest reason of a failed claim, in bytes of UTF-8: a line of text.
pub const REASON_BYTES_MAX: usize = 256;

/// A number that increases with each start of a node. 0 means none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Incarnation(pub u64);

/// How many changes a ledger has seen in its incarnation. 0 is the empty ledger.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Version(pub u64);

impl Version {
    /// Returns the version of the next change.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A node's statement about a key. No claim means: not held.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "RawClaim", into = "RawClaim")]
pub enum ClaimState {
    /// It is being fetched; ask again, or wait.
    Fetching,
    /// This version of it is durable on that node and can be served.
    Ready(DataVersion),
    /// The fetch failed. The details are boxed to keep all other claims small.
    Failed(Arc<Failure>),
}

impl ClaimState {
    /// Ready, with an unknown version.
    pub const READY: Self = Self::Ready(DataVersion::UNKNOWN);

    /// Creates a failed claim, truncating the reason to [`REASON_BYTES_MAX`] bytes. `retry_at_ms` is the earliest
    /// retry, in milliseconds since the Unix epoch on the claiming node's clock.
    #[must_use]
    pub fn failed(reason: &str, retry_at_ms: u64) -> Self {
        let fits = |end: &usize| reason.is_char_boundary(*end);
        let end = (0..=REASON_BYTES_MAX.min(reason.len())).rev().find(fits).unwrap_or(0);
        Self::Failed(Arc::new(Failure { reason: reason[..end].into(), retry_at_ms }))
    }

    /// Returns the state without its details.
    #[must_use]
    pub fn tag(&self) -> HolderState {
        match self {
            Self::Fetching => HolderState::Fetching,
            Self::Ready(_) => HolderState::Ready,
            Self::Failed(_) => HolderState::Failed,
        }
    }

    /// Returns the version of the data that the node has, if it has any.
    #[must_use]
    pub fn version(&self) -> Option<DataVersion> {
        match self {
            Self::Ready(version) => Some(*version),
            Self::Fetching | Self::Failed(_) => None,
        }
    }
}

/// The wire form of a claim. Later revisions extend it through `More`: a reader skips the unknown part of `more`, and
/// treats the claim as `like`.
#[derive(Serialize, Deserialize)]
enum RawClaim {
    Fetching,
    Ready,
    Failed(Arc<Failure>),
    More { like: Like, more: Vec<u8> },
}

/// The base state of an extended claim.
#[derive(Serialize, Deserialize)]
enum Like {
    Fetching,
    /// `more` begins with the version of the data.
    Ready,
}

impl From<ClaimState> for RawClaim {
    fn from(claim: ClaimState) -> Self {
        match claim {
            ClaimState::Fetching => Self::Fetching,
            ClaimState::Ready(DataVersion::UNKNOWN) => Self::Ready,
            ClaimState::Ready(version) => Self::More { like: Like::Ready, more: version.to_bytes().into() },
            ClaimState::Failed(failure) => Self::Failed(failure),
        }
    }
}

impl From<RawClaim> for ClaimState {
    fn from(claim: RawClaim) -> Self {
        match claim {
            RawClaim::Fetching | RawClaim::More { like: Like::Fetching, .. } => Self::Fetching,
            RawClaim::Ready => Self::Ready(DataVersion::UNKNOWN),
            RawClaim::More { like: Like::Ready, more } => {
                Self::Ready(DataVersion::from_bytes(&more).unwrap_or_default())
            }
            RawClaim::Failed(failure) => Self::Failed(failure),
        }
    }
}

/// The state of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum HoldingState {
    /// Being fetched.
    Fetching,
    /// Held and served. A restarted node is presumed to still hold its keys until it claims otherwise.
    Ready,
    /// Could not be fetched; will be tried again.
    Failed,
    /// Held, but outdated. The newer version is copied from another node.
    Stale,
}

impl From<HolderState> for HoldingState {
    fn from(state: HolderState) -> Self {
        match state {
            HolderState::Fetching => Self::Fetching,
            HolderState::Ready | HolderState::Presumed => Self::Ready,
            HolderState::Failed => Self::Failed,
            HolderState::Stale => Self::Stale,
        }
    }
}

/// Why a key could not be fetched, and when it is tried again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "RawFailure")]
pub struct Failure {
    reason: Box<str>,
    retry_at_ms: u64,
}

impl Failure {
    /// Returns what went wrong; at most [`REASON_BYTES_MAX`] bytes.
    #[must_use]
    pub fn reason(&self) -> &str {
        &self.reason
    }

    /// Returns the earliest retry, in milliseconds since the Unix epoch on the claiming node's clock.
    #[must_use]
    pub fn retry_at_ms(&self) -> u64 {
        self.retry_at_ms
    }
}

/// A deserialized failure whose length has not been checked yet.
#[derive(Deserialize)]
struct RawFailure {
    reason: Box<str>,
    retry_at_ms: u64,
}

/// A peer violated the protocol by sending a reason longer than [`REASON_BYTES_MAX`]. Retrying does not help.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the reason of a failed claim has {bytes} bytes, more than {REASON_BYTES_MAX}")]
pub struct FailureTooLong {
    /// Its length.
    pub bytes: usize,
}

impl TryFrom<RawFailure> for Failure {
    type Error = FailureTooLong;

    fn try_from(RawFailure { reason, retry_at_ms }: RawFailure) -> Result<Self, FailureTooLong> {
        if reason.len() > REASON_BYTES_MAX {
            return Err(FailureTooLong { bytes: reason.len() });
        }
        Ok(Self { reason, retry_at_ms })
    }
}

/// The state of a node for a key, in one byte: that of its claim, or a presumed one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[repr(u8)]
pub enum HolderState {
    /// Its claim is [`ClaimState::Fetching`].
    Fetching = 0,
    /// Its claim is [`ClaimState::Ready`].
    Ready = 1,
    /// Its claim is [`ClaimState::Failed`].
    Failed = 2,
    /// It was ready before the node restarted, and the disk scan has not reached it yet.
    Presumed = 3,
    /// Its claim is [`ClaimState::Ready`], or it is presumed, and another live node has a newer version.
    Stale = 4,
}

impl HolderState {
    /// All states, by their number.
    pub(crate) const ALL: [Self; 5] = [Self::Fetching, Self::Ready, Self::Failed, Self::Presumed, Self::Stale];

    /// Returns whether the node has the key in some version, or had it by its last known claim.
    pub(crate) fn has_it(self) -> bool {
        matches!(self, Self::Ready | Self::Presumed | Self::Stale)
    }

    /// Returns whether the node can serve the key in some version.
    pub(crate) fn is_there(self) -> bool {
        matches!(self, Self::Ready | Self::Stale)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::codec;

    #[test]
    fn a_long_reason_is_cut_between_characters() {
        let ClaimState::Failed(failure) = ClaimState::failed(&"ü".repeat(300), 7) else { unreachable!() };
        assert_eq!(failure.reason(), "ü".repeat(128));
        let ClaimState::Failed(failure) = ClaimState::failed(&format!("x{}", "ü".repeat(300)), 7) else {
            unreachable!()
        };
        assert_eq!(failure.reason().len(), 255);
        assert_eq!(failure.retry_at_ms(), 7);
    }

    #[test]
    fn a_long_reason_from_a_peer_is_refused() {
        let read = |bytes| {
            serde_json::from_str::<Failure>(&format!(r#"{{"reason":"{}","retry_at_ms":1}}"#, "x".repeat(bytes)))
        };
        assert!(read(REASON_BYTES_MAX).is_ok());
        assert!(read(REASON_BYTES_MAX + 1).is_err());
    }

    #[test]
    fn what_a_later_version_adds_to_a_claim_is_skipped() {
        let version = DataVersion::from_bytes(&[7; 12]).unwrap();
        let read = |like, more: Vec<u8>| {
            let bytes = codec::encode(&RawClaim::More { like, more }).unwrap();
            codec::decode::<ClaimState>(&bytes).unwrap()
        };
        assert_eq!(read(Like::Ready, vec![7; 30]), ClaimState::Ready(version));
        assert_eq!(read(Like::Ready, vec![7; 3]), ClaimState::Ready(DataVersion::UNKNOWN));
        assert_eq!(read(Like::Fetching, vec![7; 30]), ClaimState::Fetching);
    }

    #[test]
    fn a_state_is_small() {
        assert_eq!(size_of::<Option<ClaimState>>(), 16);
        assert_eq!(size_of::<HolderState>(), 1);
        assert_eq!(size_of::<DataVersion>(), DataVersion::BYTES);
        for (number, state) in HolderState::ALL.into_iter().enumerate() {
            assert_eq!(state as usize, number);
        }
    }
}
