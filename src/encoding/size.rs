//! Estimates the memory of a decoded value, which can be twenty times its encoded size.
//!
//! serde passes the fields of a value with their types, so their sizes are exact. It hides the size of an element or of the content
//! of a `Box`. That is the sum of its fields. All elements of a collection have the size of the largest, or the distance between
//! their addresses, which also covers a large enum variant that does not occur.

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr},
};

use bytes::Bytes;
use serde::Serialize;
use serde_json::Value;

use super::walk::{self, Observer, Part, Scalar, Shape, Slot, Walkable, short_name, split_pointer};

const WORD_BYTES: usize = size_of::<usize>();
/// A type that formats no more than this, such as a time or a UUID, is taken to have no heap.
const INLINE_TEXT_BYTES_MAX: usize = 36;
/// Addresses that are further apart belong to different allocations.
const STRIDE_BYTES_MAX: usize = 16 << 10;
/// A map has gaps. Among so many pairs of entries, one pair is adjacent.
const MAP_STRIDES_MIN: usize = 16;
/// The capacity of a node of the standard B-tree, and its usual number of entries.
const NODE_ENTRIES_MAX: usize = 11;
const NODE_ENTRIES: usize = 7;

/// Estimates `size_of::<T>()` plus the heap that `value` holds. For common types, it is right within a factor of two.
pub(crate) fn decoded_bytes<T: Serialize>(value: &T) -> usize {
    size_of::<T>() + heap_bytes(value)
}

fn heap_bytes(value: &dyn Walkable) -> usize {
    let mut estimate = Estimate { frames: Vec::with_capacity(8), collections: Vec::new(), heap_bytes: 0 };
    walk::observe(value, &mut estimate);
    estimate.heap_bytes
}

struct Estimate {
    /// The current part, and those that enclose it.
    frames: Vec<Frame>,
    /// One for each frame that `is_collection`.
    collections: Vec<Collection>,
    heap_bytes: usize,
}

#[derive(Default)]
struct Frame {
    slot: Slot,
    place: Place,
    is_collection: bool,
    variant: Option<&'static str>,
    /// The sum and the maximum of the sizes of its fields.
    fields_bytes: usize,
    field_bytes_max: usize,
    first_field: Option<Slot>,
}

/// Where a part is stored.
#[derive(Default, Clone, Copy, PartialEq)]
enum Place {
    /// Within the enclosing value.
    #[default]
    Inline,
    /// An element of a list, or a value of a map.
    Element,
    Key,
}

impl Frame {
    fn add_field(&mut self, size_bytes: usize) {
        self.fields_bytes += size_bytes;
        self.field_bytes_max = self.field_bytes_max.max(size_bytes);
    }

    /// Estimates the size of the value behind all pointers.
    fn target_bytes(&self) -> usize {
        let alignment = self.field_bytes_max.next_power_of_two().min(WORD_BYTES);
        let tag_bytes = usize::from(self.variant.is_some());
        let estimate = (self.fields_bytes + tag_bytes).next_multiple_of(alignment);
        known_bytes(self.slot.target()).unwrap_or(estimate)
    }

    /// Returns the size within the enclosing value, and the size of what smart pointers have allocated for it.
    fn sizes(&self) -> (usize, usize) {
        if self.slot.is_literal() {
            return (0, 0);
        }
        let Some((counts_bytes, pointee)) = split_pointer(self.slot.type_name.trim_start_matches('&')) else {
            return (if is_indirect(self.slot) { self.target_bytes() } else { self.slot.size_bytes }, 0);
        };
        if pointee == "str>" || (pointee.starts_with('[') && self.is_collection) {
            return (2 * WORD_BYTES, counts_bytes);
        }
        (WORD_BYTES, counts_bytes + self.target_bytes())
    }

