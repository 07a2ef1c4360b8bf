//! Object ids, and the formats of commits, tags and trees. Pure.

use std::{fmt, str::FromStr};

use bytes::{Buf, Bytes};
use sha2::Digest;

/// The hash algorithm of a repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Format {
    Sha1,
    Sha256,
}

impl Format {
    /// Returns git's name for it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Sha1 => "sha1",
            Self::Sha256 => "sha256",
        }
    }

    /// Returns the id of the empty tree, which git knows in every repository.
    pub(crate) fn empty_tree(self) -> ObjectId {
        match self {
            Self::Sha1 => ObjectId::Sha1(sha1::Sha1::digest(b"tree 0\0").into()),
            Self::Sha256 => ObjectId::Sha256(sha2::Sha256::digest(b"tree 0\0").into()),
        }
    }

    /// Returns the format of a full object id.
    pub(crate) fn of(id: &str) -> Option<Self> {
        let is_hex = id.bytes().all(|byte| byte.is_ascii_hexdigit());
        match id.len() {
            40 if is_hex => Some(Self::Sha1),
            64 if is_hex => Some(Self::Sha256),
            _ => None,
        }
    }
}

/// A full object id.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum ObjectId {
    Sha1([u8; 20]),
    Sha256([u8; 32]),
}

impl ObjectId {
    /// Parses 40 or 64 hexadecimal digits.
    pub(crate) fn parse(digits: &[u8]) -> Option<Self> {
        let mut buffer = [0; 32];
        let bytes = buffer.get_mut(..digits.len() / 2)?;
        hex::decode_to_slice(digits, bytes).ok()?;
        Self::from_bytes(bytes)
    }

    pub(crate) fn format(self) -> Format {
        match self {
            Self::Sha1(_) => Format::Sha1,
            Self::Sha256(_) => Format::Sha256,
        }
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().map(Self::Sha1).or_else(|_| bytes.try_into().map(Self::Sha256)).ok()
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Sha1(bytes) => bytes,
            Self::Sha256(bytes) => bytes,
        }
    }
}

impl fmt::Display for ObjectId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut buffer = [0; 64];
        let digits = &mut buffer[..self.as_bytes().len() * 2];
        hex::encode_to_slice(self.as_bytes(), digits).map_err(|_| fmt::Error)?;
        f.write_str(str::from_utf8(digits).map_err(|_| fmt::Error)?)
    }
}

/// The type of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Blob,
    Tree,
    Commit,
    Tag,
}

impl Kind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Blob => "blob",
            Self::Tree => "tree",
            Self::Commit => "commit",
            Self::Tag => "tag",
        }
    }
}

/// What `git cat-file --batch-check` reports about an object.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ObjectInfo {
    pub(crate) id: ObjectId,
    pub(crate) kind: Kind,
    pub(crate) size: u64,
}

impl ObjectInfo {
    /// Parses `ID TYPE SIZE`.
    pub(crate) fn parse(line: &[u8]) -> Option<Self> {
        let (id, rest) = split_once(line, b' ')?;
        let (name, size) = split_once(rest, b' ')?;
        let kind = [Kind::Blob, Kind::Tree, Kind::Commit, Kind::Tag]
            .into_iter()
            .find(|kind| kind.name().as_bytes() == name)?;
        Some(Self { id: ObjectId::parse(id)?, kind, size: number(size)? })
    }
}

/// An entry of a tree.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) name: Bytes,
    pub(crate) kind: Kind,
    /// Normalized, as `git ls-tree` prints it.
    pub(crate) mode: &'static str,
    pub(crate) id: ObjectId,
}

impl Entry {
    /// Returns a nameless entry for the tree of a commit.
    pub(crate) fn root(id: ObjectId) -> Self {
        Self { name: Bytes::new(), kind: Kind::Tree, mode: "040000", id }
    }
}

/// Iterates over a tree, in which each entry is `MODE NAME\0ID`. git rejects malformed trees when it fetches them.
#[derive(Debug)]
pub(crate) struct Entries {
    rest: Bytes,
    id_bytes: usize,
}

impl Entries {
    pub(crate) fn new(tree: ObjectId, content: Bytes) -> Self {
        Self { rest: content, id_bytes: tree.as_bytes().len() }
    }

    pub(crate) fn remaining_bytes(&self) -> usize {
        self.rest.len()
    }
}

impl Iterator for Entries {
    type Item = Entry;

    fn next(&mut self) -> Option<Entry> {
        let (mode, rest) = split_once(&self.rest, b' ')?;
        let (name, rest) = split_once(rest, 0)?;
        let (id, rest) = rest.split_at_checked(self.id_bytes)?;
        let mode = u32::from_str_radix(str::from_utf8(mode).ok()?, 8).ok()?;
        let (kind, mode) = match mode & 0o170_000 {
            0o040_000 => (Kind::Tree, "040000"),
            0o100_000 if mode & 0o100 == 0 => (Kind::Blob, "100644"),
            0o100_000 => (Kind::Blob, "100755"),
            0o120_000 => (Kind::Blob, "120000"),
            _ => (Kind::Commit, "160000"),
        };
        let entry = Entry { name: self.rest.slice_ref(name), kind, mode, id: ObjectId::from_bytes(id)? };
        self.rest.advance(self.rest.len() - rest.len());
        Some(entry)
    }
}

/// Returns the values of the header `name` in a commit or a tag.
pub(crate) fn headers<'a>(object: &'a [u8], name: &'a str) -> impl Iterator<Item = &'a [u8]> {
    let lines = object.split(|byte| *byte == b'\n').take_while(|line| !line.is_empty());
    lines.filter_map(move |line| line.strip_prefix(name.as_bytes())?.strip_prefix(b" "))
}

/// Returns the message of a commit or a tag.
pub(crate) fn message(object: &[u8]) -> &[u8] {
    object.windows(2).position(|pair| pair == b"\n\n").map_or(&[], |at| &object[at + 2..])
}

/// Splits `bytes` at the first `separator`.
pub(crate) fn split_once(bytes: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    bytes.iter().position(|byte| *byte == separator).map(|at| (&bytes[..at], &bytes[at + 1..]))
}

/// Parses a decimal number.
pub(crate) fn number<T: FromStr>(digits: &[u8]) -> Option<T> {
    str::from_utf8(digits).ok()?.parse().ok()
}
