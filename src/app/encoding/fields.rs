//! Lists the fields and enum variants that a value's type knows, so that two nodes can tell whose type has more.
//!
//! The encoded bytes cannot tell that: they lack what `skip_serializing_if` omits, and a map looks like a struct. A serializer sees
//! both differences. Durable actors store the result, so the hashes must not change.

use std::{
    collections::BTreeMap,
    fmt::Error,
    hash::Hasher,
    panic::{AssertUnwindSafe, catch_unwind},
};

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer, ser};
use siphasher::sip::SipHasher13;

/// Below this depth, only a field's own name counts. A tree would otherwise have as many paths as nodes.
const DEPTH_MAX: u8 = 6;
/// Further paths share this many counters. Only a flattened map has so many.
const PATHS_MAX: usize = 2_048;

/// The hash of each field's path and how often it occurs, as sorted pairs of big-endian `u32`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fields(Bytes);

impl Fields {
    pub(crate) fn of(value: &impl Serialize) -> Self {
        Self::from_counts(Findings::of(value).counts)
    }

    fn from_counts(mut counts: BTreeMap<u32, u32>) -> Self {
        if counts.len() > PATHS_MAX {
            for (path, count) in std::mem::take(&mut counts) {
                *counts.entry(path % PATHS_MAX as u32).or_default() += count;
            }
        }
        Self(counts.into_iter().flat_map(<[u32; 2]>::from).flat_map(u32::to_be_bytes).collect())
    }

    /// Returns whether these include all of `other`.
    pub(crate) fn include(&self, other: &Self) -> bool {
        let mut own = self.pairs();
        other.pairs().all(|(path, count)| own.find(|pair| pair.0 == path).is_some_and(|pair| pair.1 >= count))
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.0.len()
    }

    fn pairs(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.0.as_chunks::<8>().0.iter().map(|pair| pair.split_at(4))
    }
}

/// Returns whether `value` has a NaN or an infinity.
pub(super) fn has_non_finite(value: &impl Serialize) -> bool {
    Findings::of(value).has_non_finite
}

#[derive(Default)]
struct Findings {
    counts: BTreeMap<u32, u32>,
    has_non_finite: bool,
}

impl Findings {
    fn of(value: &impl Serialize) -> Self {
        let mut findings = Self::default();
        // Encoding the value reports the same error.
        let _ = catch_unwind(AssertUnwindSafe(|| value.serialize(Walk::new(&mut findings, 0, 0))));
        findings
    }
}

/// The serializer at one place in a value.
struct Walk<'a> {
    findings: &'a mut Findings,
    path: u64,
    depth: u8,
    /// The position within a tuple struct.
    index: u32,
    /// The latest key, if this map is a struct with flattened fields.
    flattened: Option<Vec<u8>>,
}

impl<'a> Walk<'a> {
    fn new(findings: &'a mut Findings, path: u64, depth: u8) -> Self {
        Self { findings, path, depth, index: 0, flattened: None }
    }

    fn here(&mut self) -> Walk<'_> {
        Walk::new(self.findings, self.path, self.depth)
    }

    /// Counts a field or variant, and moves into it.
    fn enter(self, name: impl AsRef<[u8]>) -> Self {
        let mut hasher = SipHasher13::new_with_keys(self.path, 0);
        hasher.write(name.as_ref());
        let path = hasher.finish();
        *self.findings.counts.entry(path as u32).or_default() += 1;
        if self.depth < DEPTH_MAX { Self::new(self.findings, path, self.depth + 1) } else { self }
    }
}

macro_rules! scalars {
    ($($method:ident: $type:ty),*) => {
        $(fn $method(self, _: $type) -> Result<(), Error> {
            Ok(())
        })*
    };
}

impl Serializer for Walk<'_> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    scalars!(serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64, serialize_i128: i128);
    scalars!(serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64, serialize_u128: u128);
    scalars!(serialize_bool: bool, serialize_char: char, serialize_str: &str, serialize_bytes: &[u8]);
    scalars!(serialize_unit_struct: &'static str);

    fn serialize_f32(self, value: f32) -> Result<(), Error> {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Result<(), Error> {
        self.findings.has_non_finite |= !value.is_finite();
        Ok(())
    }

    fn serialize_none(self) -> Result<(), Error> {
        Ok(())
    }

    fn serialize_unit(self) -> Result<(), Error> {
        Ok(())
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Result<(), Error> {
        value.serialize(self)
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Result<(), Error> {
        self.enter(variant).serialize_unit()
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        variant: &str,
        value: &T,
    ) -> Result<(), Error> {
        value.serialize(self.enter(variant))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_tuple_variant(self, _: &str, _: u32, variant: &str, _: usize) -> Result<Self, Error> {
        Ok(self.enter(variant))
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Self, Error> {
        // Real maps know their length.
        Ok(Self { flattened: length.is_none().then(Vec::new), ..self })
    }

    fn serialize_struct(self, _: &str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    fn serialize_struct_variant(self, _: &str, _: u32, variant: &str, _: usize) -> Result<Self, Error> {
        Ok(self.enter(variant))
    }
}

/// Implements several of serde's traits for compound values with the same methods.
macro_rules! compound {
    ($first:ident, $second:ident { $($methods:item)* }) => {
        compound!($first { $($methods)* });
        compound!($second { $($methods)* });
    };
    ($name:ident { $($methods:item)* }) => {
        impl ser::$name for Walk<'_> {
            type Ok = ();
            type Error = Error;

            $($methods)*

            fn end(self) -> Result<(), Error> {
                Ok(())
            }
        }
    };
}

compound!(SerializeSeq, SerializeTuple {
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        value.serialize(self.here())
    }
});

compound!(SerializeTupleStruct, SerializeTupleVariant {
    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let name = self.index.to_be_bytes();
        self.index += 1;
        value.serialize(self.here().enter(name))
    }
});

compound!(SerializeStruct, SerializeStructVariant {
    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &str, value: &T) -> Result<(), Error> {
        value.serialize(self.here().enter(name))
    }

    fn skip_field(&mut self, name: &str) -> Result<(), Error> {
        self.here().enter(name).serialize_unit()
    }
});

compound!(SerializeMap {
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        if let Some(name) = &mut self.flattened {
            *name = serde_json::to_string(key).unwrap_or_default().trim_matches('"').into();
        }
        key.serialize(self.here())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        match self.flattened.as_mut().map(std::mem::take) {
            Some(name) => value.serialize(self.here().enter(name)),
            None => value.serialize(self.here()),
        }
    }
});

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default, Serialize)]
    struct Old {
        id: u8,
    }

    #[derive(Default, Serialize)]
    struct New {
        id: u8,
        #[serde(skip_serializing_if = "Option::is_none")]
        note: Option<u8>,
    }

    #[derive(Serialize)]
    struct Flat<T> {
        #[serde(flatten)]
        inner: T,
    }

    #[test]
    fn a_field_counts_even_if_it_is_skipped_or_nested_but_the_key_of_a_map_does_not() {
        let old = Fields::of(&BTreeMap::from([("a", vec![Old::default()])]));
        let new = Fields::of(&BTreeMap::from([("b", vec![New::default()])]));
        assert!(new.include(&old) && !old.include(&new));
        assert_eq!(Fields::of(&New::default()), Fields::of(&Flat { inner: New { id: 1, note: Some(1) } }));
    }

    #[test]
    fn the_hashes_are_pinned() {
        assert_eq!(hex::encode(Fields::of(&Ok::<_, ()>(Old::default())).0), "0e0611d40000000189b4f4dc00000001");
    }
}
