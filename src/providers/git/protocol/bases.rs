//! Chooses the tips that a fetch tells the origin about, so that it sends only what is new. Pure.
//!
//! More is not always better: git names the newest commits first, and the origin ends the negotiation as soon as it has found any
//! ancestor. So unrelated pull requests can hide the right one.

use std::{cmp::Reverse, collections::BTreeSet};

use super::{
    object::{ObjectId, number},
    ref_filter::HIDDEN_REFS,
    references::{BRANCHES, Edits, Reference, References, TAGS, is_cloned},
};

/// How many branches, and how many other tips of each kind, are offered.
const BRANCHES_MAX: usize = 2_000;
pub(crate) const OTHERS_MAX: usize = 200;
/// How many pull requests are offered for a commit that may continue any of them.
const PULLS_MAX: usize = 10_000;

/// Returns tips of the mirror that the objects of `edits` are likely to build on. Without edits, they are fetched by id.
pub(crate) fn bases(ours: &References, edits: &Edits) -> BTreeSet<ObjectId> {
    let names = || edits.iter().filter(|(_, tip)| tip.is_some()).map(|(name, _)| name);
    let pulls_max = names().map(|name| pulls_for(ours, name)).max().unwrap_or(PULLS_MAX);
    let mut hidden = Vec::from_iter(ours.below(HIDDEN_REFS));
    hidden.reverse();
    let mut offered = Vec::from_iter(ours.below(BRANCHES).take(BRANCHES_MAX));
    offered.extend(ours.below(TAGS).take(OTHERS_MAX));
    offered.extend(hidden.into_iter().take(OTHERS_MAX));
    offered.extend(names().flat_map(|name| siblings(ours, name)).take(OTHERS_MAX));
    offered.extend(newest_pulls(ours, pulls_max));
    let replaced = edits.keys().filter_map(|name| ours.get(name)).take(PULLS_MAX);
    replaced.chain(offered.into_iter().filter_map(Reference::tip)).map(|tip| tip.id).chain(ours.head_id()).collect()
}

/// Returns how many other pull requests to offer for the new tip of `name`.
fn pulls_for(ours: &References, name: &[u8]) -> usize {
    if is_cloned(name) {
        // It may have merged one.
        OTHERS_MAX
    } else if siblings(ours, name).next().is_some() {
        0
    } else {
        PULLS_MAX
    }
}

/// Returns the references of the same pull request, such as `head` for `merge`, or Gerrit's earlier patch sets.
fn siblings<'a>(ours: &'a References, name: &'a [u8]) -> impl Iterator<Item = Reference<'a>> {
    let end = name.iter().rposition(|byte| *byte == b'/').filter(|_| is_pull(name));
    end.into_iter().flat_map(move |end| ours.below(&name[..=end]))
}

/// Returns the pull requests with the highest numbers.
fn newest_pulls(ours: &References, count: usize) -> Vec<Reference<'_>> {
    if count == 0 {
        return Vec::new();
    }
    let mut pulls = Vec::from_iter(ours.iter().filter(|one| is_pull(one.name)));
    let highest_number = |name: &[u8]| name.split(|byte| *byte == b'/').filter_map(number::<u64>).max();
    pulls.sort_by_cached_key(|one| Reverse(highest_number(one.name)));
    pulls.truncate(count);
    pulls
}

fn is_pull(name: &[u8]) -> bool {
    !is_cloned(name) && !name.starts_with(HIDDEN_REFS.as_bytes())
}
