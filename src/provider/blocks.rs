//! Large files in blocks: their names, and what the node needs from their provider.
//!
//! The key of a *split* file holds only its headers and its [`BlockMap`]. Each [`Block`] is a child key, whose name
//! contains the file's size and `ETag`. A block therefore never changes, and any node can fetch it by its name alone:
//!
//! ```text
//! FILE/%62lock/SIZE.ETAG/START-END
//! ```
//!
//! No request path maps to such a key, because `%62` is decoded to `b`.

use std::{fmt, ops::Range};

use async_trait::async_trait;
use headers::ETag;
use http::HeaderMap;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use super::{body::Body, errors::UpdateError, header_names::BLOCK_MAP};
use crate::key::{KEY_BYTES_MAX, Key};

const MARKER: &str = "/%62lock/";
const REFILL_MARK: &str = "/%62lock/1.refill/0-1";
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-');
/// The most blocks of one file, which bounds its share of the registry.
const BLOCKS_MAX: u64 = 1 << 16;

/// The wanted part by which an update learns that a client reads only some of a file.
pub(crate) const SPARSE_READ: &str = "sparse read";
/// Such a file has blocks of this size, or this many larger ones.
const SPARSE_BLOCK_BYTES: u64 = 512 << 10;
const SPARSE_BLOCKS_MAX: u64 = 1_024;
/// A range from the start of a file up to this size reads its header. A larger one begins a download.
pub(crate) const HEADER_BYTES_MAX: u64 = 64 << 10;
/// The same for other ranges. S3 clients download in parts of at least 5 MiB, in any order.
const SPARSE_RANGE_BYTES_MAX: u64 = 4 << 20;

/// The part of a provider that keeps large files in blocks; see [`Provider::block_source`](super::Provider::block_source).
#[async_trait]
pub trait BlockSource: Send + Sync {
    /// Returns the map of `file`, if it is held here and split.
    async fn block_map(&self, file: &Key) -> Option<BlockMap>;

    /// Streams a range of a block from the origin, and stores nothing.
    ///
    /// # Errors
    /// [`UpdateError::NotFound`] means that the origin no longer serves this version of the file.
    async fn read_uncached(&self, block: &Key, range: Range<u64>) -> Result<Body, UpdateError>;
}

/// How one version of a file is divided into blocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockMap {
    version: FileVersion,
    block_bytes: u64,
}

/// One version of a file at its origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FileVersion {
    pub(crate) file: Key,
    pub(crate) size: u64,
    /// Strong, with its quotes.
    pub(crate) etag: String,
}

/// A byte range of one version of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Block {
    pub(crate) version: FileVersion,
    pub(crate) range: Range<u64>,
}

/// The part of a requested range that lies in one block.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Segment {
    pub(crate) block: Key,
    /// Relative to the block, and never empty.
    pub(crate) range: Range<u64>,
}

impl FileVersion {
    /// Returns `None` unless the `ETag` is strong and the file has content.
    pub(crate) fn new(file: Key, size: u64, etag: &str) -> Option<Self> {
        let is_strong = etag.starts_with('"') && etag.is_ascii() && etag.parse::<ETag>().is_ok();
        (is_strong && size > 0).then(|| Self { file, size, etag: etag.to_owned() })
    }

    /// Returns the block size for sparse reads.
    pub(crate) fn sparse_block_bytes(&self) -> u64 {
        self.size.div_ceil(SPARSE_BLOCKS_MAX).max(SPARSE_BLOCK_BYTES)
    }

    fn block_name(&self, range: &Range<u64>) -> String {
        let etag = utf8_percent_encode(self.etag.trim_matches('"'), ESCAPED);
        format!("{}{MARKER}{}.{etag}/{}-{}", self.file, self.size, range.start, range.end)
    }
}

impl BlockMap {
    /// Divides a file into blocks of at least `block_bytes`. Returns `None` if their keys would be too long.
    /// The file's key and its percent-encoded `ETag` may have about 460 bytes together.
    pub(crate) fn new(version: FileVersion, block_bytes: u64) -> Option<Self> {
        let block_bytes = block_bytes.max(version.size.div_ceil(BLOCKS_MAX));
        let longest = version.block_name(&(version.size..version.size));
        (longest.len() <= KEY_BYTES_MAX).then_some(Self { version, block_bytes })
    }

    /// Parses the form that `Display` writes.
    pub(crate) fn parse(file: &Key, text: &str) -> Option<Self> {
        let (size, rest) = text.split_once(' ')?;
        let (block_bytes, etag) = rest.split_once(' ')?;
        Self::new(FileVersion::new(file.clone(), size.parse().ok()?, etag)?, block_bytes.parse().ok()?)
    }

    pub(crate) fn from_headers(file: &Key, headers: &HeaderMap) -> Option<Self> {
        Self::parse(file, headers.get(BLOCK_MAP)?.to_str().ok()?)
    }

    pub(crate) fn version(&self) -> &FileVersion {
        &self.version
    }

    pub(crate) fn block_bytes(&self) -> u64 {
        self.block_bytes
    }

    /// Returns whether the file was split for sparse reads.
    pub(crate) fn is_sparse(&self) -> bool {
        self.block_bytes == self.version.sparse_block_bytes()
    }

    /// Iterates over the keys of all blocks.
    pub(crate) fn blocks(&self) -> impl Iterator<Item = Key> {
        self.segments(0..self.version.size).map(|segment| segment.block)
    }

