//! Shows an encoded value as JSON, for operators.

use bytes::Bytes;
use ciborium::Value as Cbor;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value as Json;

use super::format::{Format, decode};

/// The tags of integers that exceed 64 bits (RFC 8949, section 3.4.3).
const BIG_POSITIVE: u64 = 2;
const BIG_NEGATIVE: u64 = 3;

/// Converts a value without knowing its type. What JSON lacks becomes a string: a map key that is none, a number that is not finite,
/// and an integer beyond 64 bits.
pub(crate) fn of(encoded: &[u8]) -> Result<Json, String> {
    match Format::of(encoded) {
        Some(Format::Json) => decode(encoded),
        _ => decode(encoded).map(convert),
    }
}

/// Encodes a `T` again as JSON, in which types such as addresses and UUIDs are readable. Returns `None` if that would lose a number.
pub(crate) fn readable<T: Serialize + DeserializeOwned>(encoded: &[u8], value: &T) -> Option<Bytes> {
    fits(encoded).then(|| Format::Json.encode(value).ok())?
}

fn fits(encoded: &[u8]) -> bool {
    Format::of(encoded) == Some(Format::Cbor) && decode(encoded).is_ok_and(|value| has_only_json_numbers(&value))
}

fn has_only_json_numbers(value: &Cbor) -> bool {
    match value {
        Cbor::Float(number) => number.is_finite(),
        Cbor::Integer(number) => serde_json::Number::from_i128((*number).into()).is_some(),
        Cbor::Tag(..) => false,
        Cbor::Array(items) => items.iter().all(has_only_json_numbers),
        Cbor::Map(entries) => entries.iter().all(|(_, value)| has_only_json_numbers(value)),
        _ => true,
    }
}

fn convert(value: Cbor) -> Json {
    match value {
        Cbor::Bool(flag) => flag.into(),
        Cbor::Text(text) => text.into(),
        Cbor::Bytes(bytes) => bytes.into(),
        Cbor::Float(number) if number.is_finite() => number.into(),
        Cbor::Float(number) => number.to_string().into(),
        Cbor::Integer(number) => {
            let number = i128::from(number);
            serde_json::Number::from_i128(number).map_or_else(|| number.to_string().into(), Json::Number)
        }
        Cbor::Array(items) => items.into_iter().map(convert).collect(),
        Cbor::Map(entries) => entries.into_iter().map(|(key, value)| (key_text(key), convert(value))).collect(),
        Cbor::Tag(tag, inner) => big_integer(tag, &inner).map_or_else(|| convert(*inner), Json::String),
        _ => Json::Null,
    }
}

fn key_text(key: Cbor) -> String {
    match convert(key) {
        Json::String(text) => text,
        other => other.to_string(),
    }
}

fn big_integer(tag: u64, digits: &Cbor) -> Option<String> {
    let digits = digits.as_bytes().filter(|digits| digits.len() <= size_of::<u128>())?;
    let number = digits.iter().fold(0, |number, digit| number << 8 | u128::from(*digit));
    match tag {
        BIG_POSITIVE => Some(number.to_string()),
        BIG_NEGATIVE => Some(format!("-{}", number.checked_add(1)?)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, net::Ipv4Addr};

    use serde_json::json;

    use super::*;

    fn shown<T: Serialize + DeserializeOwned + Send>(value: &T) -> Json {
        let encoded = Format::Cbor.encode(value).unwrap();
        of(&readable(&encoded, value).unwrap_or(encoded)).unwrap()
    }

    #[test]
    fn what_json_lacks_becomes_a_string() {
        assert_eq!(shown(&BTreeMap::from([((1, 2), 3)])), json!({ "[1,2]": 3 }));
        assert_eq!(shown(&(f64::NAN, 1.5)), json!(["NaN", 1.5]));
        assert_eq!(shown(&(u128::MAX, i128::MIN, 7)), json!([u128::MAX.to_string(), i128::MIN.to_string(), 7]));
    }

    #[test]
    fn a_known_type_has_its_readable_form() {
        assert_eq!(shown(&Ipv4Addr::LOCALHOST), json!("127.0.0.1"));
    }
}
