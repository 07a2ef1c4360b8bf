//! A serializer that writes nothing, and reports the parts of a value to an [`Observer`].
//!
//! An application compiles each serializer again for each of its types. So all analyses of a value share this one, and the
//! observers are not generic.

use std::{
    any::type_name,
    fmt::{Display, Error},
    panic::{AssertUnwindSafe, catch_unwind},
};

use serde::{Serialize, Serializer, ser};

/// Receives a value in the order of its encoding.
///
/// Between `enter` and `leave`, a part has a variant if it is an enum, and then a scalar, a shape with parts, or one inner part.
pub(super) trait Observer {
    fn enter(&mut self, part: Part<'_>, slot: Slot);
    fn leave(&mut self);
    fn variant(&mut self, name: &'static str);
    fn open(&mut self, shape: Shape);
    fn scalar(&mut self, scalar: Scalar<'_>);
    fn is_human_readable(&self) -> bool;

    /// Reports a part that is only a scalar. Most parts are, so an observer may have a shorter way.
    fn leaf(&mut self, part: Part<'_>, slot: Slot, scalar: Scalar<'_>) {
        report_leaf(self, part, slot, scalar);
    }

    /// Returns whether the walk has to end, before it exhausts the stack.
    fn is_too_deep(&self) -> bool {
        false
    }

    /// Reports a field that `skip_serializing_if` omits.
    fn skipped(&mut self, _name: &'static str) {}

    /// Offers the count and size of the numbers in a list. Returns whether that suffices.
    ///
    /// If not, they follow as scalars without `enter` and `leave`, which is several times as fast.
    fn summarize_numbers(&mut self, _count: usize, _size_bytes: usize) -> bool {
        false
    }
}

/// Reports a scalar part in single steps.
pub(super) fn report_leaf(observer: &mut (impl Observer + ?Sized), part: Part<'_>, slot: Slot, scalar: Scalar<'_>) {
    observer.enter(part, slot);
    observer.scalar(scalar);
    observer.leave();
}

/// The role of a value in the enclosing one.
#[derive(Clone, Copy)]
pub(super) enum Part<'a> {
    Root,
    /// The content of a `Some`.
    Some,
    /// The content of the named newtype struct.
    Newtype(&'static str),
    /// The content of a newtype variant.
    Content,
    /// An element of a list or tuple.
    Element,
    /// A field of a tuple struct or tuple variant.
    Position(u32),
    Field(&'static str),
    /// The key of a map, with a function that returns its JSON.
    Key(&'a dyn Fn() -> String),
    Value,
}

/// The Rust value that serde passes for a part. Collections pass references to their elements.
#[derive(Clone, Copy, Default)]
pub(super) struct Slot {
    pub(super) type_name: &'static str,
    pub(super) size_bytes: usize,
    pub(super) address: usize,
}

impl Slot {
    /// Returns the name of the type behind all references and smart pointers. Closing brackets may follow it.
    pub(super) fn target(self) -> &'static str {
        let mut name = self.type_name.trim_start_matches('&');
        while let Some((_, pointee)) = split_pointer(name) {
            name = pointee;
        }
        name
    }

    /// Returns whether this is a constant text, such as the tag of an enum or the name of a flattened field.
    pub(super) fn is_literal(self) -> bool {
        matches!(self.type_name, "str" | "&str")
    }
}

/// Returns the size of a smart pointer's reference counts, and the name of the type that it points to.
pub(super) fn split_pointer(type_name: &str) -> Option<(usize, &str)> {
    let name = type_name.strip_prefix("alloc::")?;
    if let Some(pointee) = name.strip_prefix("boxed::Box<") {
        return Some((0, pointee));
    }
    let pointee = name.strip_prefix("sync::Arc<").or_else(|| name.strip_prefix("rc::Rc<"))?;
    Some((2 * size_of::<usize>(), pointee))
}

/// Returns the name of a type without its module and parameters, such as `HashMap`.
pub(super) fn short_name(type_name: &str) -> &str {
    let end = type_name.bytes().position(|byte| matches!(byte, b'<' | b'>')).unwrap_or(type_name.len());
    let start = type_name[..end].bytes().rposition(|byte| matches!(byte, b':' | b'&')).map_or(0, |place| place + 1);
    &type_name[start..end]
}

/// A value with parts. A list or map has the name of its collection's type, if serde passes that.
#[derive(Clone, Copy)]
pub(super) enum Shape {
    /// A struct, tuple struct or variant, with the name of its type.
    Struct(&'static str),
    Tuple,
    List(Option<&'static str>),
    Map(Option<&'static str>),
    /// A map of unknown length, which is how serde writes a struct with flattened fields.
    Flattened,
}

/// A value without parts.
#[derive(Clone, Copy)]
pub(super) enum Scalar<'a> {
    None,
    /// `()`, or the named unit struct.
    Unit(&'static str),
    /// An integer, `bool` or `char`.
    Integer {
        type_name: &'static str,
        size_bytes: usize,
        bits: u128,
    },
    Float {
        size_bytes: usize,
        value: f64,
    },
    Text(&'a str),
    /// Text that the value has formatted, and need not hold.
    Formatted(&'a str),
    Bytes(&'a [u8]),
}

impl Scalar<'_> {
    pub(super) fn is_null(self) -> bool {
        matches!(self, Self::None | Self::Unit(_))
    }
}

/// A value of any serializable type.
pub(super) trait Walkable {
    fn walk(&self, observer: &mut dyn Observer);
}

impl<T: Serialize> Walkable for T {
    fn walk(&self, observer: &mut dyn Observer) {
        let _ = Parts::new(observer).part(Part::Root, self);
    }
}

/// Reports `value` to `observer`. An error or a panic ends that early; encoding the value reports it.
pub(super) fn observe(value: &dyn Walkable, observer: &mut dyn Observer) {
    let _ = catch_unwind(AssertUnwindSafe(|| value.walk(observer)));
}

/// What an observer gets of a list's elements.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Visit {
    Parts,
    Scalars,
    Nothing,
}

/// The serializer of one value.
struct Walk<'a> {
    observer: &'a mut dyn Observer,
    /// The part that the value is. The numbers of a list have none.
    place: Option<&'a (Part<'a>, Slot)>,
}

/// The serializer of a value's parts.
struct Parts<'a> {
    observer: &'a mut dyn Observer,
    /// The position within a tuple struct.
    index: u32,
}

impl<'a> Walk<'a> {
    fn scalar(self, scalar: Scalar<'_>) -> Result<(), Error> {
        match self.place {
            Some((part, slot)) => self.observer.leaf(*part, *slot, scalar),
            None => self.observer.scalar(scalar),
        }
        Ok(())
    }

    /// Begins a value that is no scalar, with its variant if it has one. [`Parts::leave`] ends it.
    fn enter(self, variant: Option<&'static str>) -> Result<Parts<'a>, Error> {
        if self.observer.is_too_deep() {
            return Err(Error);
        }
        let (part, slot) = self.place.ok_or(Error)?;
        self.observer.enter(*part, *slot);
        if let Some(variant) = variant {
            self.observer.variant(variant);
        }
        Ok(Parts::new(self.observer))
    }

    fn open(self, variant: Option<&'static str>, shape: Shape) -> Result<Parts<'a>, Error> {
        let parts = self.enter(variant)?;
        parts.observer.open(shape);
        Ok(parts)
    }

    /// Reports a value that has one inner part.
    fn wrap<T: Serialize + ?Sized>(
        self,
        variant: Option<&'static str>,
        part: Part<'_>,
        value: &T,
    ) -> Result<(), Error> {
        let mut parts = self.enter(variant)?;
        parts.part(part, value)?;
        parts.leave()
    }
}

impl<'a> Parts<'a> {
    fn new(observer: &'a mut dyn Observer) -> Self {
        Self { observer, index: 0 }
    }

    fn part<T: Serialize + ?Sized>(&mut self, part: Part<'_>, value: &T) -> Result<(), Error> {
        let address = (&raw const *value).addr();
        let slot = Slot { type_name: type_name::<T>(), size_bytes: size_of_val(value), address };
        value.serialize(Walk { observer: self.observer, place: Some(&(part, slot)) })
    }

    fn leave(self) -> Result<(), Error> {
        self.observer.leave();
        Ok(())
    }

    /// Opens a list. Returns how to report its elements.
    fn open_list(&mut self, collection: &'static str, element: &str, count: usize) -> Visit {
        self.observer.open(Shape::List(Some(collection)));
        let size_bytes = match element {
            "&u8" | "&i8" | "&bool" => 1,
            "&u16" | "&i16" => 2,
            "&u32" | "&i32" | "&f32" => 4,
            "&u64" | "&i64" | "&f64" => 8,
            _ => return Visit::Parts,
        };
        if self.observer.summarize_numbers(count, size_bytes) { Visit::Nothing } else { Visit::Scalars }
    }

    fn open_map(&mut self, collection: &'static str, size_hint: (usize, Option<usize>)) {
        let has_length = Some(size_hint.0) == size_hint.1;
        self.observer.open(if has_length { Shape::Map(Some(collection)) } else { Shape::Flattened });
    }
}

macro_rules! integers {
    ($($method:ident: $type:ty),*) => {
        $(fn $method(self, value: $type) -> Result<(), Error> {
            let size_bytes = size_of::<$type>();
            self.scalar(Scalar::Integer { type_name: stringify!($type), size_bytes, bits: value as u128 })
        })*
    };
}

impl<'a> Serializer for Walk<'a> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Parts<'a>;
    type SerializeTuple = Parts<'a>;
    type SerializeTupleStruct = Parts<'a>;
    type SerializeTupleVariant = Parts<'a>;
    type SerializeMap = Parts<'a>;
    type SerializeStruct = Parts<'a>;
    type SerializeStructVariant = Parts<'a>;

    integers!(serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64, serialize_i128: i128);
    integers!(serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64, serialize_u128: u128);
    integers!(serialize_bool: bool, serialize_char: char);

    fn is_human_readable(&self) -> bool {
        self.observer.is_human_readable()
    }

    fn serialize_f32(self, value: f32) -> Result<(), Error> {
        self.scalar(Scalar::Float { size_bytes: size_of::<f32>(), value: value.into() })
    }

    fn serialize_f64(self, value: f64) -> Result<(), Error> {
        self.scalar(Scalar::Float { size_bytes: size_of::<f64>(), value })
    }

    fn serialize_str(self, text: &str) -> Result<(), Error> {
        self.scalar(Scalar::Text(text))
    }

    fn collect_str<T: Display + ?Sized>(self, value: &T) -> Result<(), Error> {
        self.scalar(Scalar::Formatted(&value.to_string()))
    }

    fn serialize_bytes(self, bytes: &[u8]) -> Result<(), Error> {
        self.scalar(Scalar::Bytes(bytes))
    }

    fn serialize_none(self) -> Result<(), Error> {
        self.scalar(Scalar::None)
    }

    fn serialize_unit(self) -> Result<(), Error> {
        self.scalar(Scalar::Unit(""))
    }

    fn serialize_unit_struct(self, name: &'static str) -> Result<(), Error> {
        self.scalar(Scalar::Unit(name))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<(), Error> {
        self.wrap(None, Part::Some, value)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, name: &'static str, value: &T) -> Result<(), Error> {
        self.wrap(None, Part::Newtype(name), value)
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &'static str) -> Result<(), Error> {
        self.enter(Some(variant))?.leave()
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), Error> {
        self.wrap(Some(variant), Part::Content, value)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Parts<'a>, Error> {
        self.open(None, Shape::List(None))
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, collection: I) -> Result<(), Error> {
        let elements = collection.into_iter();
        let mut parts = self.enter(None)?;
        let visit = parts.open_list(type_name::<I>(), type_name::<I::Item>(), elements.size_hint().0);
        if visit == Visit::Nothing {
            return parts.leave();
        }
        for element in elements {
            if visit == Visit::Scalars {
                element.serialize(Walk { observer: parts.observer, place: None })?;
            } else {
                parts.part(Part::Element, &element)?;
            }
        }
        parts.leave()
    }

    fn serialize_tuple(self, _: usize) -> Result<Parts<'a>, Error> {
        self.open(None, Shape::Tuple)
    }

    fn serialize_tuple_struct(self, name: &'static str, _: usize) -> Result<Parts<'a>, Error> {
        self.open(None, Shape::Struct(name))
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Parts<'a>, Error> {
        self.open(Some(variant), Shape::Struct(name))
    }

    fn serialize_map(self, length: Option<usize>) -> Result<Parts<'a>, Error> {
        // Real maps know their length.
        self.open(None, if length.is_some() { Shape::Map(None) } else { Shape::Flattened })
    }

    fn collect_map<K: Serialize, V: Serialize, I: IntoIterator<Item = (K, V)>>(self, map: I) -> Result<(), Error> {
        let entries = map.into_iter();
        let mut parts = self.enter(None)?;
        parts.open_map(type_name::<I>(), entries.size_hint());
        for (key, value) in entries {
            ser::SerializeMap::serialize_key(&mut parts, &key)?;
            parts.part(Part::Value, &value)?;
        }
        parts.leave()
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Parts<'a>, Error> {
        self.open(None, Shape::Struct(name))
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Parts<'a>, Error> {
        self.open(Some(variant), Shape::Struct(name))
    }
}

/// Implements several of serde's traits for compound values with the same methods.
macro_rules! compound {
    ($first:ident, $second:ident { $($methods:item)* }) => {
        compound!($first { $($methods)* });
        compound!($second { $($methods)* });
    };
    ($name:ident { $($methods:item)* }) => {
        impl ser::$name for Parts<'_> {
            type Ok = ();
            type Error = Error;

            $($methods)*

            fn end(self) -> Result<(), Error> {
                self.leave()
            }
        }
    };
}

compound!(SerializeSeq, SerializeTuple {
    fn serialize_element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.part(Part::Element, value)
    }
});

compound!(SerializeTupleStruct, SerializeTupleVariant {
    fn serialize_field<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let position = Part::Position(self.index);
        self.index += 1;
        self.part(position, value)
    }
});

compound!(SerializeStruct, SerializeStructVariant {
    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Error> {
        self.part(Part::Field(name), value)
    }

    fn skip_field(&mut self, name: &'static str) -> Result<(), Error> {
        self.observer.skipped(name);
        Ok(())
    }
});

compound!(SerializeMap {
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.part(Part::Key(&|| serde_json::to_string(key).unwrap_or_default()), key)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.part(Part::Value, value)
    }
});

#[cfg(test)]
mod tests {
    use std::{collections::HashMap, sync::Arc};

    use super::*;

    /// The compiler does not promise the form of these names.
    #[test]
    fn type_names_are_understood() {
        let slot = Slot { type_name: type_name::<&Arc<Box<HashMap<u8, Vec<u8>>>>>(), ..Slot::default() };
        assert_eq!(short_name(slot.target()), "HashMap");
        assert_eq!(split_pointer(type_name::<Box<str>>()), Some((0, "str>")));
    }
}
