//! Checks that an encoding keeps a value: it decodes a copy, and compares the [digests](Digest) of the two.

use std::{
    any::type_name,
    collections::BTreeSet,
    sync::{Mutex, PoisonError},
};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    digest::Digest,
    format::{self, Format},
    walk::Walkable,
};

/// The number of types that get a warning. Further ones get none.
const WARNED_TYPES_MAX: usize = 256;
/// So many copies must have the same order before it counts as changed. A list that is filled from a hash table has a random one.
const ORDER_TRIALS: usize = 24;

/// The loss is a property of the type, so all nodes in a process share one warning. Only the log depends on this.
static WARNED_TYPES: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());

trait Encodable: Walkable {
    fn encode(&self, format: Format) -> Result<Bytes, String>;
}

impl<T: Serialize> Encodable for T {
    fn encode(&self, format: Format) -> Result<Bytes, String> {
        format.encode(self)
    }
}

/// What a decoder makes of an encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fidelity {
    Same,
    Changed,
}

/// A value that is to be encoded, without its type.
pub(crate) struct Original<'a> {
    value: &'a dyn Encodable,
    digest: Digest,
    type_name: &'static str,
    digest_of_copy: fn(Format, &[u8]) -> Result<Digest, String>,
}

fn digest_of_copy<T: Serialize + DeserializeOwned>(format: Format, body: &[u8]) -> Result<Digest, String> {
    Ok(Digest::of(&format.decode::<T>(body)?))
}

impl<'a> Original<'a> {
    /// Takes a `value` that is decoded as `T`.
    pub(crate) fn new<T: Serialize + DeserializeOwned>(value: &'a impl Serialize) -> Self {
        Self { value, digest: Digest::of(value), type_name: type_name::<T>(), digest_of_copy: digest_of_copy::<T> }
    }

    pub(crate) fn digest(&self) -> Digest {
        self.digest
    }

    pub(super) fn value(&self) -> &dyn Walkable {
        self.value
    }

    /// Encodes the value without a check.
    pub(crate) fn encode_in(&self, format: Format) -> Result<Bytes, String> {
        self.value.encode(format)
    }

    /// Encodes the value in the first format that keeps it, or else with a warning in the first that can be decoded.
    ///
    /// `draft` is a result of [`Self::encode_in`], which then is not repeated.
    pub(crate) fn encode(&self, draft: Option<&Bytes>) -> Result<(Bytes, Fidelity), String> {
        let cbor = self.encode_checked(Format::Cbor, draft);
        if matches!(cbor, Ok((_, Fidelity::Same))) {
            return cbor;
        }
        let json = self.encode_checked(Format::Json, draft);
        if matches!(json, Ok((_, Fidelity::Same))) {
            return json;
        }
        let changed = cbor.or_else(|error| json.map_err(|_| error))?;
        self.warn_of_loss();
        Ok(changed)
    }

    pub(super) fn encode_checked(&self, format: Format, draft: Option<&Bytes>) -> Result<(Bytes, Fidelity), String> {
        let encoded = match draft {
            Some(draft) if Format::of(draft) == Some(format) => draft.clone(),
            _ => self.encode_in(format)?,
        };
        let fidelity = self.check(format, &encoded[1..])?;
        Ok((encoded, fidelity))
    }

    /// Returns whether `encoded`, which starts with its format, decodes to this value.
    pub(super) fn is_kept_by(&self, encoded: &[u8]) -> bool {
        format::split(encoded).and_then(|(format, body)| self.check(format, body)) == Ok(Fidelity::Same)
    }

    /// Decodes `body`, and compares the copy with this value.
    pub(super) fn check(&self, format: Format, body: &[u8]) -> Result<Fidelity, String> {
        let copy = (self.digest_of_copy)(format, body)?;
        if copy.content != self.digest.content {
            return Ok(Fidelity::Changed);
        }
        if copy.promised_order == self.digest.promised_order {
            return Ok(Fidelity::Same);
        }
        for _ in 1..ORDER_TRIALS {
            if (self.digest_of_copy)(format, body)?.promised_order != copy.promised_order {
                return Ok(Fidelity::Same);
            }
        }
        Ok(Fidelity::Changed)
    }

    /// Logs once for the type that no format keeps the value.
    pub(super) fn warn_of_loss(&self) {
        let mut warned = WARNED_TYPES.lock().unwrap_or_else(PoisonError::into_inner);
        let is_new = warned.len() < WARNED_TYPES_MAX && warned.insert(self.type_name);
        drop(warned);
        if is_new {
            tracing::warn!(
                r#type = self.type_name,
                "a value does not decode to what was encoded, so other nodes and later loads lose data; \
                 check its type for `Some(None)`, `Some(())`, ambiguous untagged variants and flattened options"
            );
        }
    }
}

#[cfg(test)]
pub(super) fn has_warned<T>() -> bool {
    WARNED_TYPES.lock().unwrap().contains(type_name::<T>())
}