    /// Returns whether the value holds on the heap the text that it has serialized.
    fn holds(&self, scalar: Scalar<'_>, length: usize) -> bool {
        if self.slot.is_literal() {
            return false;
        }
        if length > INLINE_TEXT_BYTES_MAX || known_bytes(self.slot.target()).is_some() {
            return true;
        }
        let has_room = is_indirect(self.slot) || self.slot.size_bytes >= 2 * WORD_BYTES;
        matches!(scalar, Scalar::Text(_)) && has_room
    }
}

/// Returns whether serde has passed a reference to the value, or a wrapper for `serialize_with`.
fn is_indirect(slot: Slot) -> bool {
    slot.type_name.starts_with('&') || (slot.size_bytes == WORD_BYTES && slot.type_name.contains("::__"))
}

/// Returns the sizes of common types that their serialization does not show.
fn known_bytes(type_name: &str) -> Option<usize> {
    let name = type_name.strip_prefix("core::option::Option<").unwrap_or(type_name);
    match name.trim_end_matches('>') {
        "alloc::string::String" => Some(size_of::<String>()),
        "serde_json::value::Value" => Some(size_of::<Value>()),
        "bytes::bytes::Bytes" => Some(size_of::<Bytes>()),
        "core::net::ip_addr::IpAddr" => Some(size_of::<IpAddr>()),
        "core::net::socket_addr::SocketAddr" => Some(size_of::<SocketAddr>()),
        _ => None,
    }
}

impl Observer for Estimate {
    fn enter(&mut self, part: Part<'_>, slot: Slot) {
        let mut place = Place::Inline;
        if let Some(parent) = self.frames.last_mut() {
            if matches!(part, Part::Some) {
                parent.variant = Some("Some");
            }
            if let Some(collection) = self.collections.last_mut().filter(|_| parent.is_collection) {
                place = collection.place_of(part, slot);
            }
            if place == Place::Inline && parent.first_field.is_none() && !slot.is_literal() && !is_indirect(slot) {
                parent.first_field = Some(slot);
            }
        }
        self.frames.push(Frame { slot, place, ..Frame::default() });
    }

    fn leave(&mut self) {
        let Some(mut frame) = self.frames.pop() else { return };
        if frame.is_collection
            && let Some(collection) = self.collections.pop()
        {
            self.heap_bytes += collection.heap_bytes();
            frame.add_field(collection.handle_bytes());
        }
        let (size_bytes, pointee_bytes) = frame.sizes();
        self.heap_bytes += pointee_bytes;
        match (frame.place, self.collections.last_mut(), self.frames.last_mut()) {
            (Place::Key, Some(collection), _) => collection.key_bytes = collection.key_bytes.max(size_bytes),
            (Place::Element, Some(collection), _) => collection.add(&frame, size_bytes),
            (_, _, Some(parent)) => parent.add_field(size_bytes),
            _ => {}
        }
    }

    fn variant(&mut self, name: &'static str) {
        if let Some(frame) = self.frames.last_mut() {
            frame.variant = Some(name);
        }
    }

    fn open(&mut self, shape: Shape) {
        let Some(frame) = self.frames.last_mut() else { return };
        let (name, default) = match shape {
            Shape::Struct(_) | Shape::Tuple => return,
            Shape::List(name) => (name, Layout::Array),
            Shape::Map(name) => (name, Layout::HashTable),
            Shape::Flattened => (None, Layout::HashTable),
        };
        let name = name.unwrap_or_else(|| frame.slot.target());
        let layout = match short_name(name) {
            "HashMap" | "HashSet" => Layout::HashTable,
            "BTreeMap" | "BTreeSet" => Layout::BTree,
            "IndexMap" | "IndexSet" => Layout::Indexed,
            "LinkedList" => Layout::Linked,
            "Vec" if name.ends_with("Vec<serde_json::value::Value>") => Layout::GrownArray,
            _ => default,
        };
        frame.is_collection = true;
        self.collections.push(Collection {
            layout,
            is_flattened: matches!(shape, Shape::Flattened),
            ..Collection::default()
        });
    }

