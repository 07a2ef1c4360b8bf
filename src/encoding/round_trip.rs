//! Checks that an encoding keeps a value: it decodes a copy, and compares the [digests](Digest) of the two.

use std::any::type_name;

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    digest::{self, Digest, PartDigest},
    format::{self, DEPTH_MAX, ENVELOPED_DEPTH_MAX, Format, USUAL_BYTES},
    walk::Walkable,
};

/// How many decoded copies must agree on a different order before the encoding counts as changing the order. A list or a string that is
/// filled from a hash table has a random order in each copy.
const ORDER_TRIALS: usize = 24;

trait Encodable: Walkable {
    fn encode(&self, format: Format, capacity: usize) -> Result<Bytes, String>;
}

impl<T: Serialize> Encodable for T {
    fn encode(&self, format: Format, capacity: usize) -> Result<Bytes, String> {
        format.encode_with_capacity(self, capacity).map(Bytes::from)
    }
}

/// What a decoder makes of an encoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fidelity {
    Same,
    Changed,
}

/// Decodes a body, and shows the copy to a function.
type WithCopy = fn(Format, &[u8], &mut dyn FnMut(&dyn Walkable)) -> Result<(), String>;

/// The decoder of a type.
#[derive(Clone, Copy)]
pub(super) struct Decoder(WithCopy);

impl Decoder {
    pub(super) fn of<T: Serialize + DeserializeOwned + Send>() -> Self {
        Self(|format, body, look| format.decode::<T>(body).map(|copy| look(&copy)))
    }

    pub(super) fn digest(self, format: Format, body: &[u8]) -> Result<Digest, String> {
        let mut digest = Digest::default();
        self.0(format, body, &mut |copy| digest = Digest::of(copy))?;
        Ok(digest)
    }
}

/// An encoding that can be decoded, but perhaps to another value.
pub(crate) struct BestEncoding {
    pub(crate) bytes: Bytes,
    /// What it changes.
    pub(crate) change: Option<String>,
}

/// A value that is to be encoded, without its type.
pub(crate) struct Original<'a> {
    value: &'a dyn Encodable,
    digest: Digest,
    /// The name of the application's type. It is `None` for a request or a reply, where it would only name the envelope.
    type_name: Option<&'static str>,
    decoder: Decoder,
}

impl<'a> Original<'a> {
    pub(crate) fn new<T: Serialize + DeserializeOwned + Send>(value: &'a T) -> Self {
        Self { value, digest: Digest::of(value), type_name: Some(type_name::<T>()), decoder: Decoder::of::<T>() }
    }

    /// Takes a request or a reply with its envelope, which is decoded as `T`.
    pub(super) fn enveloped<T: Serialize + DeserializeOwned + Send>(value: &'a impl Serialize) -> Self {
        Self { value, digest: Digest::of(value), type_name: None, decoder: Decoder::of::<T>() }
    }

    pub(crate) fn digest(&self) -> Digest {
        self.digest
    }

    pub(super) fn value(&self) -> &dyn Walkable {
        self.value
    }

    pub(super) fn check_depth(&self) -> Result<(), String> {
        let limit = if self.type_name.is_some() { DEPTH_MAX } else { ENVELOPED_DEPTH_MAX };
        if self.digest.depth > limit {
            return Err(format!("it is nested more than {DEPTH_MAX} levels deep"));
        }
        Ok(())
    }

    /// Encodes the value without decoding it.
    pub(crate) fn encode_in(&self, format: Format) -> Result<Bytes, String> {
        self.check_depth()?;
        self.value.encode(format, USUAL_BYTES)
    }

    /// Like [`Self::encode_in`], with the format of an `earlier` encoding, and with room for a little more than that.
    pub(crate) fn encode_like(&self, earlier: &[u8]) -> Result<Bytes, String> {
        self.check_depth()?;
        let (format, _) = format::split(earlier)?;
        self.value.encode(format, earlier.len() + earlier.len() / 8 + USUAL_BYTES / 2)
    }

    /// Encodes the value in the first format that keeps it. `draft` is a result of [`Self::encode_in`], which then is not repeated.
    pub(crate) fn encode(&self, draft: Option<&Bytes>) -> Result<Bytes, String> {
        let BestEncoding { bytes, change } = self.encode_best(draft)?;
        change.map_or(Ok(bytes), Err)
    }

