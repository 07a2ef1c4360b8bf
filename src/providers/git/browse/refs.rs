//! The references of a mirror: resolving names, and the `refs` route. Pure.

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
        object::ObjectId,
        ref_filter::HIDDEN_REFS,
        references::{Reference, References},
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
pub(super) struct RefTable(pub(super) References);

/// The reference that `REV/PATH` starts with.
pub(super) struct Match<'a> {
    /// Its full name.
    pub(super) name: Vec<u8>,
    pub(super) id: ObjectId,
    pub(super) path: &'a [u8],
}

impl RefTable {
    /// Finds the longest reference that `target` starts with.
    pub(super) fn longest_match<'a>(&self, target: &'a [u8]) -> Option<Match<'a>> {
        let mut ends = (1..=target.len()).rev().filter(|end| target.get(*end).is_none_or(|byte| *byte == b'/'));
        ends.find_map(|end| {
            PREFIXES.iter().find_map(|prefix| {
                let name = [prefix, &target[..end]].concat();
                let tip = self.0.get(&name).filter(|_| !name.starts_with(HIDDEN_REFS.as_bytes()))?;
                Some(Match { id: tip.peeled.unwrap_or(tip.id), name, path: target.get(end + 1..).unwrap_or_default() })
            })
        })
    }

    /// Returns a page of branches and tags.
    pub(super) fn page(&self, key: &Key, request: &Parts, options: &Options) -> Response<Bytes> {
        let mut remaining = [BRANCHES, TAGS].into_iter().flat_map(|prefix| {
            let rest = self.0.starting_at(options.after.as_slice().max(prefix));
            rest.take_while(move |one| one.name.starts_with(prefix)).filter(|one| one.name != options.after)
        });
        let page: Vec<_> = remaining.by_ref().take(options.limit).collect();
        let next =
            remaining.next().and(page.last()).map(|last| link(key, request, "refs", &[("after", encode(last.name))]));
        let below =
            |prefix: &[u8]| page.iter().filter_map(|one| Some(describe(one.name.strip_prefix(prefix)?, one))).collect();
        let refs = Refs {
            default_branch: self.0.default_branch().and_then(|name| name.strip_prefix(BRANCHES)).map(text),
            branches: below(BRANCHES),
            tags: below(TAGS),
            next,
        };
        json(&refs, refs.next.as_deref())
    }
}

fn describe(name: &[u8], Reference { id, peeled, .. }: &Reference<'_>) -> Ref {
    Ref { name: text(name), name_encoded: encoded_if_lossy(name), id: text(id), commit: text(peeled.unwrap_or(id)) }
}

/// Returns prefixes of all references that `REV/PATH` can start with. They omit the path, so that requests share checks.
pub(super) fn candidates(target: &[u8]) -> Vec<String> {
    let candidate = |prefix: &[u8]| {
        let name = [prefix, target].concat();
        let parts = Vec::from_iter(name.split(|byte| *byte == b'/'));
        // The namespaces of reviews are too large to list.
        let length = match parts[..] {
            [b"refs", b"changes", ..] => 5,
            [b"refs", b"pull" | b"merge-requests" | b"pull-requests", _, b"head" | b"merge" | b"from", ..] => 4,
            [b"refs", b"heads" | b"tags" | b"pull" | b"merge-requests" | b"pull-requests", ..] => 3,
            [b"refs", ..] => 2,
            _ => 1,
        };
        text(&parts[..length.min(parts.len())].join(&b'/'))
            .chars()
            .take_while(|letter| *letter != '\u{fffd}' && !letter.is_control())
            .collect()
    };
    PREFIXES.map(candidate).into_iter().filter(|name: &String| name == "HEAD" || name.starts_with("refs/")).collect()
}
