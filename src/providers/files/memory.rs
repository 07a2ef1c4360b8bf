//! An in-memory cache of manifests and small blobs.
//!
//! Blobs are keyed by hash, so they never go stale. A manifest is invalidated when its key changes, and its existence
//! on disk is checked periodically.

use std::{
    ops::Range,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use quick_cache::Weighter;
use smallvec::SmallVec;
use tokio::time::Instant;

use super::manifest::{Manifest, Object};
use crate::{fs::PIECE_BYTES, key::Key, util::memory::SharedCache};

/// The default memory limit, if the budget allows it. Manifests get a third of it.
const DEFAULT_BYTES: u64 = 96 << 20;
/// Larger blobs are not cached, because opening the file is a small part of their cost.
const CONTENT_BYTES_MAX: u64 = 1 << 20;
/// The approximate size of a manifest without its entries, which is its parsed headers and the first node of each map.
const MANIFEST_BYTES: u64 = 2_700;
/// The approximate size of one manifest entry, and the overhead of one cached piece.
const ENTRY_BYTES: u64 = 500;
/// Caps the weight of a manifest, so that very large ones can be cached too.
const MANIFEST_BYTES_MAX: u64 = 64 << 10;
/// An entry must fit into one shard.
const SHARDS: usize = 8;
/// The number of change counters. With one, commits would keep all other keys out of the cache.
const STRIPES: usize = 32;
/// How long a cached manifest is used before checking that it still exists on disk.
const MANIFEST_TTL: Duration = Duration::from_secs(1);

/// The hash of a blob and the index of a piece.
type Piece = ([u8; 32], u64);

/// The most recently and frequently used manifests and blobs.
#[derive(Debug)]
pub(crate) struct Memory {
    manifests: SharedCache<Key, CachedManifest, ByBytes>,
    contents: SharedCache<Piece, Bytes, ByBytes>,
    /// Counts replacements and deletions of manifests, by a hash of the key.
    changes: [Mutex<u64>; STRIPES],
}

#[derive(Debug, Clone)]
struct CachedManifest {
    manifest: Arc<Manifest>,
    /// When it was last seen on disk.
    seen: Instant,
}

#[derive(Debug, Clone)]
struct ByBytes;

impl Weighter<Key, CachedManifest> for ByBytes {
    fn weight(&self, _key: &Key, known: &CachedManifest) -> u64 {
        (MANIFEST_BYTES + known.manifest.objects.len() as u64 * ENTRY_BYTES).min(MANIFEST_BYTES_MAX)
    }
}

impl Weighter<Piece, Bytes> for ByBytes {
    fn weight(&self, _piece: &Piece, bytes: &Bytes) -> u64 {
        bytes.len() as u64 + ENTRY_BYTES
    }
}

impl Default for Memory {
    fn default() -> Self {
        let (manifests, contents) = shares(DEFAULT_BYTES);
        Self {
            manifests: SharedCache::new(manifests, SHARDS, ByBytes),
            contents: SharedCache::new(contents, SHARDS, ByBytes),
            changes: Default::default(),
        }
    }
}

/// Divides a limit between manifests and blobs. Some manifests are always cached, because parsing a large one takes seconds.
fn shares(bytes: u64) -> (u64, u64) {
    ((bytes / 3).max(2 * MANIFEST_BYTES_MAX * SHARDS as u64), bytes - bytes / 3)
}

impl Memory {
    /// Sets the memory limit.
    pub(super) fn resize(&self, bytes: u64) {
        let (manifests, contents) = shares(bytes);
        self.manifests.set_fixed_capacity(manifests);
        self.contents.set_fixed_capacity(contents);
    }

    /// Returns the manifest of `key`, and whether it was seen on disk recently.
    pub(super) fn manifest(&self, key: &Key) -> Option<(Arc<Manifest>, bool)> {
        let CachedManifest { manifest, seen } = self.manifests.get(key)?;
        Some((manifest, seen.elapsed() < MANIFEST_TTL))
    }

    /// Returns the change counter. Call this before reading a manifest from disk.
    pub(super) fn changes(&self, key: &Key) -> u64 {
        *self.lock(key)
    }

    /// Caches a manifest, unless the change counter has advanced past `changes` while it was read.
    pub(super) fn keep(&self, key: &Key, manifest: &Arc<Manifest>, changes: u64) {
        let now = self.lock(key);
        if *now == changes {
            self.manifests.insert(key.clone(), CachedManifest { manifest: manifest.clone(), seen: Instant::now() });
        }
    }

    /// Replaces or removes the manifest of `key`.
    pub(super) fn replace(&self, key: &Key, manifest: Option<Manifest>) {
        let mut changes = self.lock(key);
        *changes += 1;
        match manifest {
            Some(mut manifest) => {
                // It may be a clone with another version.
                manifest.ready.take();
                self.manifests
                    .insert(key.clone(), CachedManifest { manifest: Arc::new(manifest), seen: Instant::now() });
            }
            None => {
                self.manifests.remove(key);
            }
        }
    }

    /// Returns a range of an object, if it is fully cached.
    pub(super) fn read(&self, hash: [u8; 32], range: &Range<u64>) -> Option<SmallVec<Bytes, 1>> {
        let pieces = range.start / PIECE_BYTES..range.end.div_ceil(PIECE_BYTES);
        let part = |number: u64| {
            let bytes = self.contents.get(&(hash, number))?;
            let begin = number * PIECE_BYTES;
            let within = |at: u64| usize::try_from(at.saturating_sub(begin).min(bytes.len() as u64)).ok();
            Some(bytes.slice(within(range.start)?..within(range.end)?))
        };
        pieces.map(part).collect()
    }

    /// Caches a verified piece. `hash` comes from [`cache_key`].
    pub(super) fn note(&self, hash: [u8; 32], number: u64, bytes: &Bytes) {
        self.contents.insert((hash, number), bytes.clone());
    }

    fn lock(&self, key: &Key) -> MutexGuard<'_, u64> {
        self.changes[crc32fast::hash(key.as_str().as_bytes()) as usize % STRIPES]
            .lock()
            .expect("nothing panics while it holds this lock")
    }
}

