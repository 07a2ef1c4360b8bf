//! Hashes all that a serializer sees of a value, to tell whether two values are the same.
//!
//! That is more than any encoding has: `Some(None)` differs from `None`, and a `u32` from a `u64` in an untagged enum. The order of a
//! hash table differs between copies, so order is hashed apart from content. Digests are neither stored nor sent.

use std::{
    cell::Cell,
    hash::{BuildHasher, Hash},
};

use foldhash::quality::FixedState;

use super::walk::{self, Observer, Part, Scalar, Shape, Slot, Walkable, short_name};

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

/// Returns whether a collection is a list whose order is data.
fn is_sequence(shape: Shape, slot: Slot) -> bool {
    let Shape::List(collection) = shape else { return false };
    let mut names = collection.into_iter().chain([slot.target()]).map(short_name);
    !names.any(|name| name.ends_with("HashSet") || name.ends_with("HashMap") || name == "BinaryHeap")
}

fn mix(hash: u64, data: impl Hash) -> u64 {
    FixedState::default().hash_one((hash, data))
}

#[derive(Default)]
struct Hasher {
    digest: Digest,
    /// The current part, and those that enclose it.
    frames: Vec<Frame>,
    /// Whether the order of a list counts as content.
    orders_lists: bool,
    is_human_readable: bool,
    depends_on_format: Cell<bool>,
}

#[derive(Default)]
struct Frame {
    slot: Slot,
    is_key: bool,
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
    fn add(&mut self, data: impl Hash) {
        match self.frames.last_mut() {
            Some(list) if list.order.is_some() => list.add_entry(mix(0, data)),
            Some(frame) => frame.hash = mix(frame.hash, data),
            None => {}
        }
    }
}

impl Observer for Hasher {
    fn enter(&mut self, part: Part<'_>, slot: Slot) {
        let hash = match part {
            Part::Some => 1,
            Part::Newtype(name) | Part::Field(name) => mix(2, name),
            _ => 0,
        };
        self.frames.push(Frame { slot, hash, is_key: matches!(part, Part::Key(_)), ..Frame::default() });
    }

    fn leave(&mut self) {
        let Some(frame) = self.frames.pop() else { return };
        let digest = &mut self.digest;
        let entries = if frame.is_order_content { frame.sequence } else { frame.sum };
        let hash = if frame.order.is_some() { mix(frame.hash, entries) } else { frame.hash };
        match frame.order {
            Some(Order::Promised) => digest.promised_order = digest.promised_order.wrapping_add(frame.sequence),
            Some(Order::OfUnknownMap) => digest.map_order = digest.map_order.wrapping_add(frame.sequence),
            Some(Order::Ignored) | None => {}
        }
        match self.frames.last_mut() {
            None => digest.content = mix(digest.content, hash),
            Some(parent) if frame.is_key => parent.key = hash,
            Some(parent) if parent.order.is_some() => parent.add_entry(hash),
            Some(parent) => parent.hash = mix(parent.hash, hash),
        }
    }

    fn variant(&mut self, name: &'static str) {
        self.add(("variant", name));
    }

    fn open(&mut self, shape: Shape) {
        match shape {
            Shape::Struct(name) => return self.add(("struct", name)),
            Shape::Tuple => return self.add("tuple"),
            Shape::List(_) => self.add("list"),
            Shape::Map(_) | Shape::Flattened => self.add("map"),
        }
        if let Some(frame) = self.frames.last_mut() {
            frame.order = Some(Order::of(shape, frame.slot));
            frame.is_order_content = self.orders_lists && is_sequence(shape, frame.slot);
        }
    }

    fn scalar(&mut self, scalar: Scalar<'_>) {
        match scalar {
            Scalar::None => self.add("none"),
            Scalar::Unit(name) => self.add(("unit", name)),
            Scalar::Integer { type_name, bits, .. } => self.add((type_name, bits)),
            Scalar::Float { size_bytes, value } => {
                self.digest.has_non_finite |= !value.is_finite();
                let canonical = if value.is_nan() { f64::NAN } else { value };
                self.add(("float", size_bytes, canonical.to_bits()));
            }
            Scalar::Text(text) | Scalar::Formatted(text) => self.add(("text", text)),
            Scalar::Bytes(bytes) => self.add(("bytes", bytes)),
        }
    }

    fn is_human_readable(&self) -> bool {
        self.depends_on_format.set(true);
        self.is_human_readable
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
    fn a_value_belongs_to_its_key() {
        let content = |entries: [(u8, u8); 2]| Digest::of(&BTreeMap::from(entries)).content;
        assert_ne!(content([(1, 2), (3, 4)]), content([(1, 4), (3, 2)]));
        assert_ne!(content([(1, 2), (3, 4)]), content([(2, 1), (4, 3)]));
    }
}
