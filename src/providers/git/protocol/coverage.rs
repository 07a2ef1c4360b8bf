//! Which references a partial mirror has. Pure.
//!
//! A first mirror may have only branches and tags. It must not list other prefixes as empty, or `git fetch --prune` would
//! delete a client's references. Each covered prefix is a hidden reference, so coverage is stored and copied atomically with
//! the references themselves. A complete mirror has none.

use super::{
    object::ObjectId,
    references::{BRANCHES, Edits, HEAD, Reference, References, TAGS},
};
use crate::provider::Scope;

const MARKERS: &str = "refs/datad-gossip/covers/";

/// Returns what a first mirror covers.
pub(crate) fn initial() -> Scope {
    Scope::from_iter([HEAD, BRANCHES, TAGS])
}

pub(crate) fn is_partial(mirror: &References) -> bool {
    mirror.below(MARKERS).next().is_some()
}

/// Returns whether `mirror` may respond to a listing of `scope`.
pub(crate) fn covers(mirror: &References, scope: &Scope) -> bool {
    uncovered(mirror, scope).is_empty()
}

/// Returns the edits that record that `scope` has been fetched.
pub(crate) fn extend(mirror: &References, scope: &Scope) -> Edits {
    match mirror.below(MARKERS).next().and_then(Reference::tip) {
        Some(tip) if !scope.is_all() => markers(uncovered(mirror, scope), tip.id),
        _ => mirror.below(MARKERS).map(|marker| (marker.name.to_vec(), None)).collect(),
    }
}

/// Returns the markers of `prefixes`. `id` is any object of the mirror.
pub(crate) fn markers<'a>(prefixes: impl IntoIterator<Item = &'a str>, id: ObjectId) -> Edits {
    // Each component must be short enough for a file name.
    let encode = |prefix: &str| Vec::from_iter(prefix.as_bytes().chunks(100).map(hex::encode)).join("/");
    let marker = |prefix| (format!("{MARKERS}{}_", encode(prefix)).into_bytes(), Some(id.into()));
    prefixes.into_iter().map(marker).collect()
}

fn uncovered<'a>(mirror: &References, scope: &'a Scope) -> Vec<&'a str> {
    if !is_partial(mirror) {
        return Vec::new();
    }
    let covered = Scope::from_iter(mirror.below(MARKERS).filter_map(|marker| {
        let digits = Vec::from_iter(marker.name[MARKERS.len()..].iter().copied().filter(u8::is_ascii_hexdigit));
        String::from_utf8(hex::decode(digits).ok()?).ok()
    }));
    let exists = |name: String| mirror.get(name.as_bytes()).is_some() || mirror.below(name + "/").next().is_some();
    // For `main`, git also asks for `refs/main` and `refs/remotes/main`.
    let is_other_spelling = |prefix: &str| {
        ["refs/", "refs/remotes/"].iter().filter_map(|start| prefix.strip_prefix(start)).any(|name| {
            scope.covers(format!("{BRANCHES}{name}").as_bytes())
                && ["", BRANCHES, TAGS].iter().any(|start| exists(format!("{start}{name}")))
        })
    };
    let may_exist = |prefix: &&str| prefix.is_empty() || prefix.starts_with("refs/");
    scope
        .prefixes()
        .filter(may_exist)
        .filter(|prefix| !covered.covers(prefix.as_bytes()) && !is_other_spelling(prefix))
        .collect()
}
