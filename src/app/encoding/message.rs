//! The encoding of requests and replies: JSON wherever that carries the value, and otherwise CBOR.
//!
//! JSON comes first because it tolerates more changes of a type, such as an address that becomes a string, and all releases read
//! it. It cannot carry NaN, infinities or compound map keys, and makes bytes four times as large.

use bytes::Bytes;
use ciborium::Value;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    paths::{self, Formats},
    round_trip::{Fidelity, Original},
    value::{self, Format},
};

/// What the receiver can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Accepted {
    Json,
    JsonOrCbor,
}

/// Encodes `message` within `bytes_max`. An error is a sentence without its subject.
///
/// If no accepted format keeps the data, this warns once for the type.
pub(crate) fn encode<T: Serialize + DeserializeOwned>(
    message: &T,
    accepted: Accepted,
    bytes_max: usize,
) -> Result<Bytes, String> {
    encode_as::<T>(message, accepted, bytes_max)
}

/// Like [`encode`], for a message that is decoded as `T`, such as one that borrows its parts.
pub(crate) fn encode_as<T: Serialize + DeserializeOwned>(
    message: &impl Serialize,
    accepted: Accepted,
    bytes_max: usize,
) -> Result<Bytes, String> {
    let json = serde_json::to_vec(message);
    choose(&Original::new::<T>(message), json, accepted, bytes_max)
}

fn choose(
    message: &Original<'_>,
    json: serde_json::Result<Vec<u8>>,
    accepted: Accepted,
    bytes_max: usize,
) -> Result<Bytes, String> {
    let json = match json {
        Ok(json) => within_limit(json.into(), bytes_max),
        Err(error) => Err(format!("cannot be serialized: {error}")),
    };
    let is_json_unfit = json.is_err() || message.digest().has_non_finite;
    let is_json_same = json.as_ref().is_ok_and(|json| message.check(Format::Json, json) == Ok(Fidelity::Same));
    if accepted == Accepted::JsonOrCbor
        && (is_json_unfit || !is_json_same)
        && let Ok((cbor, fidelity)) = message.encode_checked(Format::Cbor, None)
    {
        if fidelity == Fidelity::Same && cbor.len() <= bytes_max {
            return Ok(cbor);
        }
        if is_json_unfit && !is_json_same {
            return within_limit(cbor, bytes_max).inspect(|_| message.warn_of_loss());
        }
    }
    if json.is_ok() && !is_json_same {
        message.warn_of_loss();
    }
    json
}

fn within_limit(bytes: Bytes, bytes_max: usize) -> Result<Bytes, String> {
    if bytes.len() > bytes_max {
        return Err(format!("has {} bytes, but the limit is {bytes_max}", bytes.len()));
    }
    Ok(bytes)
}

pub(crate) fn decode<T: DeserializeOwned>(encoded: &[u8]) -> Result<T, String> {
    if is_cbor(encoded) {
        value::decode_changed(encoded)
    } else {
        serde_json::from_slice(encoded).map_err(|error| error.to_string())
    }
}

/// Returns the path of a field that is not null in `sent` and is missing in `again`, such as `lines.price.currency`.
///
/// `again` is the encoding, in either format, of what this node has decoded from `sent`. A malformed message gives `None`.
pub(crate) fn dropped_field(sent: &[u8], again: &[u8]) -> Option<String> {
    if sent == again {
        return None;
    }
    let formats = if is_cbor(sent) == is_cbor(again) { Formats::Same } else { Formats::Different };
    paths::dropped(&decode::<Value>(sent).ok()?, &decode::<Value>(again).ok()?, formats)
}

