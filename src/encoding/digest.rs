//! Hashes all that a serializer sees of a value, to tell whether two values are the same.
//!
//! That is more than any encoding has: `Some(None)` differs from `None`, and a `u32` from a `u64` in an untagged enum. The order of a
//! hash table differs between copies, so order is hashed apart from content. Digests are neither stored nor sent.
//!
//! `Some(serde_json::Value::Null)` counts as `None`. It comes from an application's data, so it must not be an error.

use std::{
    cell::Cell,
    collections::BTreeSet,
    hash::{BuildHasher, Hash},
};

use foldhash::quality::FixedState;

use super::{
    format::ENVELOPED_DEPTH_MAX,
    walk::{self, Observer, Part, Scalar, Shape, Slot, Walkable, short_name},
};

const JSON_TYPE: &str = "serde_json::value::Value";

/// The hashes of a value.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Digest {
    /// Covers all but the order within lists, sets and maps.
    pub(super) content: u64,
    /// Covers the order within collections whose type promises one, such as `Vec` and `IndexMap`.
    pub(super) promised_order: u64,
    /// Covers the order within maps of other types than `HashMap`, where it may be data.
    pub(super) map_order: u64,
    /// Whether the value has a NaN or an infinity.
    pub(super) has_non_finite: bool,
    /// Whether it has a `Some` whose content is encoded as null.
    pub(super) has_null_in_some: bool,
    /// The nesting depth of its structs, enums, lists and maps. Counting stops beyond the limit.
    pub(super) depth: u16,
    /// The size of its byte strings, without those that are text in JSON.
    pub(super) binary_bytes: usize,
}

impl Digest {
    /// Hashes `value`. If it serializes differently for JSON and for CBOR, both forms count.
    pub(super) fn of(value: &dyn Walkable) -> Self {
        Self::with(Hasher { frames: Vec::with_capacity(8), ..Hasher::default() }, value)
    }

    fn with(mut hasher: Hasher, value: &dyn Walkable) -> Self {
        walk::observe(value, &mut hasher);
        if hasher.depends_on_format.get() {
            hasher.is_human_readable = true;
            hasher.frames.clear();
            hasher.digest.binary_bytes = 0;
            walk::observe(value, &mut hasher);
        }
        hasher.digest
    }
}

/// Returns whether two values differ at most in the order within their maps and hash sets.
pub(crate) fn is_equivalent<T: serde::Serialize>(first: &T, second: &T) -> bool {
    let content = |value: &T| Digest::with(Hasher { orders_lists: true, ..Hasher::default() }, value).content;
    content(first) == content(second)
}

/// Hashes the content of a value, ignoring the order within each string, because a string may have been built from a hash table.
pub(super) fn without_text_order(value: &dyn Walkable) -> u64 {
    Digest::with(Hasher { sorts_texts: true, ..Hasher::default() }, value).content
}

/// Returns whether a collection is a list whose order is data.
fn is_sequence(shape: Shape, slot: Slot) -> bool {
    let Shape::List(collection) = shape else { return false };
    let mut names = collection.into_iter().chain([slot.target()]).map(short_name);
    !names.any(|name| name.ends_with("HashSet") || name.ends_with("HashMap") || name == "BinaryHeap")
}

fn mix(hash: u64, data: impl Hash) -> u64 {
    FixedState::default().hash_one((hash, data))
}

/// Tells apart what is hashed in the same place.
#[derive(Clone, Copy)]
enum Tag {
    Name = 2,
    Variant,
    Struct,
    Tuple,
    List,
    Map,
    None,
    Unit,
    Integer,
    Float,
    Text,
    Bytes,
}

impl Tag {
    fn with(self, data: impl Hash) -> u64 {
        mix(self as u64, data)
    }

    /// Hashes a name. This is much cheaper than [`Self::with`], and good enough because the result is mixed again.
    fn with_name(self, name: &str) -> u64 {
        foldhash::fast::FixedState::default().hash_one(name) ^ self as u64
    }
}

/// Returns the hash with which a part starts.
fn hash_of_role(part: Part<'_>) -> u64 {
    match part {
        Part::Some => 1,
        Part::Newtype(name) | Part::Field(name) => Tag::Name.with_name(name),
        _ => 0,
    }
}

#[derive(Default)]
struct Hasher {
    digest: Digest,
    /// The current part, and those that enclose it.
    frames: Vec<Frame>,
    /// Whether the order of a list counts as content.
    orders_lists: bool,
    sorts_texts: bool,
    is_human_readable: bool,
    depends_on_format: Cell<bool>,
}

