//! Reads the tar format that `git archive` writes: ustar with pax extended headers. Pure.

use std::io::{self, Read};

use crate::providers::git::protocol::object::{number, split_once};

const BLOCK_BYTES: usize = 512;
/// Limits an extended header, which holds at most a path and the target of a link.
const EXTENDED_BYTES_MAX: u64 = 1 << 20;

/// The header of an entry.
pub(super) struct Header {
    pub(super) path: Vec<u8>,
    pub(super) kind: Kind,
    pub(super) size: u64,
    /// In Unix seconds.
    pub(super) modified: u64,
}

#[derive(PartialEq, Eq)]
pub(super) enum Kind {
    File,
    Executable,
    Directory,
    /// A symbolic link, and its target.
    Link(Vec<u8>),
}

/// Calls `visit` with each entry and its content, and reads `input` to its end.
pub(super) fn for_each(
    mut input: impl Read,
    mut visit: impl FnMut(&Header, &mut dyn Read) -> io::Result<()>,
) -> io::Result<()> {
    let mut block = [0; BLOCK_BYTES];
    let mut extended = Vec::new();
    loop {
        input.read_exact(&mut block)?;
        if block == [0; BLOCK_BYTES] {
            return io::copy(&mut input, &mut io::sink()).map(drop);
        }
        let header = parse(&block, &std::mem::take(&mut extended)).ok_or(io::ErrorKind::InvalidData)?;
        let mut padded = input.by_ref().take(header.size.next_multiple_of(BLOCK_BYTES as u64));
        let mut content = padded.by_ref().take(header.size);
        match block[156] {
            // The global header only names the commit.
            b'g' => {}
            b'x' => {
                content.take(EXTENDED_BYTES_MAX).read_to_end(&mut extended)?;
            }
            _ => visit(&header, &mut content)?,
        }
        io::copy(&mut padded, &mut io::sink())?;
    }
}

/// Parses a header block, and applies the `LENGTH NAME=VALUE\n` records of the extended header before it.
fn parse(block: &[u8; BLOCK_BYTES], mut extended: &[u8]) -> Option<Header> {
    let field = |at: usize, length: usize| block[at..at + length].split(|byte| *byte == 0).next().unwrap_or_default();
    let octal = |digits| u64::from_str_radix(str::from_utf8(digits).ok()?, 8).ok();
    let name = field(0, 100);
    let mode = field(100, 8);
    let size = field(124, 12);
    let modified = field(136, 12);
    let type_flag = block[156];
    let target = field(157, 100);
    let prefix = field(345, 155);
    let kind = match type_flag {
        b'5' => Kind::Directory,
        b'2' => Kind::Link(target.to_vec()),
        _ if octal(mode)? & 0o100 == 0 => Kind::File,
        _ => Kind::Executable,
    };
    let path = if prefix.is_empty() { name.to_vec() } else { [prefix, name].join(&b'/') };
    let mut header = Header { path, kind, size: octal(size)?, modified: octal(modified)? };
    while let Some((length, _)) = split_once(extended, b' ') {
        let record = extended.split_off(..number::<usize>(length)?)?.get(length.len() + 1..)?;
        match split_once(record.strip_suffix(b"\n")?, b'=')? {
            (b"path", path) => header.path = path.to_vec(),
            (b"linkpath", target) => header.kind = Kind::Link(target.to_vec()),
            (b"size", size) => header.size = number(size)?,
            _ => {}
        }
    }
    Some(header)
}
