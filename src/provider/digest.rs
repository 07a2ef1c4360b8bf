//! Verifies artifacts against the digests that their URLs, headers or indexes give.

use std::fmt;

use base64::{Engine, engine::general_purpose::STANDARD};
use futures::{StreamExt, TryStreamExt, stream};
use http::HeaderMap;
use md5::{Digest as _, Md5};
use ring::digest::{Context, SHA1_FOR_LEGACY_USE_ONLY, SHA256, SHA384, SHA512};

use super::{errors::UpdateError, header_names::DIGEST};

type Chunks = stream::BoxStream<'static, Result<bytes::Bytes, UpdateError>>;

/// The supported algorithms and their lengths in bytes, the strongest first.
pub(crate) const ALGORITHMS: [(&str, usize); 5] =
    [("sha512", 64), ("sha384", 48), ("sha256", 32), ("sha1", 20), ("md5", 16)];

/// An expected hash. Its text is `ALGORITHM:HEX`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Digest {
    pub(crate) algorithm: &'static str,
    pub(crate) hex: String,
    /// Hashed before the content.
    prefix: String,
}

impl Digest {
    pub(crate) fn new(algorithm: &str, hex: &str) -> Option<Self> {
        let (algorithm, bytes) = ALGORITHMS.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(algorithm))?;
        is_hex(hex, 2 * bytes).then(|| Self { algorithm, hex: hex.to_ascii_lowercase(), prefix: String::new() })
    }

    /// Parses `ALGORITHM:HEX` or `ALGORITHM=HEX`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        text.split_once([':', '=']).and_then(|(algorithm, hex)| Self::new(algorithm, hex))
    }

    /// Returns the strongest hash of a Subresource Integrity string.
    pub(crate) fn from_integrity(text: &str) -> Option<Self> {
        let parse = |entry: &str| {
            let (algorithm, encoded) = entry.split('?').next()?.split_once('-')?;
            Self::new(algorithm, &hex::encode(STANDARD.decode(encoded).ok()?))
        };
        text.split_whitespace().filter_map(parse).max_by_key(|digest| digest.hex.len())
    }

    /// Parses the id of a git blob with `size` bytes.
    pub(crate) fn git_blob(hex: &str, size: u64) -> Option<Self> {
        Some(Self { prefix: format!("blob {size}\0"), ..Self::new("sha1", hex)? })
    }

    /// Returns the digest in the headers of a split file. Release 0.3.0 stored only those of the origin.
    pub(crate) fn of_file(headers: &HeaderMap, size: u64) -> Option<Self> {
        let header = |name: &str| headers.get(name)?.to_str().ok();
        let hub = header("x-linked-etag").map(|tag| tag.trim_start_matches("W/").trim_matches('"'));
        let hub = hub.and_then(|hex| Self::new("sha256", hex).or_else(|| Self::git_blob(hex, size)));
        hub.or_else(|| Self::parse(header(DIGEST.as_str()).or(header("docker-content-digest"))?))
    }

    pub(crate) fn hasher(&self) -> Hasher {
        let mut hasher = Hasher::new(self.algorithm).expect("the constructors check the algorithm");
        hasher.update(self.prefix.as_bytes());
        hasher
    }

    /// Makes `bytes` fail at their end unless they match. Readers withhold the last byte from clients until then.
    pub(crate) fn verify(&self, bytes: Chunks, on_mismatch: impl FnOnce() + Send + 'static) -> Chunks {
        let checked = stream::try_unfold(
            (self.clone(), self.hasher(), bytes, on_mismatch),
            |(expected, mut hasher, mut bytes, on_mismatch)| async move {
                if let Some(chunk) = bytes.try_next().await? {
                    hasher.update(&chunk);
                    return Ok(Some((chunk, (expected, hasher, bytes, on_mismatch))));
                }
                if hasher.finish() != expected.hex {
                    on_mismatch();
                    return Err(UpdateError::Unavailable(format!("the download does not match its digest {expected}")));
                }
                Ok(None)
            },
        );
        checked.boxed()
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.algorithm, self.hex)
    }
}

/// A running hash.
pub(crate) enum Hasher {
    Sha(Box<Context>),
    Md5(Md5),
}

impl Hasher {
    pub(crate) fn new(algorithm: &str) -> Option<Self> {
        let algorithm = match algorithm {
            "md5" => return Some(Self::Md5(Md5::new())),
            "sha1" => &SHA1_FOR_LEGACY_USE_ONLY,
            "sha256" => &SHA256,
            "sha384" => &SHA384,
            "sha512" => &SHA512,
            _ => return None,
        };
        Some(Self::Sha(Context::new(algorithm).into()))
    }

    pub(crate) fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Sha(context) => context.update(bytes),
            Self::Md5(context) => context.update(bytes),
        }
    }

    /// Returns the hash in hexadecimal.
    pub(crate) fn finish(self) -> String {
        match self {
            Self::Sha(context) => hex::encode(context.finish()),
            Self::Md5(context) => hex::encode(context.finalize()),
        }
    }
}

/// Returns whether `text` has exactly this many hexadecimal digits.
pub(crate) fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}
