//! The eviction order of a node's keys across restarts (pure).
//!
//! A snapshot takes 12 bytes per key: the key's hash and its *rank*, which is its packed reads. A checksum
//! follows. Ages count only the time that the node has run, so the wall clock cannot disturb them.

use siphasher::sip::SipHasher13;

use crate::key::Key;

/// The low bits of a rank, which hold an age of up to two years in seconds. The others hold the count of reads.
pub(super) const AGE_BITS: u32 = 26;
const ENTRY_BYTES: usize = 12;
/// The stored rank of a key that no client has used.
const UNUSED: u32 = 0;

/// The ranks that the previous run saved.
#[derive(Debug, Default)]
pub(crate) struct SavedRanks {
    /// Sorted by hash.
    entries: Vec<(u64, u32)>,
}

impl SavedRanks {
    /// Decodes a snapshot. Returns `None` if it is corrupt.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (body, _) = bytes.split_last_chunk().filter(|(body, sum)| hash(body).to_le_bytes() == **sum)?;
        let entry =
            |bytes: &[u8]| Some((u64::from_le_bytes(*bytes.first_chunk()?), u32::from_le_bytes(*bytes.last_chunk()?)));
        let mut entries: Vec<_> = body.chunks(ENTRY_BYTES).map(entry).collect::<Option<_>>()?;
        entries.sort_unstable();
        Some(Self { entries })
    }

    /// Returns whether the snapshot lists `key`.
    pub(crate) fn contains(&self, key: &Key) -> bool {
        self.find(key).is_some()
    }

    pub(super) fn find(&self, key: &Key) -> Option<u32> {
        let at = self.entries.binary_search_by_key(&hash(key.as_str().as_bytes()), |(hash, _)| *hash).ok()?;
        Some(self.entries[at].1)
    }

    /// Converts a snapshot of release 0.3.0, whose ranks are the seconds of the last uses. A packed entry without reads is
    /// just its age in seconds.
    pub(crate) fn migrate(mut self) -> Self {
        let newest = self.entries.iter().map(|(_, rank)| *rank).max().unwrap_or(UNUSED);
        for (_, rank) in &mut self.entries {
            *rank = (newest - *rank).min((1 << AGE_BITS) - 1);
        }
        self
    }
}

/// Encodes a snapshot.
#[derive(Debug, Default)]
pub(crate) struct RankEncoder(Vec<u8>);

impl RankEncoder {
    pub(crate) fn push(&mut self, key: &Key, rank: Option<u32>) {
        self.0.extend(hash(key.as_str().as_bytes()).to_le_bytes());
        self.0.extend(rank.unwrap_or(UNUSED).to_le_bytes());
    }

    pub(crate) fn finish(mut self) -> Vec<u8> {
        self.0.extend(hash(&self.0).to_le_bytes());
        self.0
    }
}

fn hash(bytes: &[u8]) -> u64 {
    SipHasher13::new().hash(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_order_of_an_earlier_release_survives_unless_the_snapshot_is_corrupt() {
        let keys = ["unused", "old", "new", "unsaved"].map(|text| Key::new(text).unwrap());
        let mut encoder = RankEncoder::default();
        for (key, last_use) in keys.iter().zip([None, Some(1), Some(901)]) {
            encoder.push(key, last_use);
        }
        let mut bytes = encoder.finish();
        let saved = SavedRanks::decode(&bytes).unwrap().migrate();
        assert_eq!(keys.each_ref().map(|key| saved.find(key)), [Some(901), Some(900), Some(0), None]);
        bytes[9] ^= 1;
        assert!(SavedRanks::decode(&bytes).is_none() && SavedRanks::decode(&[]).is_none());
    }
}
