//! A self-describing encoding of an application's values, so that their types can change during a deploy.
//!
//! Values are CBOR, which unlike JSON carries any map key, byte strings and non-finite floats. Some types only work in a
//! human-readable format, such as an IP address in an untagged enum. Those fall back to JSON. The first byte names the
//! format.

use std::{
    collections::BTreeMap,
    panic::{AssertUnwindSafe, catch_unwind},
};

use bytes::Bytes;
use ciborium::Value;
use serde::{Serialize, de::DeserializeOwned};

use super::fields::has_non_finite;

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
}

fn within_limit(bytes: Vec<u8>) -> Result<Bytes, String> {
    if bytes.len() > BYTES_MAX {
        return Err(format!("it has {} bytes, but the limit is {BYTES_MAX}", bytes.len()));
    }
    Ok(bytes.into())
}

/// Encodes `value` in the first format from which it can be decoded again.
pub(crate) fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Result<Bytes, String> {
    encode_as::<T>(value)
}

/// Like [`encode`], for a value that is decoded as `T`, such as one that borrows its parts.
pub(super) fn encode_as<T: DeserializeOwned>(value: &impl Serialize) -> Result<Bytes, String> {
    in_first_format(&|format| format.encode(value), |bytes| decode::<T>(bytes).map(drop))
}

fn in_first_format(
    encode: &dyn Fn(Format) -> Result<Bytes, String>,
    check: fn(&[u8]) -> Result<(), String>,
) -> Result<Bytes, String> {
    let checked = |format| encode(format).and_then(|bytes| check(&bytes).map(|()| bytes));
    checked(Format::Cbor).or_else(|error| checked(Format::Json).map_err(|_| error))
}

pub(crate) fn decode<T: DeserializeOwned>(encoded: &[u8]) -> Result<T, String> {
    without_panic(|| match Format::of(encoded) {
        Some(Format::Cbor) => ciborium::from_reader(&encoded[1..]).map_err(|error| error.to_string()),
        Some(Format::Json) => serde_json::from_slice(&encoded[1..]).map_err(|error| error.to_string()),
        None => Err("its format is unknown".to_owned()),
    })
}

/// Like [`decode`], but also allows the changes of a type that only JSON tolerates, such as an integer that has become a float.
pub(crate) fn decode_changed<T: DeserializeOwned>(encoded: &[u8]) -> Result<T, String> {
    decode(encoded).or_else(|error| to_json(encoded).and_then(|json| decode(&json).ok()).ok_or(error))
}

fn to_json(encoded: &[u8]) -> Option<Bytes> {
    let value = decode::<Value>(encoded).ok().filter(|value| !has_non_finite(value))?;
    Format::Json.encode(&value).ok()
}

/// Returns whether the encoded value `whole` has all data of `part`. The order within maps and lists does not count.
pub(crate) fn contains(whole: &[u8], part: &[u8]) -> bool {
    if whole == part {
        return true;
    }
    let mut surplus = BTreeMap::new();
    for (encoded, weight) in [(whole, 1), (part, -1)] {
        let Ok(value) = decode::<Value>(encoded) else { return false };
        count_leaves(&value, "", weight, &mut surplus);
    }
    surplus.values().all(|count| *count >= 0)
}

fn count_leaves(value: &Value, path: &str, weight: i64, counts: &mut BTreeMap<String, i64>) {
    match value {
        Value::Map(entries) if !entries.is_empty() => {
            for (key, value) in entries {
                count_leaves(value, &format!("{path}{key:?}"), weight, counts);
            }
        }
        Value::Array(items) if !items.is_empty() => {
            for item in items {
                count_leaves(item, path, weight, counts);
            }
        }
        leaf => *counts.entry(format!("{path}={leaf:?}")).or_default() += weight,
    }
}

/// Turns a panic in the application's serde code into an error.
fn without_panic<T>(work: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|_| Err("its serde implementation panicked".to_owned()))
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, net::IpAddr};

    use serde::Deserialize;

    use super::*;

    #[test]
    fn values_that_only_one_format_carries_survive() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        #[serde(untagged)]
        enum Host {
            Address(IpAddr),
        }
        let map = BTreeMap::from([((1, 2), f64::INFINITY)]);
        assert_eq!(decode(&encode(&map).unwrap()), Ok(map));
        let host = Host::Address([10, 0, 0, 1].into());
        assert_eq!(decode(&encode(&host).unwrap()), Ok(host));
    }

    #[test]
    fn the_bytes_are_pinned_and_bad_ones_are_errors() {
        assert_eq!(encode(&(1, "a".to_owned())).unwrap(), &b"\x00\x82\x01\x61a"[..]);
        for bad in [&b""[..], b"\x00", b"\x01{", b"\x09"] {
            assert!(decode::<u8>(bad).is_err());
        }
    }
}
