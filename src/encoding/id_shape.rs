//! The fields of an actor's id, and whether a stored id has the same. An id's JSON is its identity, so other fields mean other actors.
//!
//! A shape is derived from one value, not from its type. So a field that is `Some` here may be skipped in other ids, and the other
//! variants of an enum are unknown.

use std::borrow::Cow;

use ciborium::Value;
use serde::{Deserialize, Serialize};

use super::walk::{self, Observer, Part, Scalar, Shape, Slot, Walkable, short_name};

type Name = Cow<'static, str>;

/// A part of an id. It travels between nodes, and is stored in the messages of transactions.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum IdShape {
    /// It has no fields, or they may differ between ids.
    #[default]
    Open,
    /// A field that `skip_serializing_if` omits.
    Skipped,
    Null,
    Present(Box<IdShape>),
    Struct(Vec<(Name, IdShape)>),
    Variant(Name, Box<IdShape>),
    Tuple(Vec<IdShape>),
}

/// How a stored id matches a shape. The result is that of the part that matches worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Likeness {
    Same,
    /// It has another variant, or other optional fields.
    Unknown,
    Different,
}

/// Returns the shape of `id`, if the id has fields. `is_enum` is true for any enum, including an untagged one.
pub(crate) fn of<T: Serialize>(id: &T, is_enum: bool) -> Result<Option<IdShape>, &'static str> {
    of_untyped(id, is_enum)
}

fn of_untyped(id: &dyn Walkable, is_enum: bool) -> Result<Option<IdShape>, &'static str> {
    let mut builder = Builder::default();
    walk::observe(id, &mut builder);
    if builder.has_hash_table {
        return Err("it has a hash table, whose order differs between equal values; use a BTreeMap or a BTreeSet");
    }
    let is_untagged = is_enum && matches!(builder.shape, IdShape::Struct(_) | IdShape::Tuple(_));
    Ok(Some(builder.shape).filter(|shape| !is_untagged && shape.has_fields()))
}

/// Lists the fields of a stored id, as in `{tenant,number}`.
pub(crate) fn fields_of(stored: &Value) -> String {
    let list = |parts: Vec<String>| parts.join(",");
    match stored {
        Value::Map(entries) => {
            let field = |(name, value): &(Value, Value)| {
                let inner = if value.is_map() { fields_of(value) } else { String::new() };
                format!("{}{inner}", name.as_text().unwrap_or_default())
            };
            format!("{{{}}}", list(entries.iter().map(field).collect()))
        }
        Value::Array(elements) => format!("[{}]", list(elements.iter().map(fields_of).collect())),
        _ => "_".to_owned(),
    }
}

impl IdShape {
    fn has_fields(&self) -> bool {
        match self {
            Self::Open | Self::Skipped | Self::Null => false,
            Self::Struct(_) => true,
            Self::Present(inner) | Self::Variant(_, inner) => inner.has_fields(),
            Self::Tuple(elements) => elements.iter().any(Self::has_fields),
        }
    }

    pub(crate) fn likeness(&self, stored: &Value) -> Likeness {
        match (self, stored) {
            (Self::Open | Self::Skipped, _) | (Self::Null, Value::Null) => Likeness::Same,
            (Self::Null, _) => Likeness::Unknown,
            (Self::Present(inner), Value::Null) if inner.has_fields() => Likeness::Unknown,
            (Self::Present(inner), _) => inner.likeness(stored),
            (Self::Struct(fields), Value::Map(entries)) => likeness_of_fields(fields, entries),
            (Self::Variant(name, inner), Value::Map(entries))
                if entries.len() == 1 && entries[0].0.as_text() == Some(name) =>
            {
                inner.likeness(&entries[0].1)
            }
            (Self::Variant(..), _) => Likeness::Unknown,
            (Self::Tuple(shapes), Value::Array(elements)) if shapes.len() == elements.len() => shapes
                .iter()
                .zip(elements)
                .map(|(shape, element)| shape.likeness(element))
                .max()
                .unwrap_or(Likeness::Same),
            (Self::Struct(_) | Self::Tuple(_), _) => Likeness::Different,
        }
    }
}

fn likeness_of_fields(fields: &[(Name, IdShape)], entries: &[(Value, Value)]) -> Likeness {
    let mut entries = entries.iter().peekable();
    let mut worst = Likeness::Same;
    for (name, shape) in fields {
        let likeness = match (entries.next_if(|(stored, _)| stored.as_text() == Some(name)), shape) {
            (Some((_, value)), _) => shape.likeness(value),
            (None, IdShape::Skipped) => Likeness::Same,
            (None, IdShape::Present(_)) => Likeness::Unknown,
            (None, _) => Likeness::Different,
        };
        worst = worst.max(likeness);
    }
    if entries.next().is_some() { Likeness::Different } else { worst }
}

#[derive(Default)]
struct Builder {
    frames: Vec<Frame>,
    shape: IdShape,
    has_hash_table: bool,
}

#[derive(Default)]
struct Frame {
    role: Role,
    slot: Slot,
    variant: Option<&'static str>,
    shape: IdShape,
    /// Whether its parts are left out.
    is_opaque: bool,
}

