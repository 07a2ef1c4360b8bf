//! The list of a key's objects, as stored on disk and sent to peers. Pure.
//!
//! Blobs are named by their SHA-256, so duplicates are stored once and copies can be verified. Every replica serves the
//! same strong `ETag`: the origin's, or else one derived from the hash.

use std::{
    collections::BTreeMap,
    sync::OnceLock,
    time::{Duration, SystemTime},
};

use headers::ETag;
use serde::{Deserialize, Serialize};

use crate::{
    key::Key,
    provider::{
        DataVersion,
        expiry::CacheMeta,
        header_names::{REMOVED, REVISED},
    },
    providers::{
        parts::{Validators, are_valid},
        version_of,
    },
    util::header::header_value,
};

/// The format version. A key with any other version is fetched again.
const FORMAT: u32 = 1;
/// The beginning of a manifest with a checksum.
const SUM: &[u8] = b"{\"sum\":\"";
/// The maximum number of objects in one key.
pub(super) const OBJECTS_MAX: usize = 1_000_000;
/// Longest path of an object below its key, in bytes.
const PATH_BYTES_MAX: usize = 4096;

/// All objects of a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    format: u32,
    pub(crate) key: Key,
    /// Objects by their path below the key; the empty path is the key itself.
    pub(crate) objects: BTreeMap<String, Object>,
    /// The version of the data on this machine.
    #[serde(skip)]
    pub(crate) data: DataVersion,
    /// An index from hash to path, built on first use.
    #[serde(skip)]
    by_hash: OnceLock<BTreeMap<String, String>>,
    /// Built for the first hit in memory.
    #[serde(skip)]
    pub(super) ready: OnceLock<Option<ReadyHead>>,
}

/// The parsed headers of an unconditional response with the key's own object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ReadyHead {
    pub(super) headers: Vec<(http::HeaderName, http::HeaderValue)>,
    pub(super) meta: CacheMeta,
    /// The key of the content in the memory cache.
    pub(super) hash: [u8; 32],
}

/// One object.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Object {
    /// In bytes.
    pub(crate) size: u64,
    /// The hash of the content in lowercase hexadecimal, which is also the name of its file.
    pub(crate) sha256: String,
    /// Seconds since the Unix epoch; 0 if the origin does not report it.
    pub(crate) modified: u64,
    pub(crate) content_type: String,
    /// The origin's `ETag` or another validator. Empty if it has none.
    pub(crate) validator: String,
    /// The CRC-32 of each piece.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) sums: String,
    /// Headers that are served as the origin sent them, by lowercase name.
    #[serde(flatten, with = "stored_headers")]
    pub(crate) headers: BTreeMap<String, String>,
}

impl Manifest {
    pub(crate) fn new(key: Key, objects: BTreeMap<String, Object>) -> Self {
        Self {
            format: FORMAT,
            key,
            objects,
            data: DataVersion::UNKNOWN,
            by_hash: OnceLock::new(),
            ready: OnceLock::new(),
        }
    }

    /// Parses and validates a manifest from disk or from a peer.
    ///
    /// # Errors
    /// It is not a valid manifest.
    pub(crate) fn parse(bytes: &[u8], key: &Key) -> Result<Self, String> {
        let manifest = Self::parse_any(bytes)?;
        if manifest.key == *key { Ok(manifest) } else { Err("the manifest belongs to another key".to_owned()) }
    }

    /// Like [`Manifest::parse`], for whichever key it names.
    pub(crate) fn parse_any(bytes: &[u8]) -> Result<Self, String> {
        if let Some((sum, rest)) = bytes.strip_prefix(SUM).and_then(|rest| rest.split_at_checked(8)) {
            let rest = rest.strip_prefix(b"\",").ok_or("the manifest is damaged")?;
            if sum != format!("{:08x}", crc32fast::hash(rest)).as_bytes() {
                return Err("the manifest is damaged".to_owned());
            }
        }
        let manifest: Self = serde_json::from_slice(bytes).map_err(|error| format!("invalid manifest: {error}"))?;
        if manifest.format != FORMAT {
            return Err("the manifest has the wrong format version".to_owned());
        }
        match manifest.objects.iter().find(|(path, object)| path.len() > PATH_BYTES_MAX || !object.is_intact()) {
            Some((path, _)) => Err(format!("the manifest has an invalid object {path:?}")),
            None => Ok(manifest),
        }
    }

    /// Returns an object with this hash.
    pub(crate) fn object_of(&self, sha256: &str) -> Option<&Object> {
        let all = || self.objects.iter().map(|(path, object)| (object.sha256.clone(), path.clone())).collect();
        self.objects.get(self.by_hash.get_or_init(all).get(sha256)?)
    }

    /// Returns a short digest of the paths and hashes. Headers count only once they have changed without the content.
    pub(crate) fn version(&self) -> String {
        let is_marked =
            |object: &&Object| [REMOVED, REVISED].iter().any(|name| object.headers.contains_key(name.as_str()));
        if let Some(Object { sha256, headers, .. }) = self.objects.get("").filter(is_marked) {
            return version_of(&serde_json::to_vec(&(sha256, headers)).expect("strings"));
        }
        let contents: Vec<_> = self.objects.iter().map(|(path, object)| (path, &object.sha256)).collect();
        version_of(&serde_json::to_vec(&contents).expect("strings"))
    }

    /// Serializes the manifest. It begins with a checksum, which earlier releases ignore as an unknown field.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        let text = serde_json::to_vec(self).expect("a manifest is made of strings and numbers");
        [SUM, format!("{:08x}\",", crc32fast::hash(&text[1..])).as_bytes(), &text[1..]].concat()
    }
}