/// No JSON text starts with the byte that marks CBOR.
pub(crate) fn is_cbor(encoded: &[u8]) -> bool {
    Format::of(encoded) == Some(Format::Cbor)
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, net::IpAddr};

    use serde_json::json;

    use super::*;
    use crate::app::encoding::round_trip::has_warned;

    fn both_formats(message: &impl Serialize) -> [Bytes; 2] {
        [serde_json::to_vec(message).unwrap().into(), Format::Cbor.encode(message).unwrap()]
    }

    #[track_caller]
    fn assert_dropped(sent: &impl Serialize, again: &impl Serialize, path: Option<&str>) {
        for sent in both_formats(sent) {
            for again in both_formats(again) {
                assert_eq!(dropped_field(&sent, &again).as_deref(), path);
            }
        }
    }

    fn sent<T: Serialize + DeserializeOwned, U: DeserializeOwned>(message: &T) -> U {
        decode(&encode(message, Accepted::JsonOrCbor, 256 << 10).unwrap()).unwrap()
    }

    proptest::proptest! {
        #[test]
        fn floats_keep_their_bits(float in proptest::num::f64::ANY) {
            assert_eq!(sent::<_, Option<f64>>(&Some(float)).map(f64::to_bits), Some(float.to_bits()));
        }
    }

    #[test]
    fn an_integer_may_become_a_float_in_both_formats() {
        for bytes in [Bytes::new(), vec![255; 250_000].into()] {
            assert_eq!(sent::<_, (f64, Bytes)>(&(7, bytes.clone())), (7.0, bytes));
        }
    }

    #[test]
    fn cbor_is_taken_if_json_does_not_decode_or_changes_the_message() {
        #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
        #[serde(untagged)]
        enum Counts {
            ByName(BTreeMap<String, u8>),
            ById(BTreeMap<u8, u8>),
        }
        #[derive(Debug, PartialEq, Serialize, serde::Deserialize)]
        #[serde(tag = "type")]
        enum Tagged {
            Counts { by_id: BTreeMap<u8, u8> },
        }
        let counts = Counts::ById([(1, 2)].into());
        assert_eq!(sent::<_, Counts>(&counts), counts);
        let tagged = Tagged::Counts { by_id: [(1, 2)].into() };
        assert_eq!(sent::<_, Tagged>(&tagged), tagged);
        assert!(!has_warned::<Counts>() && !has_warned::<Tagged>());
        assert_eq!(encode(&counts, Accepted::Json, 100).unwrap(), r#"{"1":2}"#);
        assert!(has_warned::<Counts>());
    }

    #[test]
    fn a_message_that_no_format_keeps_is_json() {
        assert_eq!(encode(&Some(None::<i16>), Accepted::JsonOrCbor, 100).unwrap(), "null");
        assert!(has_warned::<Option<Option<i16>>>());
    }

    #[test]
    fn a_dropped_field_is_found_at_any_depth() {
        assert_dropped(&json!({"Ask": {"a": 1, "b": false}}), &json!({"Ask": {"a": 1}}), Some("Ask.b"));
        let sent = json!({"lines": [{"type": "A", "note": 1}, {"type": "B", "note": 1}]});
        assert_dropped(&sent, &json!({"lines": [{"type": "A", "note": 1}, {"type": "B"}]}), Some("lines.note"));
        let by_id = |fields| BTreeMap::from([(7, fields)]);
        assert_dropped(&by_id(json!({"a": 1})), &by_id(json!({})), Some("7.a"));
        assert_dropped(&json!({"é".repeat(500): 1}), &json!({}), Some(&"é".repeat(100)));
    }

    #[test]
    fn nulls_order_values_and_the_format_are_no_loss() {
        assert_dropped(&json!({"a": 1, "b": null}), &json!({"c": 2, "a": 1.0}), None);
        assert_dropped(&json!([{"a": 1}, {"b": 1}]), &json!([{"b": 1}, {"a": 1}]), None);
        let address = IpAddr::from([10, 0, 0, 1]);
        let message = (address, BTreeMap::from([(address, json!({"a": address}))]));
        assert_dropped(&message.0, &message.0, None);
        assert_dropped(&message.1, &message.1, None);
        assert_dropped(&message, &message, None);
        assert_eq!(dropped_field(b"{", b"{}"), None);
    }
}
