//! 23: what clients of one node get of a key does not become older while a node that has the newer version
//! can answer; and it is as new as what the node knows that it could get.

use std::collections::{BTreeMap, BTreeSet};

use datad_gossip::{
    key::{Key, NodeName},
    provider::DataVersion,
};

use crate::model::Violation;

/// The order that nodes give to what they fetch.
#[derive(Debug, Default)]
pub struct Order {
    last: BTreeMap<Key, DataVersion>,
    broken: BTreeSet<Key>,
}

impl Order {
    /// A node begins a fetch. `version`: what it would call data that no other fetch has brought.
    pub fn note(&mut self, key: &Key, version: DataVersion) {
        if self.last.insert(key.clone(), version).is_some_and(|last| version.is_older_than(last)) {
            self.broken.insert(key.clone());
        }
    }

    /// Whether a later fetch of the key counts as older than an earlier one.
    #[must_use]
    pub fn is_broken(&self, key: &Key) -> bool {
        self.broken.contains(key)
    }
}

/// Checks an answer of `name` with version `now`, where it knew all the time that `holder` has version `known`, or a later
/// one, and could get it there.
///
/// # Errors
/// The answer is older.
pub fn check_known(name: &str, key: &Key, known: usize, now: usize, holder: &NodeName) -> Result<(), Violation> {
    if now >= known {
        return Ok(());
    }
    let detail = format!("{name} served version {now} of {key}, although it knows that {holder} has version {known}");
    Err(Violation::safety(23, detail))
}

/// Checks an answer of `name` with version `now`, after one with version `before`. `holder`: a node that has
/// that version still and could answer all the time.
///
/// # Errors
/// The answer is older without need.
pub fn check(name: &str, key: &Key, before: usize, now: usize, holder: Option<&NodeName>) -> Result<(), Violation> {
    match holder.filter(|_| now < before) {
        None => Ok(()),
        Some(holder) => {
            let detail = format!(
                "{name} served version {now} of {key} after serving version {before}, which {holder} still has"
            );
            Err(Violation::safety(23, detail))
        }
    }
}
