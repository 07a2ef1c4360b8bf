//! The references of a mirror: resolving names, and the `refs` route. Pure.

use std::{collections::BTreeMap, ops::Bound};

use bytes::Bytes;
use http::{Response, request::Parts};

use super::{
    error::Result,
    query::{Query, encode},
    response::{encoded_if_lossy, json, link, text},
};
use crate::{
    key::Key,
    provider::repository::{Ref, Refs},
    providers::git::protocol::{
        object::{ObjectId, split_once},
        ref_filter::HIDDEN_REFS,
    },
};

const BRANCHES: &[u8] = b"refs/heads/";
pub(super) const TAGS: &[u8] = b"refs/tags/";
/// The prefixes that a name is tried with, in the order of gitrevisions(7).
pub(super) const PREFIXES: [&[u8]; 4] = [b"", b"refs/", TAGS, BRANCHES];

pub(super) struct Options {
    after: Vec<u8>,
    limit: usize,
}

impl Options {
    pub(super) fn parse(query: &mut Query<'_>) -> Result<Self> {
        Ok(Self { after: query.bytes("after")?.unwrap_or_default(), limit: query.limit(1_000)? })
    }
}

/// The references that clients see, including `HEAD`.
#[derive(Default)]
pub(super) struct RefTable {
    default_branch: Option<String>,
    targets: BTreeMap<Vec<u8>, Target>,
}

struct Target {
    id: ObjectId,
    peeled: ObjectId,
}

/// The reference that `REV/PATH` starts with.
pub(super) struct Match<'a> {
    /// Its full name.
    pub(super) name: Vec<u8>,
    pub(super) id: ObjectId,
    pub(super) path: &'a [u8],
}

impl RefTable {
    /// Creates an empty table from the content of the file `HEAD`.
    pub(super) fn new(head: &[u8]) -> Self {
        Self { default_branch: head.trim_ascii_end().strip_prefix(b"ref: refs/heads/").map(text), ..Self::default() }
    }

    /// Adds a line of `git ls-remote`.
    pub(super) fn push(&mut self, line: &[u8]) {
        let Some((id, name)) = split_once(line.trim_ascii_end(), b'\t') else { return };
        let Some(id) = ObjectId::parse(id).filter(|_| !name.starts_with(HIDDEN_REFS.as_bytes())) else { return };
        let name = name.strip_suffix(b"^{}").unwrap_or(name);
        self.targets.entry(name.to_vec()).or_insert(Target { id, peeled: id }).peeled = id;
    }

    pub(super) fn len(&self) -> usize {
        self.targets.len()
    }

    /// Finds the longest reference that `target` starts with.
    pub(super) fn longest_match<'a>(&self, target: &'a [u8]) -> Option<Match<'a>> {
        let mut ends = (1..=target.len()).rev().filter(|end| target.get(*end).is_none_or(|byte| *byte == b'/'));
        ends.find_map(|end| {
            PREFIXES.iter().find_map(|prefix| {
                let name = [prefix, &target[..end]].concat();
                Some(Match {
                    id: self.targets.get(&name)?.peeled,
                    name,
                    path: target.get(end + 1..).unwrap_or_default(),
                })
            })
        })
    }

    /// Returns a page of branches and tags.
    pub(super) fn page(&self, key: &Key, request: &Parts, options: &Options) -> Response<Bytes> {
        let mut remaining = [BRANCHES, TAGS].into_iter().flat_map(|prefix| {
            let after = (Bound::Excluded(options.after.as_slice().max(prefix)), Bound::Unbounded);
            self.targets.range::<[u8], _>(after).take_while(move |(name, _)| name.starts_with(prefix))
        });
        let page: Vec<_> = remaining.by_ref().take(options.limit).collect();
        let next =
            remaining.next().and(page.last()).map(|(last, _)| link(key, request, "refs", &[("after", encode(last))]));
        let below = |prefix: &[u8]| {
            page.iter().filter_map(|(name, target)| Some(target.describe(name.strip_prefix(prefix)?))).collect()
        };
        let refs =
            Refs { default_branch: self.default_branch.clone(), branches: below(BRANCHES), tags: below(TAGS), next };
        json(&refs, refs.next.as_deref())
    }
}

impl Target {
    fn describe(&self, name: &[u8]) -> Ref {
        Ref {
            name: text(name),
            name_encoded: encoded_if_lossy(name),
            id: self.id.to_string(),
            commit: self.peeled.to_string(),
        }
    }
}