    fn scalar(&mut self, scalar: Scalar<'_>) {
        let Some(frame) = self.frames.last_mut() else { return };
        let length = match scalar {
            Scalar::None => return frame.add_field(1),
            Scalar::Unit(_) => return,
            Scalar::Integer { size_bytes, .. } | Scalar::Float { size_bytes, .. } => {
                return frame.add_field(size_bytes);
            }
            Scalar::Text(text) | Scalar::Formatted(text) => text.len(),
            Scalar::Bytes(bytes) => bytes.len(),
        };
        if frame.holds(scalar, length) {
            self.heap_bytes += length;
            frame.add_field(size_of::<String>());
        } else if matches!(scalar, Scalar::Bytes(_)) {
            frame.add_field(length);
        } else {
            // Digits take about twice the room of their number.
            frame.add_field(length.div_ceil(2));
        }
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn summarize_numbers(&mut self, count: usize, size_bytes: usize) -> bool {
        if let Some(collection) = self.collections.last_mut() {
            collection.length = count;
            collection.element_bytes = size_bytes;
        }
        true
    }
}

/// How a collection allocates.
#[derive(Default, Clone, Copy, PartialEq)]
enum Layout {
    #[default]
    Array,
    /// An array that doubles while it is decoded, and is exact if it was built otherwise.
    GrownArray,
    Linked,
    HashTable,
    /// A hash table of indexes into an array.
    Indexed,
    BTree,
}

#[derive(Default)]
struct Collection {
    layout: Layout,
    is_flattened: bool,
    /// Whether the latest key is the name of a field.
    is_at_field: bool,
    length: usize,
    key_bytes: usize,
    element_bytes: usize,
    strides: Strides,
}

impl Collection {
    fn place_of(&mut self, part: Part<'_>, slot: Slot) -> Place {
        if matches!(part, Part::Key(_)) {
            self.is_at_field = slot.is_literal();
            return Place::Key;
        }
        if self.is_at_field {
            return Place::Inline;
        }
        // Only the map of `serde_json` passes these without a reference. A feature of that crate selects its layout.
        if matches!(part, Part::Value) && slot.type_name == "serde_json::value::Value" {
            let is_sorted = size_of::<serde_json::Map<String, Value>>() == size_of::<BTreeMap<String, Value>>();
            self.layout = if is_sorted { Layout::BTree } else { Layout::Indexed };
        }
        Place::Element
    }

    fn add(&mut self, element: &Frame, size_bytes: usize) {
        self.element_bytes = self.element_bytes.max(size_bytes);
        let is_boxed = element.slot.target() != element.slot.type_name.trim_start_matches('&');
        if let Some(field) = element.first_field.filter(|_| !is_boxed) {
            let index = self.is_array().then_some(self.length);
            self.strides.add(Anchor { variant: element.variant, field, index });
        }
        self.length += 1;
    }

    fn is_array(&self) -> bool {
        matches!(self.layout, Layout::Array | Layout::GrownArray)
    }

    /// Returns the size of the collection without its heap.
    fn handle_bytes(&self) -> usize {
        match self.layout {
            _ if self.is_flattened && self.length == 0 => 0,
            Layout::HashTable => 6 * WORD_BYTES,
            Layout::Indexed => 9 * WORD_BYTES,
            _ => 3 * WORD_BYTES,
        }
    }

    fn entry_bytes(&self) -> usize {
        let summed = self.key_bytes + self.element_bytes;
        let Strides { count, min_bytes, max_bytes, .. } = self.strides;
        let is_reliable = if self.is_array() { count > 0 && min_bytes == max_bytes } else { count >= MAP_STRIDES_MIN };
        if !is_reliable || min_bytes > STRIDE_BYTES_MAX {
            return summed;
        }
        // A B-tree keeps its keys apart from its values.
        let measured = if self.layout == Layout::BTree { self.key_bytes + min_bytes } else { min_bytes };
        measured.max(summed)
    }

