//! The encoding of requests and replies: JSON wherever that carries the value well, and otherwise CBOR.
//!
//! JSON comes first because it tolerates more changes of a type, such as an address that becomes a string. It cannot carry NaN,
//! infinities or compound map keys. It also makes bytes four times as large, and has to look at each character of a text.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    format::{USUAL_JSON_DEPTH_MAX, without_panic},
    paths,
    plain::{JSON_BYTES_PER_BYTE, Plain},
    round_trip::{Decoder, Fidelity, Original},
    value::{self, Format},
};

/// Byte strings that would take this size in JSON are sent in CBOR. So are the strings of a [`Plain`] message, which
/// both formats preserve.
const BULK_BYTES_MIN: usize = 256;
/// Leaves room for the envelope of a plain message.
const ENVELOPE_BYTES: usize = 128;

/// Encodes `message` within `bytes_max`, so that it is decoded unchanged. An error is a sentence without its subject.
pub(crate) fn encode<T: Serialize + DeserializeOwned + Send>(message: &T, bytes_max: usize) -> Result<Bytes, String> {
    encode_as::<T>(message, None, bytes_max).map(Bytes::from)
}

/// Like [`encode`], for a message that is decoded as `T`, such as one that borrows its parts. With `plain`, the message has only numbers,
/// strings and bytes inside this crate's own envelopes, so the round-trip check is skipped.
pub(crate) fn encode_as<T: Serialize + DeserializeOwned + Send>(
    message: &impl Serialize,
    plain: Option<Plain>,
    bytes_max: usize,
) -> Result<Vec<u8>, String> {
    let to_json = || without_panic(|| serde_json::to_vec(message).map_err(|error| error.to_string()));
    let encoded = match plain {
        Some(Plain { bulk_bytes }) if bulk_bytes >= BULK_BYTES_MIN => {
            Format::Cbor.encode_with_capacity(message, bulk_bytes.min(bytes_max) + ENVELOPE_BYTES)
        }
        Some(_) => to_json(),
        None => return choose(&Original::enveloped::<T>(message), &to_json, bytes_max),
    };
    within_limit(encoded.map_err(|error| unencodable(&error))?, bytes_max)
}

fn choose(
    message: &Original<'_>,
    to_json: &dyn Fn() -> Result<Vec<u8>, String>,
    bytes_max: usize,
) -> Result<Vec<u8>, String> {
    message.check_depth().map_err(|error| unencodable(&error))?;
    let digest = message.digest();
    let has_bulk = JSON_BYTES_PER_BYTE * digest.binary_bytes >= BULK_BYTES_MIN;
    if has_bulk
        && let Ok((cbor, Fidelity::Same)) = message.encode_checked(Format::Cbor, None)
        && cbor.len() <= bytes_max
    {
        return Ok(cbor.into());
    }
    let json = to_json().map_err(|error| format!("cannot be serialized: {error}"));
    let is_json_fit = !digest.has_non_finite && digest.depth <= USUAL_JSON_DEPTH_MAX;
    let check_json = |json: &Vec<u8>| message.check(Format::Json, json);
    if json.as_ref().is_ok_and(|json| is_json_fit && json.len() <= bytes_max && check_json(json) == Ok(Fidelity::Same))
    {
        return json;
    }
    let cbor = message.encode_checked(Format::Cbor, None);
    let in_json = json.as_ref().ok().map(check_json);
    match (cbor, in_json) {
        (Ok((cbor, Fidelity::Same)), _) if cbor.len() <= bytes_max => Ok(cbor.into()),
        (_, Some(Ok(Fidelity::Same))) => within_limit(json?, bytes_max),
        (Ok((cbor, Fidelity::Same)), _) => within_limit(cbor.into(), bytes_max),
        (Ok((cbor, Fidelity::Changed)), _) => Err(unencodable(&message.describe_change(Format::Cbor, &cbor[1..]))),
        (Err(_), Some(Ok(Fidelity::Changed))) => Err(unencodable(&message.describe_change(Format::Json, &json?))),
        (Err(_), Some(Err(error))) => Err(format!("cannot be decoded by its own type: {error}")),
        (Err(_), None) => json,
    }
}

fn unencodable(reason: &str) -> String {
    format!("cannot be encoded: {reason}")
}

fn within_limit(bytes: Vec<u8>, bytes_max: usize) -> Result<Vec<u8>, String> {
    if bytes.len() > bytes_max {
        return Err(format!("has {} bytes, but the limit is {bytes_max}", bytes.len()));
    }
    Ok(bytes)
}

pub(crate) fn decode<T: DeserializeOwned + Send>(encoded: &[u8]) -> Result<T, String> {
    if is_cbor(encoded) { value::decode_changed(encoded) } else { Format::Json.decode(encoded) }
}

/// Fails if `T` drops a field that is not null in `sent`. `decoded` is what `T` has made of it.
///
/// The error leaves out the first `envelope` names of the field's path.
pub(crate) fn require_all_fields<T: Serialize + DeserializeOwned + Send>(
    sent: &[u8],
    decoded: &impl Serialize,
    envelope: usize,
) -> Result<(), String> {
    let reader = Decoder::of::<T>();
    if is_cbor(sent) {
        let again = Format::Cbor.encode_with_capacity(decoded, sent.len()).ok();
        return require_same_fields(sent, again.as_ref().map(|again| &again[1..]), reader, envelope);
    }
    require_same_fields(sent, serde_json::to_vec(decoded).ok().as_deref(), reader, envelope)
}

