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
use super::{
    digest::Digest,
    format, maps, paths,
    round_trip::{BestEncoding, Decoder, Original},
};

/// Encodes `value` in the first format that keeps its data, and fails if none does.
pub(crate) fn encode<T: Serialize + DeserializeOwned + Send>(value: &T) -> Result<Bytes, String> {
    Original::new(value).encode(None)
}

/// Like [`encode`], but accepts an encoding that changes the value, for cases where losing the value would be worse.
pub(crate) fn encode_best<T: Serialize + DeserializeOwned + Send>(value: &T) -> Result<BestEncoding, String> {
    Original::new(value).encode_best(None)
}

/// Like [`decode`], but also allows the changes of a type that only JSON tolerates, such as an integer that has become a float.
pub(crate) fn decode_changed<T: DeserializeOwned + Send>(encoded: &[u8]) -> Result<T, String> {
    decode(encoded).or_else(|error| to_json(encoded).and_then(|json| decode(&json).ok()).ok_or(error))
}

/// Returns the path of a field that is not null in `encoded`, and that `T` has dropped in decoding it as `decoded`.
pub(crate) fn dropped_field<T: Serialize + DeserializeOwned + Send>(encoded: &[u8], decoded: &T) -> Option<String> {
    let (format, body) = format::split(encoded).ok()?;
    let again = format.encode(decoded).ok();
    let path = paths::dropped(format, body, again.as_ref().map(|again| &again[1..]), Decoder::of::<T>())?;
    Some(paths::printable(&path))
}

/// Gives the field at each path, such as `lines.note`, its new name. A path that leads nowhere changes nothing.
pub(crate) fn with_renamed_fields(encoded: &[u8], renames: &[(&str, &str)]) -> Result<Bytes, String> {
    let (format, body) = format::split(encoded)?;
    let mut value: Value = format.decode(body)?;
    for (path, name) in renames {
        let path: Vec<&str> = path.split('.').collect();
        paths::edit_entries(&mut value, &path, &mut |key, _| *key = Value::Text((*name).to_owned()));
    }
    format.encode(&value)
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
    fn assert_kept<T: Debug + PartialEq + Serialize + DeserializeOwned + Send>(value: T, format: Format) {
        let encoded = encode(&value).unwrap();
        assert_eq!(Format::of(&encoded), Some(format));
        assert_eq!(decode(&encoded), Ok(value));
    }

    /// Asserts that [`encode`] fails with an error that contains `part`, and that [`encode_best`] chooses `format`.
    #[track_caller]
    fn assert_changed<T: Serialize + DeserializeOwned + Send>(value: T, format: Format, part: &str) {
        let error = encode(&value).unwrap_err();
        assert!(error.contains(part), "{error}");
        let best = encode_best(&value).unwrap();
        assert_eq!((Ok(best.bytes), best.change), (format.encode(&value), Some(error)));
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
    fn a_loss_in_both_formats_is_an_error_that_names_its_part() {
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
        assert_changed(Some(None::<u8>), Format::Cbor, "`Some(None)`");
        assert_changed(vec![Some(())], Format::Cbor, "Option<()>");
        assert_changed(Some(Some(serde_json::Value::Null)), Format::Cbor, "`Some(None)`");
        assert_changed(Inner { field: vec![Number::Long(1)] }, Format::Cbor, "`field` (datad_gossip::");
        assert_changed(Number::Long(1), Format::Cbor, "Number would be decoded as another value; look for an untagged");
        assert_changed(Reversed(vec![1, 2]), Format::Cbor, "Reversed");
        assert_changed(flat(u128::MAX), Format::Json, "Flat<u128>");
        assert_changed((flat(IpAddr::from([10, 0, 0, 1])), f64::NAN), Format::Cbor, "flattened");
    }

    #[test]
    fn the_null_of_json_counts_as_none() {
        #[derive(Serialize, Deserialize)]
        struct Body(Box<serde_json::Value>);
        let null = || serde_json::Value::Null;
        let value = (Some(null()), vec![Some(Body(null().into()))], Inner { field: Some(null()) });
        assert_eq!(encode(&value), encode(&(None::<u8>, vec![None::<u8>], Inner { field: None::<u8> })));
    }

    #[test]
    fn both_formats_have_one_limit_of_depth() {
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        struct Comment<T> {
            content: T,
            replies: Vec<Self>,
        }
        fn thread<T>(comments: usize, content: impl Fn() -> T) -> Comment<T> {
            let reply = |inner| Comment { content: content(), replies: vec![inner] };
            (1..comments).fold(Comment { content: content(), replies: Vec::new() }, |inner, _| reply(inner))
        }
        assert_kept(thread(256, || u128::MAX), Format::Cbor);
        assert_kept(thread(250, || flat(IpAddr::from([10, 0, 0, 1]))), Format::Json);
        assert!(encode(&thread(257, || 1)).unwrap_err().contains("512 levels"));
        let endless = std::mem::ManuallyDrop::new(thread(100_000, || 1));
        assert!(encode(&*endless).unwrap_err().contains("512 levels"));
        for (format, opening) in [(Format::Cbor, 0x81), (Format::Json, b'[')] {
            assert!(format.decode::<Value>(&vec![opening; 1 << 20]).is_err());
        }
    }

    #[test]
    fn fields_are_renamed_within_lists_and_maps() {
        let old = serde_json::json!({"a": 1, "list": [{"a": 2}, {}], "map": {"x": {"a": 3}}});
        let new = serde_json::json!({"a": 1, "list": [{"b": 2}, {}], "by_name": {"x": {"c": 3}}});
        let renames = [("list.a", "b"), ("map.*.a", "c"), ("map", "by_name"), ("absent", "d")];
        for format in [Format::Cbor, Format::Json] {
            let renamed = with_renamed_fields(&format.encode(&old).unwrap(), &renames).unwrap();
            assert_eq!(decode(&renamed), Ok(new.clone()));
        }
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
        assert!(copy.0.is_nan() && copy.1 == 0);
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
