//! The encoding of requests and replies: JSON wherever that carries the value, and otherwise CBOR.
//!
//! JSON comes first because it tolerates more changes of a type, such as an address that becomes a string, and all releases read
//! it. It cannot carry NaN, infinities or compound map keys, and makes bytes four times as large.

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    fields::has_non_finite,
    value::{self, Format},
};

/// What the receiver can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Accepted {
    Json,
    JsonOrCbor,
}

/// Encodes `message` within `bytes_max`. An error is a sentence without its subject.
pub(crate) fn encode<T: Serialize + DeserializeOwned>(
    message: &T,
    accepted: Accepted,
    bytes_max: usize,
) -> Result<Bytes, String> {
    encode_as::<T>(message, accepted, bytes_max)
}

/// Like [`encode`], for a message that is decoded as `T`, such as one that borrows its parts.
pub(crate) fn encode_as<T: DeserializeOwned>(
    message: &impl Serialize,
    accepted: Accepted,
    bytes_max: usize,
) -> Result<Bytes, String> {
    let within_limit = |bytes: Bytes| match bytes.len() {
        length if length > bytes_max => Err(format!("has {length} bytes, but the limit is {bytes_max}")),
        _ => Ok(bytes),
    };
    let json = serde_json::to_vec(message)
        .map_err(|error| format!("cannot be serialized: {error}"))
        .map(Bytes::from)
        .and_then(within_limit);
    if accepted == Accepted::Json || (json.is_ok() && !has_non_finite(message)) {
        return json;
    }
    match value::encode_as::<T>(message) {
        Ok(cbor) if is_cbor(&cbor) => within_limit(cbor),
        _ => json,
    }
}

pub(crate) fn decode<T: DeserializeOwned>(encoded: &[u8]) -> Result<T, String> {
    if is_cbor(encoded) {
        value::decode_changed(encoded)
    } else {
        serde_json::from_slice(encoded).map_err(|error| error.to_string())
    }
}

/// No JSON text starts with the byte that marks CBOR.
pub(crate) fn is_cbor(encoded: &[u8]) -> bool {
    Format::of(encoded) == Some(Format::Cbor)
}

#[cfg(test)]
mod tests {
    use super::*;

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
}
