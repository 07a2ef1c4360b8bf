//! Converts a tar stream to a zip file (PKWARE's APPNOTE.TXT, section 4.3), with Zip64 where needed. Pure.
//!
//! ```text
//!   (local header, deflated content, data descriptor)...   central directory   [Zip64 end, locator]   end
//! ```
//!
//! No library is used, because the bytes must not change with its version, and names need not be UTF-8.

use std::io::{self, Read, Write};

use bytes::BufMut;
use time::OffsetDateTime;

use super::{
    compress::deflate,
    entries::{self, Header, Kind},
};
use crate::util::deflate::Deflated;

/// Sizes and offsets from here on use Zip64. It is below 4 GiB because deflate can expand its input.
const ZIP64_BYTES_MIN: u64 = 0xf000_0000;
/// Limits the central directory, which is held in memory: about a million entries.
const DIRECTORY_BYTES_MAX: usize = 128 << 20;
const VERSION_DEFLATE: u16 = 20;
const VERSION_ZIP64: u16 = 45;
const MADE_ON_UNIX: u16 = (3 << 8) | VERSION_ZIP64;
const FLAG_DESCRIPTOR: u16 = 1 << 3;
const FLAG_UTF8: u16 = 1 << 11;
const METHOD_STORE: u16 = 0;
const METHOD_DEFLATE: u16 = 8;
const EXTRA_ZIP64: u16 = 1;

/// Writes the entries of `input` as a zip file with a short `comment`.
pub(super) fn from_tar(input: impl Read, mut output: impl Write, comment: &str) -> io::Result<()> {
    let mut directory = Vec::new();
    let mut offset = 0;
    let mut count = 0;
    entries::for_each(input, |header, content| {
        if header.path.len() > usize::from(u16::MAX) || directory.len() > DIRECTORY_BYTES_MAX {
            return Err(io::Error::other("the paths are too many or too long for a zip file"));
        }
        let mut entry = Entry { header, offset, content: Deflated::default() };
        let local_header = entry.local_header();
        output.write_all(&local_header)?;
        entry.content = match &header.kind {
            Kind::Directory => Deflated::default(),
            Kind::Link(target) => deflate(&target[..], &mut output)?,
            Kind::File | Kind::Executable => deflate(content, &mut output)?,
        };
        let descriptor = if header.kind == Kind::Directory { Vec::new() } else { entry.descriptor() };
        entry.put_central_header(&mut directory);
        offset += (local_header.len() + descriptor.len()) as u64 + entry.content.compressed_size;
        count += 1;
        output.write_all(&descriptor)
    })?;
    output.write_all(&directory)?;
    output.write_all(&end_records(count, directory.len() as u64, offset, comment))
}

struct Entry<'a> {
    header: &'a Header,
    /// The position of the local header.
    offset: u64,
    /// Zero until the content is written.
    content: Deflated,
}

