//! The references of a repository, in the sorted form of git's `packed-refs` file. Pure.
//!
//! Looking up a name or a prefix is a binary search, so its cost does not depend on the number of other references.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use memchr::{memchr, memrchr};
use sha2::{Digest, Sha256};

use super::{
    object::{Format, ObjectId, split_once},
    ref_filter::HIDDEN_REFS,
};
use crate::provider::Scope;

pub(crate) const HEAD: &str = "HEAD";
pub(crate) const BRANCHES: &str = "refs/heads/";
pub(crate) const TAGS: &str = "refs/tags/";
/// The first line of a `packed-refs` file that can be used without git.
pub(crate) const PACKED_HEADER: &[u8] = b"# pack-refs with: peeled fully-peeled sorted \n";
/// The limit for the references of one repository: about four million.
pub(crate) const REFERENCES_BYTES_MAX: usize = 256 << 20;

/// The target of HEAD.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Head {
    Branch(Vec<u8>),
    Detached(ObjectId),
}

impl Head {
    /// Parses the file `HEAD`.
    pub(crate) fn parse(file: &[u8]) -> Option<Self> {
        match file.trim_ascii_end().strip_prefix(b"ref: ") {
            Some(name) => is_valid_name(name).then(|| Self::Branch(name.to_vec())),
            None => ObjectId::parse(file.trim_ascii_end()).map(Self::Detached),
        }
    }

    pub(crate) fn to_file(&self) -> Vec<u8> {
        match self {
            Self::Branch(name) => [b"ref: ", &name[..], b"\n"].concat(),
            Self::Detached(id) => format!("{id}\n").into_bytes(),
        }
    }
}

/// Applies the rules of git-check-ref-format(1).
pub(crate) fn is_valid_name(name: &[u8]) -> bool {
    name.starts_with(b"refs/")
        && !name.ends_with(b".")
        && !name.iter().any(|byte| byte.is_ascii_control() || b" ~^:?*[\\".contains(byte))
        && !name.windows(2).any(|pair| pair == b".." || pair == b"@{")
        && name
            .split(|byte| *byte == b'/')
            .all(|part| !(part.is_empty() || part[0] == b'.' || part.ends_with(b".lock")))
}

/// Returns whether an ordinary clone fetches this reference.
pub(crate) fn is_cloned(name: &[u8]) -> bool {
    name.starts_with(BRANCHES.as_bytes()) || name.starts_with(TAGS.as_bytes())
}

/// What a reference points at.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tip {
    pub(crate) id: ObjectId,
    /// The object of an annotated tag.
    pub(crate) peeled: Option<ObjectId>,
}

impl From<ObjectId> for Tip {
    fn from(id: ObjectId) -> Self {
        Self { id, peeled: None }
    }
}

/// One record, with hexadecimal ids. Names need not be UTF-8.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Reference<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) id: &'a [u8],
    pub(crate) peeled: Option<&'a [u8]>,
}

impl<'a> Reference<'a> {
    /// Splits off the first record.
    fn take(rest: &mut &'a [u8]) -> Option<Self> {
        let line = |rest: &mut &'a [u8]| rest.split_off(..=memchr(b'\n', rest)?)?.split_last().map(|(_, line)| line);
        let first = line(rest)?;
        let space = if first.get(40) == Some(&b' ') { 40 } else { 64 };
        let peeled = if rest.first() == Some(&b'^') { Some(&line(rest)?[1..]) } else { None };
        Some(Self { name: first.get(space..)?.strip_prefix(b" ")?, id: &first[..space], peeled })
    }

    /// Returns `None` if the record is corrupt.
    pub(crate) fn tip(self) -> Option<Tip> {
        Some(Tip { id: ObjectId::parse(self.id)?, peeled: self.peeled.and_then(ObjectId::parse) })
    }

    pub(crate) fn is_hidden(self) -> bool {
        self.name.starts_with(HIDDEN_REFS.as_bytes())
    }

    pub(crate) fn write(self, records: &mut Vec<u8>) {
        for part in [self.id, b" ", self.name, b"\n"].iter() {
            records.extend_from_slice(part);
        }
        if let Some(peeled) = self.peeled {
            records.extend_from_slice(&[b"^", peeled, b"\n"].concat());
        }
    }
}