    fn heap_bytes(&self) -> usize {
        let length = self.length;
        if length == 0 {
            return 0;
        }
        let entry_bytes = self.entry_bytes();
        let buckets = (length * 8).div_ceil(7).next_power_of_two().max(4);
        let control_bytes = buckets + 16;
        match self.layout {
            Layout::Array => length * entry_bytes,
            Layout::GrownArray => length.midpoint(length.next_power_of_two().max(4)).min(2 * length) * entry_bytes,
            Layout::Linked => length * (entry_bytes + 2 * WORD_BYTES),
            Layout::HashTable => buckets * entry_bytes + control_bytes,
            Layout::Indexed => {
                let capacity = length.midpoint(buckets * 7 / 8);
                capacity * (entry_bytes + WORD_BYTES) + buckets * WORD_BYTES + control_bytes
            }
            Layout::BTree => {
                let nodes = if length <= NODE_ENTRIES_MAX { 1 } else { 1 + length.div_ceil(NODE_ENTRIES) };
                nodes * (NODE_ENTRIES_MAX * entry_bytes + 2 * WORD_BYTES)
            }
        }
    }
}

/// The first field of an element.
#[derive(Clone, Copy)]
struct Anchor {
    variant: Option<&'static str>,
    field: Slot,
    /// The element's place, if the collection is an array.
    index: Option<usize>,
}

/// The distances between the same field of successive elements.
#[derive(Default, Clone, Copy)]
struct Strides {
    latest: Option<Anchor>,
    count: usize,
    min_bytes: usize,
    max_bytes: usize,
}

impl Strides {
    fn add(&mut self, anchor: Anchor) {
        let Some(latest) = self.latest.replace(anchor) else { return };
        if latest.variant != anchor.variant || latest.field.type_name != anchor.field.type_name {
            return;
        }
        let steps = anchor.index.zip(latest.index).map_or(1, |(index, earlier)| index - earlier);
        let stride_bytes = anchor.field.address.abs_diff(latest.field.address) / steps;
        self.min_bytes = if self.count == 0 { stride_bytes } else { self.min_bytes.min(stride_bytes) };
        self.max_bytes = self.max_bytes.max(stride_bytes);
        self.count += 1;
    }
}

#[cfg(test)]
mod tests {
    use std::{
        any::type_name,
        collections::{BTreeSet, HashMap, HashSet, VecDeque},
        net::Ipv4Addr,
        sync::Arc,
        time::Duration,
    };

    use serde::{Deserialize, de::DeserializeOwned};
    use serde_json::json;

    use super::*;
    use crate::encoding::value;

    #[derive(Clone, Serialize, Deserialize)]
    struct User {
        id: u64,
        name: String,
        email: Option<String>,
        is_active: bool,
    }

    #[derive(Clone, Serialize, Deserialize)]
    struct Team {
        lead: Box<User>,
        members: Vec<User>,
        timeout: Duration,
    }

    #[derive(Clone, Serialize, Deserialize)]
    #[expect(clippy::large_enum_variant, reason = "the estimate must cover that")]
    enum Event {
        Tick,
        Small(u8),
        Large([u64; 32]),
    }

    #[derive(Clone, Serialize, Deserialize)]
    #[serde(tag = "type")]
    #[expect(clippy::large_enum_variant, reason = "the estimate must cover that")]
    enum Tagged {
        Small { id: u8 },
        Large { ids: [u64; 32] },
    }

    #[derive(Clone, Serialize, Deserialize)]
    struct Flat<T> {
        rank: u8,
        #[serde(flatten)]
        inner: T,
    }

    fn user(id: u64) -> User {
        User { id, name: format!("user number {id}"), email: None, is_active: true }
    }