#[derive(Default, Clone, Copy)]
enum Role {
    /// It stands for the enclosing part.
    #[default]
    Whole,
    Some,
    Field(&'static str),
    Element,
}

impl Observer for Builder {
    fn enter(&mut self, part: Part<'_>, slot: Slot) {
        let role = match part {
            Part::Root | Part::Newtype(_) | Part::Content => Role::Whole,
            Part::Some => Role::Some,
            Part::Field(name) => Role::Field(name),
            Part::Element | Part::Position(_) | Part::Key(_) | Part::Value => Role::Element,
        };
        self.frames.push(Frame { role, slot, ..Frame::default() });
    }

    fn leave(&mut self) {
        let Some(frame) = self.frames.pop() else { return };
        let shape = if frame.is_opaque { IdShape::Open } else { frame.shape };
        let shape = match frame.variant {
            Some(name) if shape.has_fields() => IdShape::Variant(name.into(), Box::new(shape)),
            Some(_) => IdShape::Open,
            None => shape,
        };
        let Some(parent) = self.frames.last_mut() else { return self.shape = shape };
        // A field of type `str` is the tag of an internally tagged enum.
        parent.is_opaque |= frame.slot.type_name == "str" && matches!(frame.role, Role::Field(_));
        match (frame.role, &mut parent.shape) {
            (Role::Whole, whole) => *whole = shape,
            (Role::Some, whole) => *whole = IdShape::Present(Box::new(shape)),
            (Role::Field(name), IdShape::Struct(fields)) => fields.push((name.into(), shape)),
            (Role::Field(name), whole) => *whole = IdShape::Struct(vec![(name.into(), shape)]),
            (Role::Element, IdShape::Tuple(elements)) => elements.push(shape),
            (Role::Element, whole) => *whole = IdShape::Tuple(vec![shape]),
        }
    }

    fn variant(&mut self, name: &'static str) {
        if let Some(frame) = self.frames.last_mut() {
            frame.variant = Some(name);
        }
    }

    fn open(&mut self, shape: Shape) {
        let Some(frame) = self.frames.last_mut() else { return };
        let collection = match shape {
            Shape::Struct(_) | Shape::Tuple => return,
            Shape::List(collection) | Shape::Map(collection) => collection,
            Shape::Flattened => None,
        };
        frame.is_opaque = true;
        // A `serialize_with` that sorts the table passes another collection.
        self.has_hash_table |=
            collection.map(short_name).is_some_and(|name| name.ends_with("HashMap") || name.ends_with("HashSet"));
    }

    fn scalar(&mut self, scalar: Scalar<'_>) {
        if let (Scalar::None, Some(frame)) = (scalar, self.frames.last_mut()) {
            frame.shape = IdShape::Null;
        }
    }

    fn is_human_readable(&self) -> bool {
        true
    }

    fn skipped(&mut self, name: &'static str) {
        self.enter(Part::Field(name), Slot::default());
        if let Some(frame) = self.frames.last_mut() {
            frame.shape = IdShape::Skipped;
        }
        self.leave();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashMap, HashSet};

    use super::{Likeness::*, *};

    #[derive(Serialize)]
    struct Id<T> {
        a: u8,
        b: T,
        #[serde(skip_serializing_if = "Option::is_none")]
        c: Option<u8>,
    }

    #[derive(Serialize)]
    enum Owner {
        Team { a: u8, b: u8 },
    }

    #[derive(Serialize)]
    #[serde(tag = "kind")]
    enum Tagged {
        Team { a: u8 },
    }

    fn id<T>(b: T) -> Id<T> {
        Id { a: 1, b, c: None }
    }

    fn likeness(id: &impl Serialize, stored: &str) -> Likeness {
        of(id, false).unwrap().unwrap().likeness(&serde_json::from_str(stored).unwrap())
    }

    #[test]
    fn reordered_renamed_added_and_removed_fields_are_different() {
        for stored in [r#"{"b":1,"a":1}"#, r#"{"a":1,"x":1}"#, r#"{"a":1}"#, r#"{"a":1,"b":1,"x":1}"#, "1"] {
            assert_eq!(likeness(&id(1), stored), Different, "{stored}");
            assert_eq!(likeness(&id(id(1)), &format!(r#"{{"a":1,"b":{stored}}}"#)), Different, "{stored}");
            assert_eq!(likeness(&(1, id(1)), &format!("[1,{stored}]")), Different, "{stored}");
        }
        assert_eq!(likeness(&id(None::<u8>), r#"{"a":1}"#), Different);
        assert_eq!(likeness(&Owner::Team { a: 1, b: 1 }, r#"{"Team":{"b":1,"a":1}}"#), Different);
    }

    #[test]
    fn skipped_fields_and_new_variants_are_no_change() {
        assert_eq!(likeness(&id(1), r#"{"a":2,"b":"text","c":3}"#), Same);
        assert_eq!(likeness(&Id { c: Some(1), ..id(1) }, r#"{"a":2,"b":2}"#), Unknown);
        assert_eq!(likeness(&id(None::<u8>), r#"{"a":2,"b":2}"#), Unknown);
        assert_eq!(likeness(&Owner::Team { a: 1, b: 1 }, r#"{"User":1}"#), Unknown);
        assert_eq!(likeness(&id(Tagged::Team { a: 1 }), r#"{"a":1,"b":{"kind":"User"}}"#), Same);
        assert_eq!(of(&BTreeMap::from([(1, id(1))]), false), Ok(None));
        assert_eq!(of(&id(1), true), Ok(None));
    }

    #[test]
    fn a_hash_table_is_refused_at_any_depth() {
        assert!(of(&HashMap::from([(1, 1)]), false).is_err());
        assert!(of(&id(vec![Some(HashSet::from([1]))]), false).is_err());
    }
}
