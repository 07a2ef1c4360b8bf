//! The identity of a key, and what decoding does to it.

use std::io;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use smallvec::SmallVec;

use super::error::CacheError;
use crate::{
    app::encoding::{
        json,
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
        self.0.extend(bytes);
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

/// Returns whether `K` keeps all data of a peer's key. If not, this node would load the value of another key.
pub(super) fn is_understood<K: Serialize + DeserializeOwned>(encoded: &[u8]) -> bool {
    encode_again::<K>(encoded).is_some_and(|again| value::contains(&again, encoded))
}

/// Returns whether a copy of this key has the same bytes.
pub(super) fn is_stable<K: Serialize + DeserializeOwned>(encoded: &[u8]) -> bool {
    encode_again::<K>(encoded).is_some_and(|again| again == encoded)
}

fn encode_again<K: Serialize + DeserializeOwned>(encoded: &[u8]) -> Option<Bytes> {
    Format::of(encoded)?.encode(&value::decode::<K>(encoded).ok()?).ok()
}