    /// Compares the estimate with the allocations of a decoded copy.
    #[track_caller]
    fn check<T: Serialize + DeserializeOwned + Send>(original: T) {
        let encoded = value::encode(&original).unwrap();
        let mut copy = None;
        let heap = allocation_counter::measure(|| copy = value::decode::<T>(&encoded).ok());
        let measured = size_of::<T>() + heap.bytes_current as usize;
        let estimated = decoded_bytes(&copy.unwrap());
        let report = format!("{}: estimated {estimated}, measured {measured}", type_name::<T>());
        println!("{:.2} {report}", estimated as f64 / measured as f64);
        assert!(estimated <= 2 * measured && measured <= 2 * estimated, "{report}");
    }

    #[test]
    fn json_documents_are_within_a_factor_of_two() {
        let line = json!({"sku": "A-17", "quantity": 2, "price": {"amount": 1999, "currency": "EUR"}});
        check(json!(null));
        check(json!({"a": 1}));
        for length in [1, 2, 5, 12, 20, 1_000] {
            check(json!({"id": 7, "lines": vec![&line; length]}));
            check(json!(vec![7; length]));
            check(Value::Object((0..length).map(|id| (format!("key {id}"), json!(id))).collect()));
        }
        check(Flat { rank: 1, inner: line.as_object().unwrap().clone() });
    }

    #[test]
    fn single_values_are_within_a_factor_of_two() {
        check("text".repeat(100));
        check(Bytes::from(vec![7; 10_000]));
        check(Some(user(1)));
        check(None::<User>);
        check(Box::new([7_u64; 32]));
        check(Arc::new(user(1)));
        check(Event::Tick);
        check(IpAddr::from([10, 0, 0, 1]));
        check(Team { lead: user(1).into(), members: vec![user(2); 3], timeout: Duration::ZERO });
    }

    #[test]
    fn lists_are_within_a_factor_of_two() {
        for length in [0, 1, 3, 1_000] {
            check(vec![7_u8; length]);
            check(vec![7_u64; length]);
            check(vec!["a".to_owned(); length]);
            check(vec![Arc::<str>::from("a name"); length]);
            check(vec![Bytes::from("a"); length]);
            check(vec![user(1); length]);
            check(vec![Box::new(user(1)); length]);
            check(Vec::from_iter((0..length).map(Arc::new)));
            check(vec![None::<String>; length]);
            check(vec![(1_u8, Some(2_u64)); length]);
            check(vec![vec![1_u32, 2]; length]);
            check(vec![IpAddr::from([10, 0, 0, 1]); length]);
            check(vec![Ipv4Addr::LOCALHOST; length]);
            check(vec![SocketAddr::from(([10, 0, 0, 1], 80)); length]);
            check(vec![Flat { rank: 1, inner: user(1) }; length]);
            check(VecDeque::from(vec![user(1); length]));
        }
    }

    #[test]
    fn a_large_variant_counts_for_each_element() {
        check(vec![Event::Small(1); 100]);
        check(vec![Tagged::Small { id: 1 }; 100]);
        check([vec![Event::Tick; 100], vec![Event::Large([1; 32])]].concat());
        check([vec![None; 100], vec![Some(user(1))]].concat());
        check((0..100).map(|id| (id, Event::Small(1))).collect::<HashMap<u64, _>>());
        check((0..100).map(|id| (id, Event::Small(1))).collect::<BTreeMap<u64, _>>());
    }

    #[test]
    fn maps_and_sets_are_within_a_factor_of_two() {
        for length in [0, 1, 4, 12, 15, 1_000] {
            check((0..length).collect::<HashSet<u64>>());
            check((0..length).collect::<BTreeSet<u64>>());
            check((0..length).map(|id| id.to_string()).collect::<BTreeSet<_>>());
            check((0..length).map(|id| (id, user(id))).collect::<HashMap<_, _>>());
            check((0..length).map(|id| (id, user(id))).collect::<BTreeMap<_, _>>());
            check((0..length).map(|id| (id.to_string(), json!(id))).collect::<HashMap<_, _>>());
        }
        check(Flat { rank: 1, inner: (0..100).map(|id| (id.to_string(), id)).collect::<HashMap<_, u64>>() });
    }
}
