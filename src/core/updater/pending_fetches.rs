//! What clients were served from an origin and no copy has yet, and when to fetch it (pure).
//!
//! Invariants: each key has at most one attempt at a time. What is added during an attempt outlasts its success. All sizes are
//! bounded, and a bound widens what is fetched rather than dropping a reference.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use serde::{Deserialize, Serialize};

use crate::{
    core::catalog::HlcTimestamp,
    key::Key,
    provider::{Scope, Unstored},
};

/// With more keys, clients wait for the copy instead of being answered early.
const KEYS_MAX: usize = 10_000;
/// More scopes of one key become one, and more prefixes than this become all.
const SCOPES_MAX: usize = 16;
const PREFIXES_MAX: usize = 256;
/// With more parts, all references are fetched, which reach all but rewritten commits.
const PARTS_MAX: usize = 512;
/// A listing of the branches is refused because of the first of these anyway.
const TIPS_MAX: usize = 256;
/// The time for a client to ask for what it was listed. The fetch then serves both, and does not slow the client down.
const LISTING_DELAY: Duration = Duration::from_millis(500);
/// The same for the next round of a client's negotiation.
const TRANSFER_DELAY: Duration = Duration::from_millis(100);
/// Clients delay a fetch for at most this long.
const DELAY_MAX: Duration = Duration::from_secs(10);
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// What one key lacks. This is its stored form.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PendingFetch {
    pub(crate) scopes: BTreeSet<Scope>,
    /// What has probably changed although no client has listed it. The origin is listed for this.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unlisted: Option<Scope>,
    pub(crate) parts: BTreeSet<String>,
    /// The parts that clients have fetched, by the reference that the origin had at each.
    pub(crate) tips: BTreeMap<String, String>,
    /// Whether a node has held the key since. If none does then, it was evicted.
    pub(crate) had_copy: bool,
    /// The key's last forget before this. A later one ends the fetch.
    pub(crate) forget: Option<HlcTimestamp>,
}

impl PendingFetch {
    pub(crate) fn new(unstored: Unstored, had_copy: bool, forget: Option<HlcTimestamp>) -> Self {
        let mut fetch = Self { had_copy, forget, ..Self::default() };
        fetch.merge(&Self {
            scopes: unstored.scope.into_iter().collect(),
            unlisted: unstored.unlisted,
            parts: unstored.parts.into_iter().collect(),
            // The first is from the latest listing.
            tips: unstored.tips.into_iter().rev().collect(),
            had_copy,
            forget,
        });
        fetch
    }

    fn merge(&mut self, later: &Self) {
        self.had_copy = later.had_copy;
        self.scopes.extend(later.scopes.iter().cloned());
        if let Some(unlisted) = &later.unlisted {
            self.unlisted = Some(union(self.unlisted.iter().chain([unlisted])));
        }
        for part in &later.parts {
            if self.parts.len() < PARTS_MAX {
                self.parts.insert(part.clone());
            } else if !self.parts.contains(part) {
                self.scopes.insert(Scope::all());
            }
        }
        for (name, part) in &later.tips {
            if self.tips.len() < TIPS_MAX || self.tips.contains_key(name) {
                self.tips.insert(name.clone(), part.clone());
            }
        }
        let prefixes: usize = self.scopes.iter().map(|scope| scope.prefixes().count()).sum();
        if self.scopes.len() > SCOPES_MAX || prefixes > PREFIXES_MAX || self.scopes.contains(&Scope::all()) {
            self.scopes = BTreeSet::from([union(&self.scopes)]);
        }
    }
}

/// Returns a scope of bounded size that covers all `scopes`.
fn union<'a>(scopes: impl IntoIterator<Item = &'a Scope>) -> Scope {
    let union: Scope = scopes.into_iter().flat_map(Scope::prefixes).collect();
    if union.prefixes().count() <= PREFIXES_MAX { union } else { Scope::all() }
}

#[derive(Debug)]
struct Entry {
    /// All that is pending.
    fetch: PendingFetch,
    phase: Phase,
    failures: u32,
    error: Option<String>,
}

#[derive(Debug)]
enum Phase {
    /// It starts at `due`. Until `latest`, clients can postpone that.
    Waiting { due: Duration, latest: Duration },
    /// `added` has come since the attempt began.
    Running { added: Option<PendingFetch> },
}

/// How an attempt has ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Attempted {
    Fetched,
    /// Nothing of it is to be fetched any more.
    Obsolete,
    Failed(String),
}

