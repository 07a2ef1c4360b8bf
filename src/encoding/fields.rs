//! Lists the fields and enum variants that a value's type knows, so that two nodes can tell whose type has more.
//!
//! The encoded bytes cannot tell that: they lack what `skip_serializing_if` omits, and a map looks like a struct. A serializer sees
//! both differences. Durable actors store the result, so the hashes must not change.

use std::{borrow::Cow, collections::BTreeMap, hash::Hasher};

use bytes::Bytes;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use serde::{Deserialize, Serialize};
use siphasher::sip::SipHasher13;

use super::walk::{self, Observer, Part, Scalar, Shape, Slot, Walkable};

/// Below this depth, only a field's own name counts. A tree would otherwise have as many paths as nodes.
const DEPTH_MAX: u8 = 6;
/// Further paths share this many counters. Only a flattened map has so many.
pub(super) const PATHS_MAX: usize = 2_048;

/// The hash of each field's path and how often it occurs, as sorted pairs of big-endian `u32`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Fields(Bytes);

impl Fields {
    pub(crate) fn of(value: &impl Serialize) -> Self {
        Self::from_counts(Census::of(value).counts)
    }

    pub(super) fn from_counts(mut counts: BTreeMap<u32, u32>) -> Self {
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

/// A field or variant, and the way to it.
#[derive(Default, Clone, Copy)]
struct Path {
    hash: u64,
    depth: u8,
}

impl Path {
    fn hash_with(self, name: &[u8]) -> u64 {
        let mut hasher = SipHasher13::new_with_keys(self.hash, 0);
        hasher.write(name);
        hasher.finish()
    }

    /// Returns the path of what the field or variant with this hash contains.
    fn inner(self, hash: u64) -> Self {
        if self.depth < DEPTH_MAX { Self { hash, depth: self.depth + 1 } } else { self }
    }
}

/// A value that is null and is encoded as the value of a map entry.
#[derive(Clone, Copy)]
pub(super) enum NullEntry {
    /// A field, with the hash of its path.
    Field(u32),
    /// The content of a variant, or a value of a real map.
    Other,
}

/// A field that is null or skipped at least once.
#[derive(Default)]
pub(super) struct Unset {
    pub(super) name: Vec<u8>,
    pub(super) nulls: u32,
    pub(super) skips: u32,
}

/// The fields of one value.
#[derive(Default)]
pub(super) struct Census {
    /// The occurrences of each path.
    pub(super) counts: BTreeMap<u32, u32>,
    pub(super) unset: BTreeMap<u32, Unset>,
    /// These are in the order of the encoding.
    pub(super) null_entries: Vec<NullEntry>,
    /// The paths whose last name is a static string, such as the name of a struct's field. They are kept here until the walk has ended.
    named: HashMap<NamedPath, Tally, FixedState>,
    frames: Vec<Frame>,
    /// What the current value is, if it turns out to be null.
    entry: Option<NullEntry>,
    /// The name of the latest field.
    name: Cow<'static, str>,
}

/// The hash of a path's parent, and the address and length of its last name. The elements of a list repeat these, so each is hashed once.
type NamedPath = (u64, usize, usize);

struct Tally {
    hash: u64,
    count: u32,
}

#[derive(Default)]
struct Frame {
    path: Path,
    is_flattened: bool,
    /// The latest key, if this is a struct with flattened fields.
    key: Option<FlattenedKey>,
}

struct FlattenedKey {
    json: String,
    /// Whether it is the name of a field, and no key of a flattened map.
    is_field: bool,
}

impl Census {
    pub(super) fn of(value: &dyn Walkable) -> Self {
        let mut census = Self { frames: Vec::with_capacity(8), ..Self::default() };
        walk::observe(value, &mut census);
        for Tally { hash, count } in std::mem::take(&mut census.named).into_values() {
            *census.counts.entry(hash as u32).or_default() += count;
        }
        census
    }

    /// Counts a field or variant. Returns the hash of its path.
    fn count(&mut self, parent: Path, name: &[u8]) -> u64 {
        let hash = parent.hash_with(name);
        *self.counts.entry(hash as u32).or_default() += 1;
        hash
    }

    /// Like [`Self::count`], but faster for a name that recurs.
    fn count_named(&mut self, parent: Path, name: &'static str) -> u64 {
        let tally = self.named.entry((parent.hash, name.as_ptr().addr(), name.len()));
        let tally = tally.or_insert_with(|| Tally { hash: parent.hash_with(name.as_bytes()), count: 0 });
        tally.count += 1;
        tally.hash
    }

    fn enter_field(&mut self, hash: u64, name: Cow<'static, str>) {
        self.entry = Some(NullEntry::Field(hash as u32));
        self.name = name;
    }

    fn enter_map_value(&mut self, parent: Path) -> Path {
        self.entry = Some(NullEntry::Other);
        let Some(key) = self.frames.last_mut().and_then(|frame| frame.key.take()) else { return parent };
        let name = key.json.trim_matches('"');
        let hash = self.count(parent, name.as_bytes());
        if key.is_field {
            self.enter_field(hash, name.to_owned().into());
        }
        parent.inner(hash)
    }

    fn path(&self) -> Path {
        self.frames.last().map(|frame| frame.path).unwrap_or_default()
    }
}

impl Observer for Census {
    fn enter(&mut self, part: Part<'_>, slot: Slot) {
        let mut path = self.path();
        match part {
            // These leave no trace in the encoding.
            Part::Root | Part::Some | Part::Newtype(_) => {}
            Part::Content => self.entry = Some(NullEntry::Other),
            Part::Element => self.entry = None,
            Part::Position(index) => {
                self.entry = None;
                path = path.inner(self.count(path, &index.to_be_bytes()));
            }
            Part::Field(name) => {
                let hash = self.count_named(path, name);
                self.enter_field(hash, name.into());
                path = path.inner(hash);
            }
            Part::Key(to_json) => {
                self.entry = None;
                if let Some(frame) = self.frames.last_mut().filter(|frame| frame.is_flattened) {
                    frame.key = Some(FlattenedKey { json: to_json(), is_field: slot.is_literal() });
                }
            }
            Part::Value => path = self.enter_map_value(path),
        }
        self.frames.push(Frame { path, ..Frame::default() });
    }

    fn leaf(&mut self, part: Part<'_>, slot: Slot, scalar: Scalar<'_>) {
        match part {
            Part::Field(name) if !scalar.is_null() => {
                self.count_named(self.path(), name);
            }
            Part::Element | Part::Some if !scalar.is_null() => {}
            _ => walk::report_leaf(self, part, slot, scalar),
        }
    }

    fn leave(&mut self) {
        self.frames.pop();
    }

    fn variant(&mut self, name: &'static str) {
        let path = self.path().inner(self.count_named(self.path(), name));
        if let Some(frame) = self.frames.last_mut() {
            frame.path = path;
        }
    }

    fn open(&mut self, shape: Shape) {
        if let Some(frame) = self.frames.last_mut() {
            frame.is_flattened = matches!(shape, Shape::Flattened);
        }
    }

    fn scalar(&mut self, scalar: Scalar<'_>) {
        let (Scalar::None | Scalar::Unit(_), Some(entry)) = (scalar, self.entry) else { return };
        self.null_entries.push(entry);
        if let NullEntry::Field(hash) = entry {
            let unset = self.unset.entry(hash).or_default();
            self.name.as_bytes().clone_into(&mut unset.name);
            unset.nulls += 1;
        }
    }

    fn is_human_readable(&self) -> bool {
        true
    }

    fn skipped(&mut self, name: &'static str) {
        let hash = self.count_named(self.path(), name);
        self.unset.entry(hash as u32).or_default().skips += 1;
    }

    fn summarize_numbers(&mut self, _: usize, _: usize) -> bool {
        true
    }
}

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