fn require_same_fields(sent: &[u8], again: Option<&[u8]>, reader: Decoder, envelope: usize) -> Result<(), String> {
    let (format, body) = if is_cbor(sent) { (Format::Cbor, &sent[1..]) } else { (Format::Json, sent) };
    let Some(path) = paths::dropped(format, body, again, reader) else { return Ok(()) };
    let field = paths::printable(path.get(envelope..).unwrap_or_default());
    Err(format!("it has the field `{field}`, which this node's type lacks; repeat it after the deployment"))
}

/// No JSON text starts with the byte that marks CBOR.
pub(crate) fn is_cbor(encoded: &[u8]) -> bool {
    Format::of(encoded) == Some(Format::Cbor)
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashSet};

    use serde::Deserialize;
    use serde_json::{Value, json};

    use super::*;

    /// Returns the field of `sent` that `T` drops, which must be the same in both formats.
    #[track_caller]
    fn dropped<T: Serialize + DeserializeOwned + Send>(sent: &Value) -> Option<String> {
        let encodings = [serde_json::to_vec(sent).unwrap().into(), Format::Cbor.encode(sent).unwrap()];
        let [json, cbor] = encodings.map(|sent: Bytes| require_all_fields::<T>(&sent, &decode::<T>(&sent).unwrap(), 0));
        assert_eq!(json, cbor);
        json.err().map(|error| error.split('`').nth(1).unwrap().to_owned())
    }

    fn sent<T: Serialize + DeserializeOwned + Send, U: DeserializeOwned + Send>(message: &T) -> U {
        decode(&encode(message, 256 << 10).unwrap()).unwrap()
    }

    #[derive(PartialEq, Eq, Hash, Serialize, Deserialize)]
    struct Line {
        #[serde(alias = "quantity")]
        count: u8,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        tags: Vec<u8>,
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
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        #[serde(untagged)]
        enum Counts {
            ByName(BTreeMap<String, u8>),
            ById(BTreeMap<u8, u8>),
        }
        #[derive(Debug, PartialEq, Serialize, Deserialize)]
        #[serde(tag = "type")]
        enum Tagged {
            Counts { by_id: BTreeMap<u8, u8> },
        }
        let counts = Counts::ById([(1, 2)].into());
        assert_eq!(sent::<_, Counts>(&counts), counts);
        let tagged = Tagged::Counts { by_id: [(1, 2)].into() };
        assert_eq!(sent::<_, Tagged>(&tagged), tagged);
    }

    #[test]
    fn bytes_travel_as_bytes_but_an_id_does_not_count_as_such() {
        let picture = Bytes::from(vec![200; 10_240]);
        assert!(encode(&vec![picture.clone()], 1 << 20).unwrap().len() < 10_250);
        assert!(encode_as::<Bytes>(&picture, Plain::of(&picture), 1 << 20).unwrap().len() < 10_250);
        assert_eq!(sent::<_, Vec<u8>>(&picture), picture);
        assert!(!is_cbor(&encode(&vec![std::net::Ipv6Addr::LOCALHOST; 100], 1 << 20).unwrap()));
    }

    #[test]
    fn a_long_text_may_become_a_type_that_is_read_from_text() {
        let digits = "0".repeat(300);
        let encoded = encode_as::<(String, String)>(&("::1", &digits), Plain::of(&digits), 1_000).unwrap();
        assert!(is_cbor(&encoded));
        assert_eq!(decode(&encoded), Ok((std::net::Ipv6Addr::LOCALHOST, Bytes::from(digits))));
    }

    #[test]
    fn a_message_that_no_format_keeps_is_an_error() {
        let error = encode(&Ok::<_, u8>(Some(None::<i16>)), 100).unwrap_err();
        assert!(error.contains("Option<core::option::Option<i16>>") && error.contains("`Some(None)`"), "{error}");
    }

    #[test]
    fn a_message_that_is_too_deep_for_a_usual_json_decoder_is_cbor() {
        let nested = |depth| (0..depth).fold(json!(1), |inner, _| Value::Array(vec![inner]));
        serde_json::from_slice::<Value>(&encode(&nested(127), 1_000).unwrap()).unwrap();
        assert!(is_cbor(&encode(&nested(128), 1_000).unwrap()));
        assert_eq!(sent::<_, Value>(&nested(520)), nested(520));
        assert!(encode(&nested(521), 1_000).unwrap_err().contains("512 levels"));
    }

    #[test]
    fn a_dropped_field_is_found_at_any_depth() {
        #[derive(Serialize, Deserialize)]
        #[serde(tag = "type")]
        enum Item {
            Gift { note: u8 },
            Plain {},
        }
        let sent = json!({"Ok": {"count": 1, "rush": false}});
        assert_eq!(dropped::<Result<Line, ()>>(&sent).unwrap(), "Ok.rush");
        let sent = json!([{"type": "Gift", "note": 1}, {"type": "Plain", "note": 1}]);
        assert_eq!(dropped::<Vec<Item>>(&sent).unwrap(), "note");
        assert_eq!(dropped::<BTreeMap<String, Line>>(&json!({"7": {"quantity": 1, "a": 1}})).unwrap(), "7.a");
        assert_eq!(dropped::<Line>(&json!({"count": 1, "é".repeat(500): 1})).unwrap(), "é".repeat(100));
    }

    #[test]
    fn nulls_order_aliases_and_omitted_defaults_are_no_loss() {
        assert_eq!(dropped::<Line>(&json!({"count": 1, "rush": null})), None);
        assert_eq!(dropped::<HashSet<Line>>(&(0..50).map(|count| json!({"count": count})).collect()), None);
        assert_eq!(dropped::<Vec<Line>>(&json!([{"quantity": 0, "tags": []}, {"quantity": 1, "tags": [1]}])), None);
        let many = Value::Object((0..5_000).map(|id| (id.to_string(), json!({"quantity": 1}))).collect());
        assert_eq!(dropped::<BTreeMap<String, Line>>(&many), None);
    }
}
