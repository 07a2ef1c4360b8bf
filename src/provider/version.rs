//! The version of a key's data: the time of its fetch from the origin, and a digest of its content.
//!
//! Nodes compare versions to find stale copies. A copy keeps the time of the original fetch. That time is later than
//! any version that the fetching node knew, even if its clock is wrong (a hybrid logical clock; see
//! `core/catalog/hlc.rs`). Equal digests mean equal data, regardless of time.

use std::{fmt, hash::Hasher, str::FromStr};

use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

/// Milliseconds have 48 bits, which is enough until the year 10,889; the count within one has 16.
const COUNT_BITS: u32 = 16;

/// The version of the data of one key on one node. Its text is `MILLISECONDS.COUNT-DIGEST`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct DataVersion {
    /// The time in two halves: a claim is smaller without a field that is aligned to eight bytes.
    time: [u32; 2],
    digest: u32,
}

impl DataVersion {
    /// The size of a version on the wire.
    pub(crate) const BYTES: usize = 12;
    /// The version of data of which nothing is known. It is neither older nor newer than others.
    pub const UNKNOWN: Self = Self { time: [0; 2], digest: 0 };

    /// The version of `content` that was requested from its origin at `time`.
    pub(crate) fn of(content: &[u8], time: AskedAt) -> Self {
        let mut hash = SipHasher13::new();
        hash.write(content);
        Self::new(time, hash.finish() as u32)
    }

    /// The version of `content` if the time of the request to its origin is unknown: older than all other
    /// data.
    #[must_use]
    pub fn of_unknown_age(content: impl AsRef<[u8]>) -> Self {
        Self::of(content.as_ref(), AskedAt::default())
    }

    /// The same data, older than all other data.
    pub(crate) fn without_age(self) -> Self {
        Self::new(AskedAt::default(), self.digest)
    }

    /// The version of other content that was requested at the same time.
    pub(crate) fn with_data(self, content: impl AsRef<[u8]>) -> Self {
        Self::of(content.as_ref(), self.asked_at())
    }

    /// The same data, at the earliest time that counts as later.
    #[cfg(feature = "git")]
    pub(crate) fn next(self) -> Self {
        Self::new(AskedAt::after(0, self), self.digest)
    }

    /// Whether it is a version of `content`.
    pub(crate) fn is_of(self, content: impl AsRef<[u8]>) -> bool {
        self.is_known() && self.with_data(content) == self
    }

    fn new(time: AskedAt, digest: u32) -> Self {
        Self { time: [(time.0 >> 32) as u32, time.0 as u32], digest }
    }

    /// Equal for equal data.
    pub(crate) fn digest(self) -> u32 {
        self.digest
    }

    /// When the origin was asked.
    pub(crate) fn asked_at(self) -> AskedAt {
        AskedAt(u64::from(self.time[0]) << 32 | u64::from(self.time[1]))
    }

    /// Whether anything is known about the data.
    #[must_use]
    pub fn is_known(self) -> bool {
        self != Self::UNKNOWN
    }

    /// Returns the time since the origin was asked, unless that is unknown or in the future.
    pub(crate) fn age(self, unix_ms: u64) -> Option<std::time::Duration> {
        unix_ms
            .checked_sub(self.asked_at().0 >> COUNT_BITS)
            .filter(|_| self.is_dated())
            .map(std::time::Duration::from_millis)
    }

    /// Returns whether the version has a wall-clock time. A first copy from a stale upstream tier has none.
    pub(crate) fn is_dated(self) -> bool {
        self.asked_at().0 >> COUNT_BITS > 0
    }

    fn has_age(self) -> bool {
        self.asked_at() > AskedAt::default()
    }

    /// Whether both are versions of the same data.
    #[must_use]
    pub fn is_same_data(self, other: Self) -> bool {
        self.is_known() && other.is_known() && self.digest == other.digest
    }

    /// Whether the data is different, and was requested earlier than that of `other`; of data that was requested at
    /// the same time, one counts as older.
    #[must_use]
    pub fn is_older_than(self, other: Self) -> bool {
        let differ = self.is_known() && other.is_known() && self.digest != other.digest;
        differ && self.rank() < other.rank()
    }

    /// Returns a sort key that is higher for newer data. The digest breaks ties, so all nodes agree.
    pub(crate) fn rank(self) -> (AskedAt, u32) {
        (self.asked_at(), if self.has_age() { self.digest } else { 0 })
    }