/// An attempt to start.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Due {
    pub(crate) key: Key,
    pub(crate) fetch: PendingFetch,
    pub(crate) is_retry: bool,
}

/// The pending fetches of one node.
#[derive(Debug, Default)]
pub(crate) struct PendingFetches {
    entries: BTreeMap<Key, Entry>,
    /// How many clients are receiving data of each key from its origin.
    transfers: BTreeMap<Key, usize>,
}

impl PendingFetches {
    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(crate) fn get(&self, key: &Key) -> Option<&PendingFetch> {
        self.entries.get(key).map(|entry| &entry.fetch)
    }

    pub(crate) fn has_room(&self, key: &Key) -> bool {
        self.entries.len() < KEYS_MAX || self.entries.contains_key(key)
    }

    /// Returns each key with its fetch, and the error of its last attempt.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Key, &PendingFetch, Option<&str>)> {
        self.entries.iter().map(|(key, entry)| (key, &entry.fetch, entry.error.as_deref()))
    }

    /// Merges `fetch` into that of `key`. The origin has just answered, so this ends a backoff.
    pub(crate) fn add(&mut self, now: Duration, key: &Key, fetch: &PendingFetch) {
        let fresh = || Phase::Waiting { due: now + LISTING_DELAY, latest: now + DELAY_MAX };
        let entry = self.entries.entry(key.clone());
        let entry = entry.or_insert_with(|| Entry { fetch: fetch.clone(), phase: fresh(), failures: 0, error: None });
        if entry.fetch.forget < fetch.forget {
            entry.fetch = fetch.clone();
        }
        entry.fetch.merge(fetch);
        match &mut entry.phase {
            Phase::Running { added } => {
                let added = added.get_or_insert_with(|| fetch.clone());
                added.merge(fetch);
                added.forget = entry.fetch.forget;
            }
            Phase::Waiting { due, .. } => *due = (*due).min(now + DELAY_MAX),
        }
    }

    /// Records that some node holds `key`.
    pub(crate) fn note_copy(&mut self, key: &Key) {
        let Some(entry) = self.entries.get_mut(key) else { return };
        entry.fetch.had_copy = true;
        if let Phase::Running { added: Some(added) } = &mut entry.phase {
            added.had_copy = true;
        }
    }

    /// Holds back the fetch of `key`, which would share the link with a client.
    pub(crate) fn begin_transfer(&mut self, key: &Key) {
        *self.transfers.entry(key.clone()).or_default() += 1;
    }

    pub(crate) fn end_transfer(&mut self, now: Duration, key: &Key) {
        let running = self.transfers.remove(key).unwrap_or_default();
        if running > 1 {
            self.transfers.insert(key.clone(), running - 1);
        }
        if let Some(Entry { phase: Phase::Waiting { due, latest }, failures: 0, .. }) = self.entries.get_mut(key) {
            *due = (now + TRANSFER_DELAY).min(*latest);
        }
    }

    /// Returns when the next attempt is due.
    pub(crate) fn next_due(&self) -> Option<Duration> {
        self.entries.iter().filter_map(|(key, entry)| self.due(key, entry)).min()
    }

    fn due(&self, key: &Key, entry: &Entry) -> Option<Duration> {
        let Phase::Waiting { due, latest } = entry.phase else { return None };
        Some(if self.transfers.contains_key(key) { due.max(latest) } else { due })
    }

    /// Starts up to `limit` attempts, those first that have been due for the longest.
    pub(crate) fn start(&mut self, now: Duration, limit: usize) -> Vec<Due> {
        let waiting = self.entries.iter().filter_map(|(key, entry)| Some((self.due(key, entry)?, key.clone())));
        let due = BTreeSet::from_iter(waiting.filter(|(due, _)| *due <= now));
        let mut started = Vec::new();
        for (_, key) in due.into_iter().take(limit) {
            let entry = self.entries.get_mut(&key).expect("it was just listed");
            entry.phase = Phase::Running { added: None };
            started.push(Due { fetch: entry.fetch.clone(), is_retry: entry.failures > 0, key });
        }
        started
    }

    /// Ends the attempt of `key`. `jitter` is in `0.0..1.0`.
    pub(crate) fn finish(&mut self, now: Duration, key: &Key, attempted: Attempted, jitter: f64) {
        let Some(mut entry) = self.entries.remove(key) else { return };
        match (attempted, entry.phase) {
            (Attempted::Failed(error), _) => {
                let backoff = BACKOFF_MIN.saturating_mul(1 << entry.failures.min(16)).min(BACKOFF_MAX);
                let due = now + backoff.mul_f64(1.0 - jitter / 4.0);
                entry.phase = Phase::Waiting { due, latest: due };
                entry.failures += 1;
                entry.error = Some(error);
                self.entries.insert(key.clone(), entry);
            }
            (_, Phase::Running { added: Some(added) }) => self.add(now, key, &added),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn key() -> Key {
        Key::new("a").unwrap()
    }

    fn listing(prefix: &str) -> PendingFetch {
        PendingFetch::new(Unstored::listing(Scope::from_iter([prefix])), true, None)
    }

    fn started(prefix: &str) -> PendingFetches {
        let mut pending = PendingFetches::default();
        pending.add(Duration::ZERO, &key(), &listing(prefix));
        assert!(pending.start(Duration::ZERO, 9).is_empty());
        assert_eq!(pending.start(SECOND, 9), [Due { key: key(), fetch: listing(prefix), is_retry: false }]);
        pending
    }

    #[test]
    fn what_is_added_during_an_attempt_outlasts_it() {
        let mut pending = started("a");
        pending.add(SECOND, &key(), &listing("b"));
        assert!(pending.start(99 * SECOND, 9).is_empty());
        assert_eq!(pending.get(&key()).unwrap().scopes.len(), 2);
        pending.finish(99 * SECOND, &key(), Attempted::Fetched, 0.0);
        assert_eq!(pending.start(100 * SECOND, 9)[0].fetch, listing("b"));
        pending.finish(100 * SECOND, &key(), Attempted::Fetched, 0.0);
        assert_eq!((pending.len(), pending.next_due()), (0, None));
    }

    #[test]
    fn failures_double_the_backoff_up_to_a_minute_and_lose_nothing() {
        let mut pending = started("a");
        let mut now = SECOND;
        for seconds in [1, 2, 4, 8, 16, 32, 60, 60] {
            pending.finish(now, &key(), Attempted::Failed("down".into()), 0.0);
            now += seconds * SECOND;
            assert_eq!(pending.next_due(), Some(now));
            assert_eq!(pending.start(now, 9), [Due { key: key(), fetch: listing("a"), is_retry: true }]);
        }
    }

    #[test]
    fn transfers_postpone_a_fetch_but_not_for_ever() {
        let mut pending = PendingFetches::default();
        pending.begin_transfer(&key());
        pending.add(Duration::ZERO, &key(), &listing("a"));
        assert_eq!(pending.next_due(), Some(DELAY_MAX));
        pending.end_transfer(2 * SECOND, &key());
        assert_eq!(pending.next_due(), Some(2 * SECOND + TRANSFER_DELAY));
        pending.begin_transfer(&key());
        pending.end_transfer(99 * SECOND, &key());
        assert_eq!(pending.next_due(), Some(DELAY_MAX));
    }

    #[test]
    fn a_burst_of_fetches_by_id_shares_one_listing() {
        let unlisted = Some(Scope::from_iter(["refs/heads/"]));
        let by_id = PendingFetch { unlisted, ..PendingFetch::default() };
        let mut pending = PendingFetches::default();
        for _ in 0..8 {
            pending.add(Duration::ZERO, &key(), &by_id);
        }
        assert_eq!(pending.start(SECOND, 9), [Due { key: key(), fetch: by_id, is_retry: false }]);
        pending.finish(SECOND, &key(), Attempted::Fetched, 0.0);
        assert_eq!(pending.len(), 0);
    }

    #[test]
    fn bounds_widen_a_fetch() {
        let mut fetch = PendingFetch::default();
        for number in 0..=SCOPES_MAX {
            fetch.merge(&listing(&format!("refs/pull/{number}/")));
        }
        assert_eq!(fetch.scopes.len(), 1);
        assert!(fetch.scopes.iter().all(|scope| scope.covers(b"refs/pull/16/head") && !scope.is_all()));
        fetch.merge(&PendingFetch { parts: (0..=PARTS_MAX).map(|id| id.to_string()).collect(), ..Default::default() });
        assert_eq!((fetch.parts.len(), fetch.scopes), (PARTS_MAX, BTreeSet::from([Scope::all()])));
    }

    #[test]
    fn a_request_after_a_forget_replaces_the_fetch_from_before() {
        let mut pending = started("a");
        let later = PendingFetch { forget: Some(HlcTimestamp { ms: 5, count: 0 }), ..listing("b") };
        pending.add(SECOND, &key(), &later);
        pending.finish(SECOND, &key(), Attempted::Obsolete, 0.0);
        assert_eq!(pending.get(&key()), Some(&later));
    }
}
