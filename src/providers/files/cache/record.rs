//! The file format of a key with one small object. Numbers are big-endian.
//!
//! ```text
//! "DGR1" | manifest length (4) | SHA-256 in hexadecimal (64) | stamp | manifest | content | stamp ...
//! stamp = version (12) | CRC-32 (4)
//! ```
//!
//! The manifest has its own checksum and those of the content. A refresh that finds no change appends a stamp instead
//! of rewriting the file. That is not synced: if it is lost, the same data merely seems older.

use std::{
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;

use crate::{
    fs::{FileReader, Reads},
    key::Key,
    provider::DataVersion,
    providers::{
        files::manifest::{Manifest, Object},
        key_store::KeyStore,
    },
};

/// The largest object in a record. Records are buffered in memory and written twice, so larger ones would gain little.
pub(super) const CONTENT_BYTES_MAX: u64 = 1 << 20;
pub(super) const EXTENSION: &str = "rec";

const MAGIC: &[u8] = b"DGR1";
const HASH_BYTES: usize = 64;
const STAMP_BYTES: usize = DataVersion::BYTES + 4;
const HEADER_BYTES: usize = MAGIC.len() + 4 + HASH_BYTES + STAMP_BYTES;
/// The first read of a file, which includes any ordinary manifest.
const FIRST_READ_BYTES: u64 = 1 << 10;
/// A record with this many appended stamps is rewritten.
const STAMPS_MAX: u64 = 64;

/// Returns the path of the record of `key`, whether or not it exists.
pub(crate) fn path_of(store: &KeyStore, key: &Key) -> PathBuf {
    store.key_dir(key).with_extension(EXTENSION)
}

/// Returns the only object of a key that fits into a record.
pub(super) fn small_object(manifest: &Manifest) -> Option<&Object> {
    manifest.objects.get("").filter(|object| manifest.objects.len() == 1 && object.size <= CONTENT_BYTES_MAX)
}

/// Encodes a manifest and the content of its only object.
pub(super) fn encode(manifest: &Manifest, content: &[u8]) -> Bytes {
    let text = manifest.to_bytes();
    let sha256 = &manifest.objects[""].sha256;
    let length = u32::try_from(text.len()).expect("the manifest of one object is small").to_be_bytes();
    [MAGIC, &length, sha256.as_bytes(), &stamp(manifest.data), &text, content].concat().into()
}

pub(super) fn stamp(version: DataVersion) -> Vec<u8> {
    let version = version.to_bytes();
    [&version[..], &crc32fast::hash(&version).to_be_bytes()].concat()
}

fn parse_stamp(bytes: &[u8]) -> Option<DataVersion> {
    DataVersion::from_bytes(bytes).filter(|version| stamp(*version) == bytes)
}

/// The fixed-size start of a record.
struct Header<'a> {
    content_offset: u64,
    sha256: &'a [u8],
    version: DataVersion,
}

impl<'a> Header<'a> {
    fn parse(bytes: &'a [u8]) -> Option<Self> {
        let (length, rest) = bytes.get(..HEADER_BYTES)?.strip_prefix(MAGIC)?.split_first_chunk()?;
        let (sha256, stamp) = rest.split_at(HASH_BYTES);
        let content_offset = HEADER_BYTES as u64 + u64::from(u32::from_be_bytes(*length));
        Some(Self { content_offset, sha256, version: parse_stamp(stamp)? })
    }
}

/// Parses the manifest at the start of a record, or returns `None` if it is damaged.
pub(super) fn parse(bytes: &[u8]) -> Option<Manifest> {
    let header = Header::parse(bytes)?;
    let text = bytes.get(HEADER_BYTES..usize::try_from(header.content_offset).ok()?)?;
    let mut manifest = Manifest::parse_any(text).ok()?;
    manifest.data = header.version;
    (small_object(&manifest)?.sha256.as_bytes() == header.sha256).then_some(manifest)
}

/// The metadata of a record on disk.
pub(super) struct Record {
    pub(super) manifest: Manifest,
    /// Whether another stamp may be appended.
    pub(super) accepts_stamp: bool,
}

/// Reads the metadata of a record, or returns `None` if it is damaged.
pub(super) fn read(reads: Reads<'_>, file: &FileReader) -> io::Result<Option<Record>> {
    let mut start = reads.read(file, 0..file.length.min(FIRST_READ_BYTES))?;
    let offset = Header::parse(&start).map(|header| header.content_offset);
    let Some(offset) = offset.filter(|offset| *offset <= file.length) else { return Ok(None) };
    if offset > FIRST_READ_BYTES {
        start = reads.read(file, 0..offset)?;
    }
    let Some(mut manifest) = parse(&start) else { return Ok(None) };
    let end = offset + manifest.objects[""].size;
    let limit = end + STAMPS_MAX * STAMP_BYTES as u64;
    let stamps = reads.read(file, end..file.length.clamp(end, limit))?;
    manifest.data = stamps.chunks(STAMP_BYTES).rev().find_map(parse_stamp).unwrap_or(manifest.data);
    let accepts_stamp = (end..limit).contains(&file.length) && stamps.len().is_multiple_of(STAMP_BYTES);
    Ok(Some(Record { manifest, accepts_stamp }))
}

/// Opens the content of the record at `path`, if that exists and has this hash.
pub(super) fn open_content(reads: Reads<'_>, path: &Path, sha256: &str, size: u64) -> io::Result<Option<FileReader>> {
    let Some(file) = reads.open(path)? else { return Ok(None) };
    let start = reads.read(&file, 0..file.length.min(HEADER_BYTES as u64))?;
    let header = Header::parse(&start).filter(|header| header.sha256 == sha256.as_bytes());
    Ok(header.map(|header| file.slice(header.content_offset, size)))
}