    pub(crate) fn to_bytes(self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        bytes[..8].copy_from_slice(&self.asked_at().0.to_be_bytes());
        bytes[8..].copy_from_slice(&self.digest.to_be_bytes());
        bytes
    }

    /// The version at the beginning of `bytes`. What follows is of a later version of the protocol.
    pub(crate) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (time, rest) = bytes.split_first_chunk()?;
        Some(Self::new(AskedAt(u64::from_be_bytes(*time)), u32::from_be_bytes(*rest.first_chunk()?)))
    }
}

impl fmt::Display for DataVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let AskedAt(time) = self.asked_at();
        write!(f, "{}.{}-{:08x}", time >> COUNT_BITS, time as u16, self.digest)
    }
}

impl fmt::Debug for DataVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The text is not a version of data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a version has the form MILLISECONDS.COUNT-DIGEST")]
pub struct NotAVersion;

impl FromStr for DataVersion {
    type Err = NotAVersion;

    fn from_str(text: &str) -> Result<Self, NotAVersion> {
        let parse = || {
            let (time, digest) = text.split_once('-')?;
            let (ms, count) = time.split_once('.')?;
            let ms = ms.parse::<u64>().ok().filter(|ms| ms.leading_zeros() >= COUNT_BITS)?;
            let digest = u32::from_str_radix(digest, 16).ok().filter(|_| digest.len() == 8)?;
            Some(Self::new(AskedAt(ms << COUNT_BITS | u64::from(count.parse::<u16>().ok()?)), digest))
        };
        parse().ok_or(NotAVersion)
    }
}

impl From<DataVersion> for String {
    fn from(version: DataVersion) -> Self {
        version.to_string()
    }
}

impl TryFrom<String> for DataVersion {
    type Error = NotAVersion;

    fn try_from(text: String) -> Result<Self, NotAVersion> {
        text.parse()
    }
}

/// When an origin was asked for the data of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct AskedAt(u64);

impl AskedAt {
    /// Moves the time back by `age`.
    pub(crate) fn earlier_by(self, age: std::time::Duration) -> Self {
        Self(self.0.saturating_sub((age.as_millis() << COUNT_BITS).try_into().unwrap_or(u64::MAX)))
    }

    /// The time of a request at `unix_ms`, later than that of `newest`, the newest known version.
    pub(crate) fn after(unix_ms: u64, newest: DataVersion) -> Self {
        let now = unix_ms.min(u64::MAX >> COUNT_BITS) << COUNT_BITS;
        Self(now.max(newest.asked_at().0.saturating_add(1)))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn version(ms: u64, digest: u32) -> DataVersion {
        DataVersion::new(AskedAt::after(ms, DataVersion::UNKNOWN), digest)
    }

    #[test]
    fn different_data_that_was_requested_earlier_is_older() {
        let old = version(1, 7);
        let new = version(2, 8);
        assert!(old.is_older_than(new) && !new.is_older_than(old));
        assert!(!version(1, 7).is_older_than(version(2, 7)), "equal data is never old");
        assert!(version(1, 7).is_older_than(version(1, 8)), "all nodes choose the same");
        let [one, other] = ["x", "y"].map(DataVersion::of_unknown_age);
        assert!(!one.is_older_than(other) && !other.is_older_than(one));
        assert!(!DataVersion::UNKNOWN.is_older_than(new) && !old.is_older_than(DataVersion::UNKNOWN));
    }

    #[test]
    fn a_node_with_a_slow_clock_makes_a_later_version_than_it_knows() {
        let known = version(1_000, 1);
        let next = DataVersion::new(AskedAt::after(10, known), 2);
        assert!(known.is_older_than(next));
        assert_eq!(next.to_string(), "1000.1-00000002");
    }

    proptest! {
        #[test]
        fn a_version_survives_as_text_and_as_bytes(ms in 0..1u64 << 48, digest: u32, rest: Vec<u8>) {
            let version = version(ms, digest);
            prop_assert_eq!(version.to_string().parse(), Ok(version));
            let bytes = [&version.to_bytes()[..], &rest].concat();
            prop_assert_eq!(DataVersion::from_bytes(&bytes), Some(version));
            prop_assert_eq!(DataVersion::from_bytes(&bytes[..DataVersion::BYTES - 1]), None);
        }
    }
}