/// New targets by name. `None` deletes a reference.
pub(crate) type Edits = BTreeMap<Vec<u8>, Option<Tip>>;

/// Some or all references of a repository. Cheap to clone.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct References {
    /// `None` if a listing does not name it, because it is unborn.
    pub(crate) head: Option<Head>,
    records: Bytes,
}

impl References {
    /// Sorts `records` if necessary, and drops duplicates.
    pub(crate) fn new(head: Option<Head>, records: Bytes) -> Self {
        let given = Self { head, records };
        if given.iter().is_sorted_by(|a, b| a.name < b.name) {
            return given;
        }
        let mut sorted = Vec::new();
        for one in BTreeMap::from_iter(given.iter().map(|one| (one.name, one))).values() {
            one.write(&mut sorted);
        }
        Self { records: sorted.into(), ..given }
    }

    pub(crate) fn records(&self) -> &Bytes {
        &self.records
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Reference<'_>> {
        self.starting_at(b"")
    }

    /// Returns the references whose names do not sort before `name`.
    pub(crate) fn starting_at<'a>(&'a self, name: &[u8]) -> impl Iterator<Item = Reference<'a>> + use<'a> {
        let mut rest = &self.records[self.offset_of(name)..];
        std::iter::from_fn(move || Reference::take(&mut rest))
    }

    pub(crate) fn below<P: AsRef<[u8]>>(&self, prefix: P) -> impl Iterator<Item = Reference<'_>> {
        self.starting_at(prefix.as_ref()).take_while(move |one| one.name.starts_with(prefix.as_ref()))
    }

    pub(crate) fn within<'a>(&'a self, scope: &'a Scope) -> impl Iterator<Item = Reference<'a>> {
        scope.prefixes().flat_map(|prefix| self.below(prefix))
    }

    /// Resolves a full name, or `HEAD`.
    pub(crate) fn get(&self, name: &[u8]) -> Option<Tip> {
        match &self.head {
            Some(Head::Branch(branch)) if name == HEAD.as_bytes() => self.get(branch),
            Some(Head::Detached(id)) if name == HEAD.as_bytes() => Some((*id).into()),
            _ => self.starting_at(name).next().filter(|one| one.name == name)?.tip(),
        }
    }

    pub(crate) fn head_id(&self) -> Option<ObjectId> {
        self.get(HEAD.as_bytes()).map(|tip| tip.id)
    }

    /// Returns the objects of HEAD and of all references.
    pub(crate) fn ids(&self) -> BTreeSet<ObjectId> {
        self.iter().filter_map(|one| ObjectId::parse(one.id)).chain(self.head_id()).collect()
    }

    /// Returns those of `ids` that no reference points at.
    pub(crate) fn without_tips(&self, ids: BTreeSet<ObjectId>) -> BTreeSet<ObjectId> {
        let mut ids = BTreeMap::from_iter(ids.into_iter().map(|id| (id.to_string().into_bytes(), id)));
        if !ids.is_empty() {
            for one in self.iter() {
                ids.remove(one.id);
            }
        }
        ids.into_values().collect()
    }

    /// Returns HEAD, and the references whose names `keep` accepts.
    pub(crate) fn filtered(&self, keep: impl Fn(&[u8]) -> bool) -> Self {
        let mut records = Vec::new();
        for one in self.iter().filter(|one| keep(one.name)) {
            one.write(&mut records);
        }
        Self { head: self.head_id().map(Head::Detached), records: records.into() }
    }

    pub(crate) fn default_branch(&self) -> Option<&[u8]> {
        if let Some(Head::Branch(name)) = &self.head { Some(name) } else { None }
    }

    /// Returns `None` if there are no references.
    pub(crate) fn format(&self) -> Option<Format> {
        self.head_id().or_else(|| Some(self.iter().next()?.tip()?.id)).map(ObjectId::format)
    }

    /// Hashes what `git ls-remote --symref` would print. Stored versions are derived from this, so it must not change.
    pub(crate) fn digest(&self) -> [u8; 32] {
        let mut hash = Sha256::new();
        let mut add = |parts: &[&[u8]]| {
            for part in parts.iter() {
                hash.update(part);
            }
        };
        if let Some(id) = self.head_id() {
            if let Some(branch) = self.default_branch() {
                add(&[b"ref: ", branch, b"\tHEAD\n"]);
            }
            add(&[id.to_string().as_bytes(), b"\tHEAD\n"]);
        }
        for Reference { name, id, peeled } in self.iter() {
            add(&[id, b"\t", name, b"\n"]);
            if let Some(peeled) = peeled {
                add(&[peeled, b"\t", name, b"^{}\n"]);
            }
        }
        hash.finalize().into()
    }

    pub(crate) fn edited(&self, edits: &Edits) -> Self {
        let mut records = Vec::with_capacity(self.records.len() + 128 * edits.len());
        let mut copied = 0;
        for (name, tip) in edits {
            let at = self.offset_of(name).max(copied);
            records.extend_from_slice(&self.records[copied..at]);
            let mut rest = &self.records[at..];
            let exists = Reference::take(&mut rest).is_some_and(|one| one.name == name);
            copied = if exists { self.records.len() - rest.len() } else { at };
            if let Some(tip) = tip {
                let id = tip.id.to_string();
                let peeled = tip.peeled.map(|id| id.to_string());
                Reference { name, id: id.as_bytes(), peeled: peeled.as_deref().map(str::as_bytes) }.write(&mut records);
            }
        }
        records.extend_from_slice(&self.records[copied..]);
        Self { head: self.head.clone(), records: records.into() }
    }

    /// Returns the header of a bundle with the visible references (gitformat-bundle(5)), unless there are none.
    pub(crate) fn bundle_header(&self) -> Option<Vec<u8>> {
        let head = self.head_id().map(|id| format!("{id} HEAD\n")).unwrap_or_default();
        let version = match self.format()? {
            Format::Sha1 => "# v2 git bundle",
            Format::Sha256 => "# v3 git bundle\n@object-format=sha256",
        };
        let mut header = format!("{version}\n{head}").into_bytes();
        for one in self.iter().filter(|one| !one.is_hidden()) {
            Reference { peeled: None, ..one }.write(&mut header);
        }
        header.push(b'\n');
        Some(header)
    }

    /// Reads the references in the header of a bundle.
    pub(crate) fn in_bundle(header: &[u8]) -> Self {
        let mut head = None;
        let mut records = Vec::new();
        for (id, name) in header.split(|byte| *byte == b'\n').filter_map(|line| split_once(line, b' ')) {
            match ObjectId::parse(id) {
                Some(parsed) if name == HEAD.as_bytes() => head = Some(Head::Detached(parsed)),
                Some(_) => Reference { name, id, peeled: None }.write(&mut records),
                None => {}
            }
        }
        Self::new(head, records.into())
    }

    /// Returns where the record of `name` is, or would be.
    fn offset_of(&self, name: &[u8]) -> usize {
        let all = &self.records[..];
        let mut low = 0;
        let mut high = self.records.len();
        while low < high {
            let line_at = |at: usize| memrchr(b'\n', &all[low..at]).map_or(low, |newline| low + newline + 1);
            let line = line_at(low.midpoint(high));
            let start = if all[line] == b'^' && line > low { line_at(line - 1) } else { line };
            let mut rest = &all[start..];
            match Reference::take(&mut rest) {
                Some(one) if one.name < name => low = all.len() - rest.len(),
                _ => high = start,
            }
        }
        low
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn edits_and_lookups_agree_with_a_map(steps in prop::collection::vec(prop::collection::btree_map("[ab/-]{1,3}", 0..4u8, 0..9), 1..5)) {
            let mut references = References::default();
            let mut model = Edits::new();
            let id = |number: u8| ObjectId::parse(format!("{number:040}").as_bytes()).unwrap();
            for step in steps {
                let tip = |number| (number > 0).then(|| Tip { id: id(number), peeled: (number == 3).then(|| id(9)) });
                let edits = Edits::from_iter(step.into_iter().map(|(name, number)| (name.into_bytes(), tip(number))));
                references = references.edited(&edits);
                model.extend(edits);
                prop_assert!(model.iter().all(|(name, tip)| references.get(name) == *tip));
                let below = model.iter().filter(|(name, tip)| name[0] == b'a' && tip.is_some()).map(|(name, _)| name);
                prop_assert!(below.eq(references.below("a").map(|one| one.name)));
            }
        }
    }
}
