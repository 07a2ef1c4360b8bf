//! The name and key of an LFS object. Pure.
//!
//! The key is `REPOSITORY/info/lfs/objects/OID/SIZE`, which is also its request path and never a valid repository name.
//! It includes the size because batch requests require it.

use std::{fmt, ops::Range};

use http::{HeaderValue, Response, header, request::Parts};
use serde::{Deserialize, Serialize};

use crate::{
    key::{Key, KeyError},
    provider::Body,
    providers::parts::{Validators, head_of},
};

/// Separates the repository from the object's name.
pub(in crate::providers::git) const OBJECTS: &str = "/info/lfs/objects/";
/// A pointer file is smaller than this, and starts with this line.
const FILE_BYTES_MAX: usize = 1_024;
const FILE_VERSION: &str = "version https://git-lfs.github.com/spec/v1";

/// The name of an object: its SHA-256 in lowercase hexadecimal, and its size in bytes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "Unchecked")]
pub(crate) struct Pointer {
    pub(super) oid: String,
    pub(super) size: u64,
}

#[derive(Deserialize)]
struct Unchecked {
    oid: String,
    size: u64,
}

impl TryFrom<Unchecked> for Pointer {
    type Error = &'static str;

    fn try_from(Unchecked { oid, size }: Unchecked) -> Result<Self, &'static str> {
        let is_hash = oid.len() == 64 && oid.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
        is_hash.then_some(Self { oid, size }).ok_or("an oid is a SHA-256 in lower-case hexadecimal")
    }
}

impl fmt::Display for Pointer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.oid, self.size)
    }
}

impl Pointer {
    /// Parses `OID/SIZE`, in its canonical spelling only.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (oid, size) = text.split_once('/')?;
        let pointer = Self::try_from(Unchecked { oid: oid.to_owned(), size: size.parse().ok()? }).ok()?;
        (pointer.to_string() == text).then_some(pointer)
    }

    /// Parses a pointer file. One with extensions does not count, because only a client can decode its object.
    pub(crate) fn in_file(content: &[u8]) -> Option<Self> {
        if content.len() >= FILE_BYTES_MAX {
            return None;
        }
        let [FILE_VERSION, oid, size] = str::from_utf8(content).ok()?.lines().collect::<Vec<_>>()[..] else {
            return None;
        };
        Self::parse(&format!("{}/{}", oid.strip_prefix("oid sha256:")?, size.strip_prefix("size ")?))
    }

    /// Returns the repository and the object of a key, or `None` for the key of a repository.
    pub(crate) fn of(key: &Key) -> Option<(Key, Self)> {
        let (repository, name) = key.as_str().rsplit_once(OBJECTS)?;
        Some((Key::new(repository).ok()?, Self::parse(name)?))
    }

    /// Returns the key of this object of `repository`.
    ///
    /// # Errors
    /// It is too long.
    pub(crate) fn key_in(&self, repository: &Key) -> Result<Key, KeyError> {
        Key::new(format!("{repository}{OBJECTS}{self}"))
    }

    /// Returns the response without its body, and the byte range to send, if any.
    pub(super) fn head_of(&self, request: &Parts) -> (Response<Body>, Option<Range<u64>>) {
        let etag = format!("\"{}\"", self.oid).parse().expect("hexadecimal digits in quotes are a tag");
        let (mut response, range) = head_of(request, Validators { size: self.size, etag, modified: None });
        if response.status().is_success() {
            let kind = HeaderValue::from_static("application/octet-stream");
            response.headers_mut().insert(header::CONTENT_TYPE, kind);
        }
        (response, range)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::providers::testing::key;

    #[test]
    fn an_object_has_one_key_which_names_its_repository() {
        let oid = "0a".repeat(32);
        let pointer = Pointer { oid: oid.clone(), size: 70 };
        let own = pointer.key_in(&key("org/repo")).unwrap();
        assert_eq!(own.as_str(), format!("org/repo/info/lfs/objects/{oid}/70"));
        assert_eq!(Pointer::of(&own), Some((key("org/repo"), pointer)));
        let upper = "0A".repeat(32);
        let short = "0a".repeat(31);
        let others = [format!("{oid}/070"), format!("{oid}/+7"), format!("{oid}/7/8"), oid];
        for name in others.into_iter().chain([format!("{upper}/7"), format!("{short}/7"), "batch".to_owned()]) {
            assert_eq!(Pointer::of(&key(&format!("org/repo/info/lfs/objects/{name}"))), None, "{name}");
        }
        assert_eq!(Pointer::of(&key("org/repo")), None);
    }
}