#[derive(Default)]
struct Frame {
    slot: Slot,
    is_key: bool,
    is_flattened: bool,
    is_none: bool,
    is_in_some: bool,
    /// Whether it is the content of a `Some` or a newtype, which leave no trace in an encoding.
    is_wrapped: bool,
    null: Option<Null>,
    depth: u16,
    is_order_content: bool,
    /// Covers all but the entries of a collection.
    hash: u64,
    /// This is `None` unless the part is a collection.
    order: Option<Order>,
    /// The hash of the key whose value comes next.
    key: u64,
    /// The entries of a collection, without and with their order.
    sum: u64,
    sequence: u64,
}

/// A part that is encoded as null.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Null {
    OfJson,
    Other,
}

impl Frame {
    fn add_entry(&mut self, hash: u64) {
        let entry = mix(self.key, hash);
        self.sum = self.sum.wrapping_add(entry);
        self.sequence = mix(self.sequence, entry);
    }
}

/// What the order within a collection means.
#[derive(Clone, Copy)]
enum Order {
    Promised,
    OfUnknownMap,
    Ignored,
}

impl Order {
    /// Decides by the declared type, because `serialize_with` may pass a `Vec` that has the order of a hash table.
    fn of(shape: Shape, slot: Slot) -> Self {
        let type_name = slot.target();
        if type_name.starts_with("alloc::vec::Vec<") {
            return Self::Promised;
        }
        match (short_name(type_name), shape) {
            ("Vec" | "VecDeque" | "LinkedList" | "SmallVec" | "IndexMap" | "IndexSet", _) => Self::Promised,
            (_, Shape::List(_)) if type_name.starts_with('[') => Self::Promised,
            (_, Shape::List(_)) | ("HashMap", _) => Self::Ignored,
            (_, Shape::Map(Some(collection))) if short_name(collection) == "HashMap" => Self::Ignored,
            _ => Self::OfUnknownMap,
        }
    }
}

impl Hasher {
    fn add(&mut self, hash: u64) {
        match self.frames.last_mut() {
            Some(list) if list.order.is_some() => list.add_entry(hash),
            Some(frame) => frame.hash = mix(frame.hash, hash),
            None => {}
        }
    }

    fn descend(&mut self) {
        if let Some(frame) = self.frames.last_mut() {
            frame.depth += 1;
            self.digest.depth = self.digest.depth.max(frame.depth);
        }
    }

    fn add_null(&mut self, null: Null, hash: u64) {
        self.add(hash);
        if let Some(frame) = self.frames.last_mut() {
            frame.null = Some(null);
        }
    }

    fn add_none(&mut self) {
        self.add_null(Null::Other, Tag::None as u64);
        if let Some(frame) = self.frames.last_mut() {
            frame.is_none = true;
        }
    }

    /// Ends the current part, and returns the hash of its content.
    fn close(&mut self) -> u64 {
        let Some(frame) = self.frames.pop() else { return 0 };
        let entries = if frame.is_order_content { frame.sequence } else { frame.sum };
        let hash = if frame.order.is_some() { mix(frame.hash, entries) } else { frame.hash };
        if frame.is_in_some && frame.null == Some(Null::OfJson) && !self.orders_lists {
            self.add_none();
            return hash;
        }
        let digest = &mut self.digest;
        digest.has_null_in_some |= frame.is_in_some && frame.null.is_some();
        match frame.order {
            Some(Order::Promised) => digest.promised_order = digest.promised_order.wrapping_add(frame.sequence),
            Some(Order::OfUnknownMap) => digest.map_order = digest.map_order.wrapping_add(frame.sequence),
            Some(Order::Ignored) | None => {}
        }
        let is_omitted = frame.is_none && !self.orders_lists;
        self.add_part(hash, frame.is_key, is_omitted, frame.null.filter(|_| frame.is_wrapped));
        hash
    }

    /// Adds a finished part to its parent. `null` is set if the part makes the parent encode as null.
    #[inline]
    fn add_part(&mut self, hash: u64, is_key: bool, is_omitted: bool, null: Option<Null>) {
        match self.frames.last_mut() {
            None => self.digest.content = mix(self.digest.content, hash),
            Some(parent) if is_key => parent.key = hash,
            // Serde does not report the skipped fields of a struct with flattened ones.
            Some(parent) if parent.is_flattened && is_omitted => {}
            Some(parent) if parent.order.is_some() => parent.add_entry(hash),
            Some(parent) => {
                parent.hash = mix(parent.hash, hash);
                parent.null = null;
            }
        }
    }