    /// Like [`Self::encode`], but if no format keeps the value, this takes the first that can be decoded.
    pub(crate) fn encode_best(&self, draft: Option<&Bytes>) -> Result<BestEncoding, String> {
        let cbor = self.encode_checked(Format::Cbor, draft);
        if let Ok((bytes, Fidelity::Same)) = cbor {
            return Ok(BestEncoding { bytes, change: None });
        }
        let json = self.encode_checked(Format::Json, draft);
        if let Ok((bytes, Fidelity::Same)) = json {
            return Ok(BestEncoding { bytes, change: None });
        }
        let (bytes, _) = cbor.or_else(|error| json.map_err(|_| error))?;
        let (format, body) = format::split(&bytes)?;
        let change = Some(self.describe_change(format, body));
        Ok(BestEncoding { bytes, change })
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
        let copy = self.decoder.digest(format, body)?;
        if copy.content == self.digest.content && copy.promised_order == self.digest.promised_order {
            return Ok(Fidelity::Same);
        }
        if copy.content != self.digest.content && !self.differs_only_in_text_order(format, body) {
            return Ok(Fidelity::Changed);
        }
        for _ in 1..ORDER_TRIALS {
            let again = self.decoder.digest(format, body)?;
            if (again.content, again.promised_order) != (copy.content, copy.promised_order) {
                return Ok(Fidelity::Same);
            }
        }
        Ok(Fidelity::Changed)
    }

    fn differs_only_in_text_order(&self, format: Format, body: &[u8]) -> bool {
        let mut copy = None;
        let _ = self.decoder.0(format, body, &mut |value| copy = Some(digest::without_text_order(value)));
        copy == Some(digest::without_text_order(self.value))
    }

    /// Names the part of this value that `body` does not keep, and the likely cause.
    pub(super) fn describe_change(&self, format: Format, body: &[u8]) -> String {
        let mut copy = Vec::new();
        let _ = self.decoder.0(format, body, &mut |value| copy = digest::parts(value));
        let whole = self.type_name.unwrap_or("it");
        let named = |part: PartDigest| match part.type_name.trim_start_matches('&') {
            // A skipped field has no type, and one with `serialize_with` a generated one.
            type_name if type_name.is_empty() || type_name.contains("__SerializeWith") => format!("`{}`", part.name),
            type_name => format!("`{}` ({type_name})", part.name),
        };
        let subject = match (digest::changed_part(&digest::parts(self.value), &copy), self.type_name) {
            (None, _) => whole.to_owned(),
            (Some(part), _) if part.name.is_empty() => part.type_name.trim_start_matches('&').to_owned(),
            (Some(part), None) => named(part),
            (Some(part), Some(_)) => format!("{} of {whole}", named(part)),
        };
        let cause = if self.digest.has_null_in_some {
            "`Some(None)` and `Some(())` become `None`, so use an enum for those"
        } else {
            "look for an untagged variant that an earlier one matches, a flattened option, or a field that is not decoded as it is serialized"
        };
        format!("{subject} would be decoded as another value; {cause}")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use serde::{Deserialize, Deserializer, Serializer};
    use serde_json::Value;

    use super::*;
    use crate::encoding::{message, value};

    fn is_carried<T: Serialize + DeserializeOwned + Send>(value: &T) -> bool {
        value::encode(value).is_ok() && message::encode(value, usize::MAX).is_ok()
    }

    #[derive(Serialize, Deserialize)]
    struct Optional {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        extra: Option<Value>,
    }

    #[derive(Serialize, Deserialize)]
    struct Flattened {
        #[serde(flatten)]
        inner: Optional,
    }

    #[test]
    fn a_json_null_is_no_error_in_a_field_that_none_would_skip() {
        assert!(is_carried(&Optional { extra: Some(Value::Null) }));
        assert!(is_carried(&Flattened { inner: Optional { extra: Some(Value::Null) } }));
    }

    struct Scopes(HashSet<String>);

    impl Serialize for Scopes {
        fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
            to.serialize_str(&Vec::from_iter(self.0.iter().map(String::as_str)).join(" "))
        }
    }

    impl<'de> Deserialize<'de> for Scopes {
        fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
            Ok(Self(String::deserialize(from)?.split(' ').map(Into::into).collect()))
        }
    }

    #[test]
    fn a_text_may_have_the_order_of_a_hash_table() {
        let scopes = || Scopes((0..8).map(|number| format!("scope{number}")).collect());
        assert!(is_carried(&scopes()));
        assert!(!is_carried(&(scopes(), Some(None::<u8>))));
    }

    #[test]
    fn the_surplus_element_of_a_tuple_is_not_read_as_the_next_value() {
        let encoded = value::encode(&((1, 2, 3), 99)).unwrap();
        assert!(value::decode_changed::<((u8, u8), u8)>(&encoded).is_err());
    }
}