    /// Cuts a range of the file at the block boundaries.
    pub(crate) fn segments(&self, range: Range<u64>) -> impl Iterator<Item = Segment> {
        let mut rest = range.start..range.end.min(self.version.size);
        std::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let start = rest.start - rest.start % self.block_bytes;
            let end = start.saturating_add(self.block_bytes).min(self.version.size);
            let block = Key::new(self.version.block_name(&(start..end))).expect("the length was checked");
            let range = rest.start - start..rest.end.min(end) - start;
            rest.start = end;
            Some(Segment { block, range })
        })
    }
}

impl fmt::Display for BlockMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.version.size, self.block_bytes, self.version.etag)
    }
}

impl Block {
    /// Returns the key for the checksums of a verified file. It has the form of a block, so that it belongs to the file.
    pub(crate) fn checksums_of(file: &Key) -> Option<Key> {
        Key::new(format!("{file}{MARKER}1.sums/0-1")).ok()
    }

    /// Returns the key that exists while a file that was complete lacks blocks of its new version. It has the form of a block too.
    pub(crate) fn refill_mark_of(file: &Key) -> Option<Key> {
        Key::new(format!("{file}{REFILL_MARK}")).ok()
    }

    /// Returns the file whose refill mark is `key`, if it is one.
    pub(crate) fn marked_file(key: &Key) -> Option<Key> {
        Key::new(key.as_str().strip_suffix(REFILL_MARK)?).ok()
    }

    /// Returns whether it is as cheap to fetch as a small file.
    #[cfg(feature = "files")]
    pub(crate) fn is_small(&self) -> bool {
        self.range.end - self.range.start <= SPARSE_BLOCK_BYTES
    }

    /// Returns the block that `key` names, if it names one.
    pub(crate) fn parse(key: &Key) -> Option<Self> {
        let (file, name) = key.as_str().split_once(MARKER)?;
        let (version, range) = name.split_once('/')?;
        let (size, etag) = version.split_once('.')?;
        let (start, end) = range.split_once('-')?;
        let etag = format!("\"{}\"", percent_decode_str(etag).decode_utf8().ok()?);
        let version = FileVersion::new(Key::new(file).ok()?, size.parse().ok()?, &etag)?;
        let range: Range<u64> = start.parse().ok()?..end.parse().ok()?;
        (!range.is_empty() && range.end <= version.size).then_some(Self { version, range })
    }
}

/// Returns whether a request asks for the rest of a file, as a client does that resumes a download.
pub(crate) fn is_resumption(request: &HeaderMap) -> bool {
    let start = request
        .get(http::header::RANGE)
        .and_then(|range| range.to_str().ok()?.strip_prefix("bytes=")?.strip_suffix('-'));
    start.is_some_and(|start| start != "0")
}

/// Returns whether a request looks like one of a few reads within a file, such as that of a footer.
pub(crate) fn is_sparse_read(request: &HeaderMap) -> bool {
    let range =
        request.get(http::header::RANGE).and_then(|range| range.to_str().ok()?.strip_prefix("bytes=")?.split_once('-'));
    match range.map(|(first, last)| (first.parse::<u64>(), last.parse::<u64>())) {
        Some((Ok(0), Ok(last))) => last < HEADER_BYTES_MAX,
        Some((first, Ok(last))) => last.saturating_sub(first.unwrap_or(1)) < SPARSE_RANGE_BYTES_MAX,
        _ => false,
    }
}

impl Segment {
    pub(crate) fn bytes(&self) -> u64 {
        self.range.end - self.range.start
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn map(file: &str, text: &str) -> Option<BlockMap> {
        BlockMap::parse(&Key::new(file).unwrap(), text)
    }

    #[test]
    fn stored_block_keys_keep_their_form() {
        let keys: Vec<_> = map("a/b", "10 8 \"x-1/y\"").unwrap().blocks().map(|key| key.to_string()).collect();
        assert_eq!(keys, ["a/b/%62lock/10.x-1%2Fy/0-8", "a/b/%62lock/10.x-1%2Fy/8-10"]);
    }

    #[test]
    fn a_map_needs_a_strong_etag_and_keys_that_fit() {
        for text in ["10 8 W/\"x\"", "10 8 x", "10 8 \"", "0 8 \"x\"", "10 8", ""] {
            assert_eq!(map("a", text), None, "{text}");
        }
        assert_eq!(map(&"a".repeat(500), "10 8 \"x\""), None);
    }

    #[test]
    fn the_number_of_blocks_is_bounded() {
        assert_eq!(map("a", &format!("{} 0 \"x\"", u64::MAX)).unwrap().blocks().count() as u64, BLOCKS_MAX);
    }

    proptest! {
        #[test]
        fn segments_cover_exactly_the_range_and_name_their_version(
            (size, block_bytes, start, end) in (1u64..200, 1u64..50, 0u64..220, 0u64..220),
            etag in "[!#-~]{0,20}",
        ) {
            let map = map("a/b", &format!("{size} {block_bytes} \"{etag}\"")).unwrap();
            let mut covered = Vec::new();
            for Segment { block: key, range } in map.segments(start..end) {
                let block = Block::parse(&key).unwrap();
                prop_assert_eq!(&block.version, map.version());
                prop_assert!(!range.is_empty() && map.blocks().any(|known| known == key));
                covered.extend(range.map(|offset| block.range.start + offset));
            }
            prop_assert_eq!(covered, Vec::from_iter(start..end.min(size)));
        }
    }
}