    #[inline]
    fn hash_scalar(&mut self, scalar: Scalar<'_>) -> u64 {
        match scalar {
            Scalar::None => Tag::None as u64,
            Scalar::Unit(name) => Tag::Unit.with_name(name),
            Scalar::Integer { type_name, size_bytes, bits } => {
                // The first letter tells signed and unsigned numbers, `bool` and `char` apart.
                let kind = [Tag::Integer as u8, type_name.as_bytes()[0], size_bytes as u8, 0, 0, 0, 0, 0];
                let low = mix(u64::from_le_bytes(kind), bits as u64);
                if size_bytes > size_of::<u64>() { mix(low, (bits >> 64) as u64) } else { low }
            }
            Scalar::Float { size_bytes, value } => {
                self.digest.has_non_finite |= !value.is_finite();
                let canonical = if value.is_nan() { f64::NAN } else { value };
                mix(Tag::Float as u64 | (size_bytes as u64) << 8, canonical.to_bits())
            }
            Scalar::Text(text) | Scalar::Formatted(text) if self.sorts_texts => hash_sorted(text),
            Scalar::Text(text) | Scalar::Formatted(text) => Tag::Text.with(text),
            Scalar::Bytes(bytes) => {
                self.digest.binary_bytes += bytes.len();
                Tag::Bytes.with(bytes)
            }
        }
    }
}

fn hash_sorted(text: &str) -> u64 {
    let mut bytes = text.as_bytes().to_vec();
    bytes.sort_unstable();
    Tag::Text.with(bytes)
}

impl Observer for Hasher {
    fn enter(&mut self, part: Part<'_>, slot: Slot) {
        self.frames.push(Frame {
            slot,
            hash: hash_of_role(part),
            is_key: matches!(part, Part::Key(_)),
            is_in_some: matches!(part, Part::Some),
            is_wrapped: matches!(part, Part::Some | Part::Newtype(_)),
            depth: self.frames.last().map_or(0, |parent| parent.depth),
            ..Frame::default()
        });
    }

    fn leaf(&mut self, part: Part<'_>, slot: Slot, scalar: Scalar<'_>) {
        if scalar.is_null() {
            return walk::report_leaf(self, part, slot, scalar);
        }
        let hash = mix(hash_of_role(part), self.hash_scalar(scalar));
        self.add_part(hash, matches!(part, Part::Key(_)), false, None);
    }

    fn leave(&mut self) {
        self.close();
    }

    fn is_too_deep(&self) -> bool {
        self.digest.depth > ENVELOPED_DEPTH_MAX
    }

    fn variant(&mut self, name: &'static str) {
        self.descend();
        self.add(Tag::Variant.with_name(name));
    }

    fn open(&mut self, shape: Shape) {
        self.descend();
        match shape {
            Shape::Struct(name) => return self.add(Tag::Struct.with_name(name)),
            Shape::Tuple => return self.add(Tag::Tuple as u64),
            Shape::List(_) => self.add(Tag::List as u64),
            Shape::Map(_) | Shape::Flattened => self.add(Tag::Map as u64),
        }
        if let Some(frame) = self.frames.last_mut() {
            frame.order = Some(Order::of(shape, frame.slot));
            frame.is_flattened = matches!(shape, Shape::Flattened);
            frame.is_order_content = self.orders_lists && is_sequence(shape, frame.slot);
        }
    }

    fn scalar(&mut self, scalar: Scalar<'_>) {
        let hash = self.hash_scalar(scalar);
        match scalar {
            Scalar::None => self.add_none(),
            Scalar::Unit(_) => {
                let is_json = self.frames.last().is_some_and(|frame| frame.slot.type_name.contains(JSON_TYPE));
                self.add_null(if is_json { Null::OfJson } else { Null::Other }, hash);
            }
            _ => self.add(hash),
        }
    }

    fn skipped(&mut self, name: &'static str) {
        if !self.orders_lists {
            add_as_none(self, name);
        }
    }

    fn is_human_readable(&self) -> bool {
        self.depends_on_format.set(true);
        self.is_human_readable
    }
}

