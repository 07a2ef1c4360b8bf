//! Finds the other keys under which a repository is mirrored.
//!
//! Forges ignore case and redirect former names, so clients may use names that no webhook mentions. A wrong guess only
//! costs a request, because each key is updated from its own URL. Renames are learned from this node's webhooks and
//! kept in memory.
//!
//! Up to 32 spellings that differ in ASCII case and 8 former names are updated too. The receiving node learns former
//! names from renames, transfers and repository ids, in memory only. After a restart, old names rely on validation and
//! refreshes.

use std::{collections::BTreeSet, sync::Mutex, time::Duration};

use tokio::time::Instant;

use super::payload::{Repository, RepositoryId};
use crate::{client::Client, key::Key, util::ttl_map::TtlMap};

const REPOSITORIES_MAX: usize = 65_536;
const FORMER_PATHS_MAX: usize = 8;
/// Counted from a repository's last event.
const RENAME_TTL: Duration = Duration::from_secs(365 * 24 * 60 * 60);
/// Bounds the work of one delivery, because clients can create any number of spellings.
const SPELLINGS_MAX: usize = 32;

/// The former paths of repositories.
#[derive(Debug)]
pub(crate) struct Renames(Mutex<Paths>);

#[derive(Debug)]
struct Paths {
    /// Detects renames for which the forge sends no event.
    last_seen: TtlMap<RepositoryId, String, Instant>,
    /// By the current path alone, because GitLab's rename event does not name its host. Newest first.
    former: TtlMap<String, Vec<String>, Instant>,
}

impl Default for Renames {
    fn default() -> Self {
        Self(Mutex::new(Paths { last_seen: TtlMap::new(REPOSITORIES_MAX), former: TtlMap::new(REPOSITORIES_MAX) }))
    }
}

impl Renames {
    /// Records an event, and returns the repository's former paths.
    pub(super) fn observe(&self, repository: &Repository, now: Instant) -> Vec<String> {
        let Some(path) = &repository.path else { return Vec::new() };
        let Paths { last_seen, former } = &mut *self.0.lock().expect("no panic under this lock");
        let previous = repository.id.as_ref().and_then(|id| last_seen.get(id, now));
        let names = repository.renamed_from.iter().chain(previous).chain([path]);
        let names = names.flat_map(|name| std::iter::once(name).chain(former.get(name, now).into_iter().flatten()));
        let mut seen = BTreeSet::from([path]);
        let paths: Vec<String> = names.filter(|name| seen.insert(*name)).take(FORMER_PATHS_MAX).cloned().collect();
        if let Some(id) = &repository.id {
            last_seen.insert(id.clone(), path.clone(), now, RENAME_TTL);
        }
        if !paths.is_empty() {
            former.insert(path.clone(), paths.clone(), now, RENAME_TTL);
        }
        paths
    }
}

/// Returns the keys in use that equal `key` when ASCII case is ignored.
///
/// It walks the sorted index like a trie, so the cost depends on the length of the key, not on the number of keys.
pub(super) async fn spellings(client: &Client, key: &Key) -> BTreeSet<Key> {
    let mut prefixes = vec![String::new()];
    for letter in key.as_str().chars() {
        let cases = BTreeSet::from([letter.to_ascii_lowercase(), letter.to_ascii_uppercase()]);
        for prefix in std::mem::take(&mut prefixes) {
            // Lower case first: it is the most common spelling, and must survive the limit.
            for case in cases.iter().rev() {
                let longer = format!("{prefix}{case}");
                if prefixes.len() < SPELLINGS_MAX && !client.keys(&longer, None, 1).await.is_empty() {
                    prefixes.push(longer);
                }
            }
        }
    }
    let candidates = prefixes.into_iter().filter_map(|text| Key::new(text).ok()).chain([key.clone()]);
    // A running first fetch may have missed the push, and a failed one may succeed now.
    candidates.filter(|key| !client.locate(key).holders.is_empty() || client.has_pin(key)).collect()
}
