//! The two formats of an application's values. The first byte of an encoded value names its format.

use std::panic::{AssertUnwindSafe, catch_unwind};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

/// The size limit of an encoded value. Nodes buffer it whole.
pub(crate) const BYTES_MAX: usize = 16 << 20;

/// The format of an encoded value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Cbor = 0,
    Json = 1,
}

impl Format {
    pub(crate) fn of(encoded: &[u8]) -> Option<Self> {
        [Self::Cbor, Self::Json].into_iter().find(|format| encoded.first() == Some(&(*format as u8)))
    }

    /// Encodes `value` without checking that it can be decoded.
    pub(crate) fn encode<T: Serialize>(self, value: &T) -> Result<Bytes, String> {
        let mut bytes = vec![self as u8];
        without_panic(|| match self {
            Self::Cbor => ciborium::into_writer(value, &mut bytes).map_err(|error| error.to_string()),
            Self::Json => serde_json::to_writer(&mut bytes, value).map_err(|error| error.to_string()),
        })?;
        within_limit(bytes)
    }

    /// Decodes `body`, which lacks the byte that names the format.
    pub(super) fn decode<T: DeserializeOwned>(self, body: &[u8]) -> Result<T, String> {
        without_panic(|| match self {
            Self::Cbor => ciborium::from_reader(body).map_err(|error| error.to_string()),
            Self::Json => serde_json::from_slice(body).map_err(|error| error.to_string()),
        })
    }
}

fn within_limit(bytes: Vec<u8>) -> Result<Bytes, String> {
    if bytes.len() > BYTES_MAX {
        return Err(format!("it has {} bytes, but the limit is {BYTES_MAX}", bytes.len()));
    }
    Ok(bytes.into())
}

pub(crate) fn decode<T: DeserializeOwned>(encoded: &[u8]) -> Result<T, String> {
    let (format, body) = split(encoded)?;
    format.decode(body)
}

/// Returns the format of an encoded value, and the bytes that follow its name.
pub(super) fn split(encoded: &[u8]) -> Result<(Format, &[u8]), String> {
    let format = Format::of(encoded).ok_or("its format is unknown")?;
    Ok((format, &encoded[1..]))
}

/// Turns a panic in the application's serde code into an error.
fn without_panic<T>(work: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err("its serde implementation panicked".to_owned()))
}