impl Entry<'_> {
    fn is_zip64(&self) -> bool {
        self.header.size.max(self.offset) >= ZIP64_BYTES_MIN
    }

    /// Returns a 32-bit field, or the marker that refers to the Zip64 extra field.
    fn narrow(&self, value: u64) -> u32 {
        if self.is_zip64() { u32::MAX } else { value as u32 }
    }

    fn extra_field(&self, values: &[u64]) -> Vec<u8> {
        let mut out = Vec::new();
        if self.is_zip64() {
            out.put_u16_le(EXTRA_ZIP64);
            out.put_u16_le(size_of_val(values) as u16);
            for value in values.iter() {
                out.put_u64_le(*value);
            }
        }
        out
    }

    fn local_header(&self) -> Vec<u8> {
        let mut out = b"PK\x03\x04".to_vec();
        let extra = self.extra_field(&[0, 0]);
        self.put_shared_fields(&mut out, &extra);
        out.put_slice(&self.header.path);
        out.put_slice(&extra);
        out
    }

    fn descriptor(&self) -> Vec<u8> {
        let mut out = b"PK\x07\x08".to_vec();
        let width = if self.is_zip64() { 8 } else { 4 };
        out.put_u32_le(self.content.crc);
        out.put_uint_le(self.content.compressed_size, width);
        out.put_uint_le(self.content.size, width);
        out
    }

    fn put_central_header(&self, out: &mut Vec<u8>) {
        let extra = self.extra_field(&[self.content.size, self.content.compressed_size, self.offset]);
        let mode: u32 = match self.header.kind {
            Kind::File => 0o100_644,
            Kind::Executable => 0o100_755,
            Kind::Directory => 0o040_755,
            Kind::Link(_) => 0o120_777,
        };
        out.put_slice(b"PK\x01\x02");
        out.put_u16_le(MADE_ON_UNIX);
        self.put_shared_fields(out, &extra);
        out.put_bytes(0, 6); // Comment length, disk number, internal attributes.
        out.put_u32_le(mode << 16);
        out.put_u32_le(self.narrow(self.offset));
        out.put_slice(&self.header.path);
        out.put_slice(&extra);
    }

    fn put_shared_fields(&self, out: &mut Vec<u8>, extra: &[u8]) {
        let Header { path, kind, modified, .. } = self.header;
        let (flags, method) =
            if *kind == Kind::Directory { (0, METHOD_STORE) } else { (FLAG_DESCRIPTOR, METHOD_DEFLATE) };
        out.put_u16_le(if self.is_zip64() { VERSION_ZIP64 } else { VERSION_DEFLATE });
        out.put_u16_le(if str::from_utf8(path).is_ok() { flags | FLAG_UTF8 } else { flags });
        out.put_u16_le(method);
        out.put_u32_le(dos_time(*modified));
        out.put_u32_le(self.content.crc);
        out.put_u32_le(self.narrow(self.content.compressed_size));
        out.put_u32_le(self.narrow(self.content.size));
        out.put_u16_le(path.len() as u16);
        out.put_u16_le(extra.len() as u16);
    }
}

/// Returns what follows a central directory of `count` entries and `size` bytes at `offset`.
fn end_records(count: u64, size: u64, offset: u64, comment: &str) -> Vec<u8> {
    let mut out = Vec::new();
    if count >= u64::from(u16::MAX) || offset >= ZIP64_BYTES_MIN {
        out.put_slice(b"PK\x06\x06");
        out.put_u64_le(44); // The size of the rest of this record.
        out.put_u16_le(MADE_ON_UNIX);
        out.put_u16_le(VERSION_ZIP64);
        out.put_bytes(0, 8); // Disk numbers.
        out.extend([count, count, size, offset].map(u64::to_le_bytes).as_flattened());
        out.put_slice(b"PK\x06\x07");
        out.put_u32_le(0); // Disk number.
        out.put_u64_le(offset + size);
        out.put_u32_le(1); // Number of disks.
    }
    out.put_slice(b"PK\x05\x06");
    out.put_bytes(0, 4); // Disk numbers.
    out.extend(u16::try_from(count).unwrap_or(u16::MAX).to_le_bytes().repeat(2));
    out.put_u32_le(size as u32);
    out.put_u32_le(u32::try_from(offset).unwrap_or(u32::MAX));
    out.put_u16_le(comment.len() as u16);
    out.put_slice(comment.as_bytes());
    out
}

/// Converts Unix seconds to an MS-DOS date and time in UTC, clamped to its years 1980 to 2107.
fn dos_time(seconds: u64) -> u32 {
    let time =
        OffsetDateTime::from_unix_timestamp(seconds.clamp(315_532_800, 4_354_819_199) as i64).expect("clamped above");
    let fields =
        [(u8::from(time.month()), 21), (time.day(), 16), (time.hour(), 11), (time.minute(), 5), (time.second() / 2, 0)];
    fields
        .into_iter()
        .fold((time.year() as u32 - 1980) << 25, |bits, (value, shift)| bits | (u32::from(value) << shift))
}