/// Reports a skipped field as `None`. The copy of `Some(serde_json::Value::Null)` may be skipped.
fn add_as_none(observer: &mut impl Observer, name: &'static str) {
    observer.leaf(Part::Field(name), Slot::default(), Scalar::None);
}

/// A field, an element or another part of a value.
#[derive(Default, Clone, Copy)]
pub(super) struct PartDigest {
    /// The nearest field or variant, if there is one.
    pub(super) name: &'static str,
    pub(super) type_name: &'static str,
    /// The hash of the part's path. All elements of a collection have the same path.
    path: u64,
    content: u64,
}

/// Lists the parts of a value, each before the one that encloses it.
pub(super) fn parts(value: &dyn Walkable) -> Vec<PartDigest> {
    let mut tracer = Tracer { hasher: Hasher { is_human_readable: true, ..Hasher::default() }, ..Tracer::default() };
    walk::observe(value, &mut tracer);
    tracer.closed
}

/// Returns the innermost of the `original` parts that has other content in the `copy`.
pub(super) fn changed_part(original: &[PartDigest], copy: &[PartDigest]) -> Option<PartDigest> {
    let paths: BTreeSet<u64> = copy.iter().map(|part| part.path).collect();
    let contents: BTreeSet<(u64, u64)> = copy.iter().map(|part| (part.path, part.content)).collect();
    original.iter().find(|part| paths.contains(&part.path) && !contents.contains(&(part.path, part.content))).copied()
}

/// Keeps the hash of each part.
#[derive(Default)]
struct Tracer {
    hasher: Hasher,
    open: Vec<PartDigest>,
    closed: Vec<PartDigest>,
    variant: &'static str,
}

impl Observer for Tracer {
    fn enter(&mut self, part: Part<'_>, slot: Slot) {
        let parent = self.open.last().copied().unwrap_or_default();
        let name = match part {
            Part::Field(name) => name,
            Part::Content => self.variant,
            _ => parent.name,
        };
        self.open.push(PartDigest { name, type_name: slot.type_name, path: mix(parent.path, name), content: 0 });
        self.hasher.enter(part, slot);
    }

    fn leave(&mut self) {
        let content = self.hasher.close();
        self.closed.extend(self.open.pop().map(|part| PartDigest { content, ..part }));
    }

    fn variant(&mut self, name: &'static str) {
        self.variant = name;
        self.hasher.variant(name);
    }

    fn open(&mut self, shape: Shape) {
        self.hasher.open(shape);
    }

    fn scalar(&mut self, scalar: Scalar<'_>) {
        self.hasher.scalar(scalar);
    }

    fn skipped(&mut self, name: &'static str) {
        add_as_none(self, name);
    }

    fn is_human_readable(&self) -> bool {
        self.hasher.is_human_readable()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, HashSet};

    use super::*;

    #[test]
    fn the_order_of_a_list_counts_but_not_that_of_a_set() {
        let set = || (0..100).map(|id| vec![id, 0]).collect::<HashSet<_>>();
        assert_eq!(Digest::of(&set()), Digest::of(&set()));
        assert_ne!(Digest::of(&vec![1, 2]), Digest::of(&vec![2, 1]));
        assert_ne!(Digest::of(&vec![1_u32]), Digest::of(&vec![1_i32]));
        assert_ne!(Digest::of(&(1, 2)), Digest::of(&(2, 1)));
    }

    #[test]
    fn scalars_differ_by_type_and_by_every_bit() {
        let digests = [
            Digest::of(&1_u8),
            Digest::of(&1_i8),
            Digest::of(&true),
            Digest::of(&1_u32),
            Digest::of(&'\u{1}'),
            Digest::of(&1_u128),
            Digest::of(&(1_u128 << 64 | 1)),
            Digest::of(&1_f32),
            Digest::of(&1_f64),
            Digest::of(&Some(1_f64)),
            Digest::of(&"1"),
            Digest::of(&bytes::Bytes::from("1")),
        ];
        assert_eq!(HashSet::<u64>::from_iter(digests.map(|digest| digest.content)).len(), digests.len());
    }

    #[test]
    fn a_value_belongs_to_its_key() {
        let content = |entries: [(u8, u8); 2]| Digest::of(&BTreeMap::from(entries)).content;
        assert_ne!(content([(1, 2), (3, 4)]), content([(1, 4), (3, 2)]));
        assert_ne!(content([(1, 2), (3, 4)]), content([(2, 1), (4, 3)]));
    }
}
