//! The identity of a key, and what decoding does to it.

use std::{
    any::{TypeId, type_name},
    io,
    sync::Arc,
};

use bytes::Bytes;
use serde::Serialize;
use smallvec::SmallVec;

use super::{bounds::CacheKey, error::CacheError};
use crate::{
    encoding::{
        id_shape, json,
        value::{self, Format},
    },
    syntax::printable::{printable, shortened},
};

/// The size limit of an encoded key.
const KEY_BYTES_MAX: usize = 16 << 10;
/// How much of a key an error or a log line quotes.
const KEY_CHARACTERS_SHOWN: usize = 200;
/// The id that stands for all keys. No key is encoded as nothing.
pub(super) const ALL_KEYS: Bytes = Bytes::new();

/// The bytes that identify a key. Short ones stay on the stack, so that a hit does not allocate.
#[derive(Default)]
pub(super) struct KeyId(pub(super) SmallVec<u8, 64>);

impl KeyId {
    pub(super) fn to_bytes(&self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }

    /// Like [`KeyId::of`], but fails if another key may have the same id.
    #[inline]
    pub(super) fn exact<K: CacheKey>(key: &K) -> Result<Self, CacheError> {
        let id = Self::of(key)?;
        if !is_plain::<K>() {
            check_copy(key, &id.0)?;
        }
        Ok(id)
    }

    pub(super) fn of(key: &impl Serialize) -> Result<Self, CacheError> {
        let mut id = Self::default();
        ciborium::into_writer(key, &mut id).map_err(|error| CacheError::Key(error.to_string()))?;
        if id.0.len() > KEY_BYTES_MAX {
            return Err(CacheError::Key(format!("it has {} bytes, but the limit is {KEY_BYTES_MAX}", id.0.len())));
        }
        Ok(id)
    }
}

impl io::Write for KeyId {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.extend_from_slice_copy(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns an encoded key as JSON, for people.
pub(super) fn key_text(encoded: &[u8]) -> String {
    let text = json::of(encoded).map_or_else(|_| "?".to_owned(), |key| key.to_string());
    printable(&shortened(&text, KEY_CHARACTERS_SHOWN))
}

/// Encodes `key` as the argument of a loader. Fails if an equal key may have another id.
pub(super) fn encode<K: CacheKey>(key: &K) -> Result<Bytes, CacheError> {
    let encoded = value::encode(key).map_err(CacheError::Key)?;
    if is_plain::<K>() {
        return Ok(encoded);
    }
    id_shape::of(key, false).map_err(unusable::<K>)?;
    let copy: K = value::decode(&encoded).map_err(CacheError::Key)?;
    if KeyId::of(&copy)?.0 != KeyId::of(key)?.0 {
        return Err(unusable::<K>("a copy of it serializes differently, so an invalidation could miss it"));
    }
    Ok(encoded)
}

/// How the id of a peer's key fits this node's type of keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyShape {
    Own,
    /// No key of this node equals it.
    UnknownVariant,
    /// Its fields differ, so an equal key has another id here.
    Other,
}

pub(super) fn shape_of<K: CacheKey>(id: &[u8]) -> KeyShape {
    match Format::Cbor.decode::<K>(id) {
        Ok(key) if has_id(&key, id) => KeyShape::Own,
        // serde uses this error text for all formats.
        Err(error) if error.contains("unknown variant `") => KeyShape::UnknownVariant,
        _ => KeyShape::Other,
    }
}

/// Returns whether a peer's encoded key has the same id here. If not, this node would load another key, or miss its invalidation.
pub(super) fn is_understood<K: CacheKey>(encoded: &[u8], id: &[u8]) -> bool {
    value::decode::<K>(encoded).is_ok_and(|key| has_id(&key, id))
}

fn has_id(key: &impl Serialize, id: &[u8]) -> bool {
    KeyId::of(key).is_ok_and(|own| own.0[..] == *id)
}

/// Returns whether `K` is a number or a string. The compiler computes that.
#[inline]
fn is_plain<K: 'static>() -> bool {
    macro_rules! is_any {
        ($($plain:ty),*) => { $(TypeId::of::<K>() == TypeId::of::<$plain>())||* };
    }
    is_any!(u8, u16, u32, u64, u128, usize, i8, i16, i32, i64, i128, isize, bool, char, ())
        || is_any!(String, Box<str>, Arc<str>, Bytes, Vec<u8>)
}

/// Fails if `key` has data that its `id` lacks.
fn check_copy<K: CacheKey>(key: &K, id: &[u8]) -> Result<(), CacheError> {
    let is_shared = match Format::Cbor.decode::<K>(id) {
        Ok(copy) if copy == *key => return Ok(()),
        Ok(copy) => has_id(&copy, id),
        Err(_) => false,
    };
    // Some types can only be decoded from JSON, such as an IP address in a flattened struct.
    let json_copy = Format::Json.encode(key).and_then(|json| value::decode::<K>(&json));
    if !is_shared && json_copy.is_ok_and(|copy| copy == *key) {
        return Ok(());
    }
    Err(unusable::<K>(
        "it differs from its decoded copy, so it could get the value of another key; look for a skipped field, \
         an untagged variant that an earlier one matches, `Some(None)` or NaN",
    ))
}

fn unusable<K>(reason: &str) -> CacheError {
    CacheError::Key(format!("{reason} (type {})", type_name::<K>()))
}

#[cfg(test)]
mod tests {
    use std::{
        collections::{BTreeSet, HashSet},
        net::{IpAddr, SocketAddr},
    };

    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    fn is_usable<K: CacheKey>(key: K) -> bool {
        KeyId::exact(&key).and_then(|_| encode(&key)).is_ok()
    }

    #[test]
    fn a_key_is_refused_if_its_id_is_ambiguous_or_unstable() {
        #[derive(PartialEq, Serialize, Deserialize)]
        struct Query(#[serde(skip)] u8, u8);
        #[derive(PartialEq, Serialize, Deserialize)]
        #[serde(untagged)]
        enum Host {
            Address(IpAddr),
        }
        let address = |text: &str| text.parse::<SocketAddr>().unwrap();
        assert!(is_usable(Query(0, 1)) && !is_usable(Query(5, 1)));
        assert!(is_usable(Some(Some(1))) && !is_usable(Some(None::<u8>)));
        assert!(is_usable(BTreeSet::from([1])) && !is_usable(HashSet::from([1])));
        assert!(is_usable(address("[fe80::1]:80")) && !is_usable(address("[fe80::1%3]:80")));
        assert!(is_usable(Host::Address([10, 0, 0, 1].into())));
    }

    #[test]
    fn other_fields_are_another_shape_but_a_new_variant_is_not() {
        #[derive(PartialEq, Serialize, Deserialize)]
        enum Subject {
            Item { id: u8, currency: Option<u8> },
        }
        let shape = |key| shape_of::<Subject>(&KeyId::of(&key).unwrap().0);
        assert_eq!(shape_of::<Subject>(&KeyId::of(&Subject::Item { id: 1, currency: None }).unwrap().0), KeyShape::Own);
        assert_eq!(shape(json!({"Shop": 1})), KeyShape::UnknownVariant);
        for other in [json!({"Item": {"id": 1}}), json!({"Item": {"code": 1}}), json!(1)] {
            assert_eq!(shape(other), KeyShape::Other);
        }
    }
}