impl Object {
    fn is_intact(&self) -> bool {
        let is_header = |(name, value): (&String, &String)| {
            http::HeaderName::from_lowercase(name.as_bytes()).is_ok() && header_value(value).is_ok()
        };
        let is_type = header_value(&self.content_type).is_ok();
        is_sha256(&self.sha256) && are_valid(&self.sums, self.size) && is_type && self.headers.iter().all(is_header)
    }

    /// Returns whether the origin gave it a strong `ETag`.
    pub(crate) fn has_strong_tag(&self) -> bool {
        self.validator.starts_with('"') && self.validator.parse::<ETag>().is_ok()
    }

    pub(crate) fn validators(&self) -> Validators {
        // With a weak `ETag`, a client could not resume a download at another replica.
        let theirs = Some(&self.validator).filter(|tag| tag.starts_with('"')).and_then(|tag| tag.parse::<ETag>().ok());
        let ours = || format!("\"{}\"", &self.sha256[..32]).parse().expect("hexadecimal digits in quotes are a tag");
        let etag = theirs.unwrap_or_else(ours);
        // Dates beyond the year 9999 cannot be formatted.
        let seconds = Some(self.modified.min(253_402_300_799)).filter(|seconds| *seconds > 0);
        let modified = seconds.map(|seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds));
        Validators { size: self.size, etag, modified }
    }
}

/// Splits an object's headers into two JSON fields. Earlier releases reject a manifest with an unknown name in `fields`,
/// and ignore `headers`.
mod stored_headers {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    type Headers = std::collections::BTreeMap<String, String>;

    /// The names that every release accepts.
    const COMPATIBLE: [&str; 4] = ["cache-control", "content-disposition", "content-encoding", "content-language"];
    /// This header changes what the content means, so an earlier release must reject the object.
    const CRITICAL: &str = "datad-blocks";

    #[derive(Serialize, Deserialize)]
    struct Split {
        #[serde(default, skip_serializing_if = "Headers::is_empty")]
        fields: Headers,
        #[serde(default, skip_serializing_if = "Headers::is_empty")]
        headers: Headers,
    }

    pub(super) fn serialize<S: Serializer>(all: &Headers, serializer: S) -> Result<S::Ok, S::Error> {
        let is_field = |(name, _): &(String, String)| COMPATIBLE.contains(&name.as_str()) || name == CRITICAL;
        let (fields, headers) = all.clone().into_iter().partition(is_field);
        Split { fields, headers }.serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Headers, D::Error> {
        let Split { mut fields, headers } = Split::deserialize(deserializer)?;
        fields.extend(headers);
        Ok(fields)
    }
}

/// Returns whether `text` can be the name of a blob.
pub(crate) fn is_sha256(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::providers::testing::key;

    fn manifest(sha256: &str) -> Manifest {
        let content_type = "text/plain".to_owned();
        let validator = "v".to_owned();
        let object = Object {
            size: 1,
            sha256: sha256.to_owned(),
            modified: 2,
            content_type,
            validator,
            sums: String::new(),
            headers: BTreeMap::new(),
        };
        Manifest::new(key("a"), [("b/c".to_owned(), object)].into())
    }

    #[test]
    fn stored_headers_may_have_letters_beyond_ascii() {
        let mut written = manifest(&"0a".repeat(32));
        let object = written.objects.get_mut("b/c").unwrap();
        object.content_type = "text/plain; name=größe".to_owned();
        object.headers.insert("content-disposition".to_owned(), "attachment; filename=größe".to_owned());
        assert_eq!(Manifest::parse(&written.to_bytes(), &key("a")), Ok(written));
    }

    #[test]
    fn a_manifest_survives_being_written_and_read() {
        let written = manifest(&"0a".repeat(32));
        assert_eq!(Manifest::parse(&written.to_bytes(), &key("a")), Ok(written));
    }

    #[test]
    fn headers_that_earlier_releases_reject_are_stored_in_a_separate_field() {
        let mut written = manifest(&"0a".repeat(32));
        let headers = [("cache-control", "a"), ("expires", "b")].map(|(name, value)| (name.into(), value.into()));
        written.objects.get_mut("b/c").unwrap().headers = headers.into();
        let text = String::from_utf8(written.to_bytes()).unwrap();
        assert!(text.contains(r#""fields":{"cache-control":"a"},"headers":{"expires":"b"}"#), "{text}");
        assert_eq!(Manifest::parse(text.as_bytes(), &key("a")), Ok(written));
    }

    #[test]
    fn only_a_strong_tag_identifies_the_bytes_of_an_object() {
        for (tag, is_strong) in
            [("\"v\"", true), ("", false), ("W/\"v\"", false), ("Thu, 01 Jan 2026 00:00:00 GMT", false)]
        {
            let mut manifest = manifest(&"0a".repeat(32));
            let object = manifest.objects.get_mut("b/c").unwrap();
            object.validator = tag.to_owned();
            assert_eq!(object.has_strong_tag(), is_strong, "{tag}");
        }
    }

    #[test]
    fn what_is_not_a_manifest_of_this_key_is_refused() {
        let good = manifest(&"0a".repeat(32));
        assert!(Manifest::parse(&good.to_bytes(), &key("b")).is_err());
        assert!(Manifest::parse(b"{", &key("a")).is_err());
        for bad in ["", "../../etc/passwd", &"0A".repeat(32), &"\u{fc}".repeat(32)] {
            assert!(Manifest::parse(&manifest(bad).to_bytes(), &key("a")).is_err(), "{bad}");
        }
    }
}
