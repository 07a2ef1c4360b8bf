//! Decides which fields a type must know in order to load a state without a loss.
//!
//! A field is dispensable if it is null or skipped wherever it occurs, and the writer's own type decodes the same value without it.
//! An older type may drop such a field, so one that was never set allows a rollback.

use std::collections::BTreeSet;

use super::{
    fields::{Census, Fields, NullEntry, PATHS_MAX},
    maps::{self, MapEntry},
    round_trip::Original,
};

/// Each trial decodes the state. One suffices unless a null field is needed. Fields that remain undecided are needed.
const TRIALS_MAX: usize = 64;

/// Returns the fields of `original` that are not dispensable. `encoded` must stem from that very value, whose order it shares.
pub(crate) fn fields(original: &Original<'_>, encoded: &[u8]) -> Fields {
    let mut census = Census::of(original.value());
    // Beyond this limit, paths share counters. A lower count would let a reader's null field stand in for one that it lacks.
    if census.counts.len() <= PATHS_MAX {
        for path in dispensable(&census, original, encoded) {
            census.counts.remove(&path);
        }
    }
    Fields::from_counts(census.counts)
}

fn dispensable(census: &Census, original: &Original<'_>, encoded: &[u8]) -> Vec<u32> {
    let mut paths = Vec::new();
    let mut candidates = Vec::new();
    for (path, unset) in &census.unset {
        let count = census.counts[path];
        if unset.skips == count {
            paths.push(*path);
        } else if unset.skips + unset.nulls == count {
            candidates.push(*path);
        }
    }
    if !candidates.is_empty()
        && let Some(nulls) = locate_null_fields(census, encoded)
    {
        let mut search = Search { original, encoded, nulls, omitted: BTreeSet::new(), trials: 0 };
        search.omit(&candidates);
        paths.extend(search.omitted);
    }
    paths
}

/// Returns the path and the place of each null field, unless the bytes have other nulls than the serializer has seen.
fn locate_null_fields(census: &Census, encoded: &[u8]) -> Option<Vec<(u32, MapEntry)>> {
    let entries = maps::null_entries(encoded)?;
    if entries.len() != census.null_entries.len() {
        return None;
    }
    let mut nulls = Vec::with_capacity(entries.len());
    for (seen, entry) in census.null_entries.iter().zip(entries) {
        let NullEntry::Field(path) = seen else { continue };
        if !entry.has_name(encoded, &census.unset[path].name) {
            return None;
        }
        nulls.push((*path, entry));
    }
    Some(nulls)
}

/// A binary search for the null fields that can be omitted together.
struct Search<'a> {
    original: &'a Original<'a>,
    encoded: &'a [u8],
    nulls: Vec<(u32, MapEntry)>,
    omitted: BTreeSet<u32>,
    trials: usize,
}

impl Search<'_> {
    /// Adds to `omitted` those of the sorted `paths` whose absence changes nothing.
    fn omit(&mut self, paths: &[u32]) {
        if self.trials == TRIALS_MAX {
            return;
        }
        self.trials += 1;
        let mut entries = Vec::new();
        for (path, entry) in &self.nulls {
            if self.omitted.contains(path) || paths.binary_search(path).is_ok() {
                entries.push(entry);
            }
        }
        if self.original.is_kept_by(&maps::without(self.encoded, &entries)) {
            self.omitted.extend(paths);
        } else if paths.len() > 1 {
            let (first, second) = paths.split_at(paths.len() / 2);
            self.omit(first);
            self.omit(second);
        }
    }
}