/// Returns the hash under which `object` is cached, or `None` if it is not cacheable.
pub(super) fn cache_key(object: &Object) -> Option<[u8; 32]> {
    let mut hash = [0; 32];
    let is_kept = object.size <= CONTENT_BYTES_MAX && !object.sums.is_empty();
    (is_kept && hex::decode_to_slice(&object.sha256, &mut hash).is_ok()).then_some(hash)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn object(size: u64, digit: &str) -> Object {
        let content_type = String::new();
        let validator = String::new();
        let sha256 = digit.repeat(64);
        let sums = "0".to_owned();
        Object { size, sha256, modified: 0, content_type, validator, sums, headers: BTreeMap::new() }
    }

    #[test]
    fn any_part_of_an_object_is_read_if_all_its_pieces_are_here() {
        let memory = Memory::default();
        let bytes = (0..300_000u32).map(|at| at as u8).collect::<Vec<_>>();
        let object = object(300_000, "a");
        let hash = cache_key(&object).unwrap();
        let pieces: Vec<Bytes> = bytes.chunks(PIECE_BYTES as usize).map(Bytes::copy_from_slice).collect();
        memory.note(hash, 0, &pieces[0]);
        memory.note(hash, 2, &pieces[2]);
        for (range, is_here) in
            [(0..10, true), (0..131_073, false), (262_144..300_000, true), (131_072..131_073, false)]
        {
            assert_eq!(memory.read(cache_key(&object).unwrap(), &range).is_some(), is_here, "{range:?}");
        }
        memory.note(hash, 1, &pieces[1]);
        for range in [0..300_000, 5..299_999, 131_071..131_073, 131_072..262_144] {
            let read = memory.read(cache_key(&object).unwrap(), &range).unwrap().concat();
            assert_eq!(read, bytes[range.start as usize..range.end as usize], "{range:?}");
        }
        assert!(memory.read(cache_key(&self::object(300_000, "b")).unwrap(), &(0..1)).is_none());
        assert!(cache_key(&self::object(CONTENT_BYTES_MAX + 1, "a")).is_none());
    }

    #[test]
    fn a_manifest_that_was_read_before_a_change_is_not_kept() {
        let memory = Memory::default();
        let key = Key::new("k").unwrap();
        let old = Manifest::new(key.clone(), BTreeMap::new());
        let new = |size| Manifest::new(key.clone(), [(String::new(), object(size, "a"))].into());
        let before = memory.changes(&key);
        memory.replace(&key, Some(new(1)));
        memory.keep(&key, &Arc::new(old.clone()), before);
        assert_eq!(*memory.manifest(&key).unwrap().0, new(1));
        memory.replace(&key, None);
        memory.keep(&key, &Arc::new(old), before + 1);
        assert!(memory.manifest(&key).is_none());
        memory.keep(&key, &Arc::new(new(2)), memory.changes(&key));
        assert_eq!(*memory.manifest(&key).unwrap().0, new(2));
    }

    #[test]
    fn the_bytes_in_memory_are_bounded() {
        let memory = Memory::default();
        const CONTENTS_BYTES: u64 = 16 << 20;
        memory.resize(24 << 20);
        let piece = Bytes::from(vec![0; PIECE_BYTES as usize]);
        for number in 0..2 * CONTENTS_BYTES / PIECE_BYTES {
            memory.note([0; 32], number, &piece);
        }
        assert!(memory.contents.weight() <= CONTENTS_BYTES && memory.contents.weight() > CONTENTS_BYTES / 2);
    }
}
