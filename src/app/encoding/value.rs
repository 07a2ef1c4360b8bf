//! A self-describing encoding of an application's values, so that their types can change during a deploy.
//!
//! Values are CBOR, which unlike JSON carries any map key, byte strings and non-finite floats. Some types only work in a
//! human-readable format, such as an IP address in an untagged enum. Those fall back to JSON. The first byte names the
//! format.

use std::collections::BTreeMap;

use bytes::Bytes;
use ciborium::Value;
use serde::{Serialize, de::DeserializeOwned};

pub(crate) use super::format::{BYTES_MAX, Format, decode};
use super::{digest::Digest, maps, round_trip::Original};

/// Encodes `value` in the first format that keeps its data.
///
/// If none does, this takes the first that can be decoded, and warns once for the type.
pub(crate) fn encode<T: Serialize + DeserializeOwned>(value: &T) -> Result<Bytes, String> {
    let (encoded, _) = Original::new::<T>(value).encode(None)?;
    Ok(encoded)
}

/// Like [`decode`], but also allows the changes of a type that only JSON tolerates, such as an integer that has become a float.
pub(crate) fn decode_changed<T: DeserializeOwned>(encoded: &[u8]) -> Result<T, String> {
    decode(encoded).or_else(|error| to_json(encoded).and_then(|json| decode(&json).ok()).ok_or(error))
}

fn to_json(encoded: &[u8]) -> Option<Bytes> {
    let value = decode::<Value>(encoded).ok().filter(|value| !Digest::of(value).has_non_finite)?;
    Format::Json.encode(&value).ok()
}

/// Returns whether two encodings certainly differ at most in the order of map entries. The order of a set counts.
pub(crate) fn is_same(first: &[u8], second: &[u8]) -> bool {
    if first == second {
        return true;
    }
    // Another order has the same bytes. This rejects most changes without parsing.
    if first.len() != second.len() || sum_of_bytes(first) != sum_of_bytes(second) {
        return false;
    }
    maps::sorted(first).is_some_and(|sorted| Some(sorted) == maps::sorted(second))
}

fn sum_of_bytes(bytes: &[u8]) -> u8 {
    bytes.iter().fold(0, |sum, byte| sum.wrapping_add(*byte))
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

#[cfg(test)]
mod tests {
    use std::{
        collections::{HashMap, HashSet},
        fmt::Debug,
        net::{IpAddr, SocketAddr},
    };

    use serde::{Deserialize, Deserializer};

    use super::*;
    use crate::app::encoding::round_trip::has_warned;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Flat<T> {
        #[serde(flatten)]
        inner: Option<Inner<T>>,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Inner<T> {
        field: T,
    }

    fn flat<T>(field: T) -> Flat<T> {
        Flat { inner: Some(Inner { field }) }
    }

    #[track_caller]
    fn assert_kept<T: Debug + PartialEq + Serialize + DeserializeOwned>(value: T, format: Format) {
        let encoded = encode(&value).unwrap();
        assert_eq!(Format::of(&encoded), Some(format));
        assert_eq!(decode(&encoded), Ok(value));
        assert!(!has_warned::<T>());
    }

    #[track_caller]
    fn assert_warns<T: Serialize + DeserializeOwned>(value: T, format: Format) {
        assert_eq!(encode(&value), format.encode(&value));
        assert!(has_warned::<T>());
    }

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

    #[test]
    fn json_is_taken_if_only_it_keeps_the_data() {
        assert_kept(flat(IpAddr::from([10, 0, 0, 1])), Format::Json);
        assert_kept("[fe80::1%3]:80".parse::<SocketAddr>().unwrap(), Format::Json);
        assert_kept((u128::MAX, IpAddr::from([10, 0, 0, 1])), Format::Cbor);
    }

    #[test]
    fn a_loss_in_both_formats_is_a_warning() {
        #[derive(Serialize, Deserialize)]
        #[serde(untagged)]
        enum Number {
            Short(u32),
            Long(u64),
        }
        #[derive(Serialize, Deserialize)]
        struct Reversed(#[serde(deserialize_with = "reversed")] Vec<u8>);
        fn reversed<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
            Ok(Vec::deserialize(deserializer)?.into_iter().rev().collect())
        }
        assert_warns(Some(None::<u8>), Format::Cbor);
        assert_warns(vec![Some(())], Format::Cbor);
        assert_warns(Number::Long(1), Format::Cbor);
        assert_warns(Reversed(vec![1, 2]), Format::Cbor);
        assert_warns(flat(u128::MAX), Format::Json);
        assert_warns((flat(IpAddr::from([10, 0, 0, 1])), f64::NAN), Format::Cbor);
    }

    #[test]
    fn hash_order_skipped_fields_and_nan_are_no_loss() {
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
        #[serde(from = "(Vec<u8>,)", into = "(Vec<u8>,)")]
        struct Listed(HashSet<u8>);
        impl From<(Vec<u8>,)> for Listed {
            fn from((list,): (Vec<u8>,)) -> Self {
                Self(HashSet::from_iter(list))
            }
        }
        impl From<Listed> for (Vec<u8>,) {
            fn from(set: Listed) -> Self {
                (Vec::from_iter(set.0),)
            }
        }
        #[derive(Serialize, Deserialize)]
        struct Scratch(f32, #[serde(skip)] u8);

        assert_kept(HashMap::<u8, HashSet<u8>>::from_iter((0..50).map(|id| (id, (0..id).collect()))), Format::Cbor);
        assert_kept(Listed((0..50).collect()), Format::Cbor);
        let copy: Scratch = decode(&encode(&Scratch(f32::NAN, 1)).unwrap()).unwrap();
        assert!(copy.0.is_nan() && copy.1 == 0 && !has_warned::<Scratch>());
    }

    #[test]
    fn encodings_are_the_same_if_only_the_order_of_maps_differs() {
        let inner = || HashMap::<u8, u128>::from_iter((0..30).map(|id| (id, u128::MAX - u128::from(id))));
        let outer = || flat(HashMap::<u8, _>::from_iter((0..30).map(|id| (id, vec![inner()]))));
        for format in [Format::Cbor, Format::Json] {
            assert!(is_same(&format.encode(&outer()).unwrap(), &format.encode(&outer()).unwrap()));
            assert!(!is_same(&format.encode(&[1, 2]).unwrap(), &format.encode(&[2, 1]).unwrap()));
        }
        assert!(!is_same(b"\x01{\"a\":1,\"b\":2}", b"\x01{\"a\":2,\"b\":1}"));
        assert!(!is_same(b"\x01{\"a\":1,\"a\":2}", b"\x01{\"a\":2,\"a\":1}"));
    }
}
