//! Carries the `CDN-Loop` chain from a lower tier's request to the fetch or validation that it causes, which runs in another task.
//! It also remembers recent updates, whose keys an upstream tier must not answer from its cached absences.

use std::{
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use tokio::time::Instant;

use crate::{
    key::Key,
    provider::tier::{Chain, NodeId, OriginCall},
    util::ttl_map::TtlMap,
};

const CHAINS_MAX: usize = 16_384;
/// Covers the time that a request waits for a queued fetch.
const CHAIN_TTL: Duration = Duration::from_secs(60);
const UPDATES_MAX: usize = 16_384;
/// Outlasts the `--not-found-ttl` of an upstream tier, unless that is ten times the default.
const UPDATE_TTL: Duration = Duration::from_secs(300);

#[derive(Debug)]
pub(crate) struct Tiers {
    pub(crate) id: NodeId,
    /// The chain of the latest request for each key.
    chains: Mutex<TtlMap<Key, Chain, Instant>>,
    /// Keys, and prefixes that end with `*`.
    updates: Mutex<TtlMap<String, (), Instant>>,
}

impl Tiers {
    pub(crate) fn new(id: NodeId) -> Self {
        Self { id, chains: Mutex::new(TtlMap::new(CHAINS_MAX)), updates: Mutex::new(TtlMap::new(UPDATES_MAX)) }
    }

    /// Records that `chain` is waiting for `key`. Returns false if that would close a loop.
    pub(crate) fn admit(&self, key: &Key, chain: &Chain) -> bool {
        if chain.contains(self.id) {
            return false;
        }
        self.chains().insert(key.clone(), chain.clone(), Instant::now(), CHAIN_TTL);
        true
    }

    /// Returns the context in which to contact the origin of `key`.
    pub(crate) fn origin_call(&self, key: &Key, max_age: Option<Duration>) -> OriginCall {
        let chain = self.chains().get(key, Instant::now()).cloned().unwrap_or_default();
        OriginCall::new(chain.with(self.id), max_age)
    }

    pub(crate) fn note_update(&self, pattern: Key) {
        self.updates().insert(pattern.to_string(), (), Instant::now(), UPDATE_TTL);
    }

    /// Returns whether `key`, or a key or a folder above it, has been updated recently.
    pub(crate) fn was_updated(&self, key: &Key) -> bool {
        let updates = self.updates();
        if updates.keys().next().is_none() {
            return false;
        }
        let key = key.as_str();
        let ends = key.match_indices('/').flat_map(|(at, _)| [at, at + 1]).chain([key.len()]);
        let mut patterns = ends.map(|end| format!("{}*", &key[..end])).chain([key.to_owned()]);
        patterns.any(|pattern| updates.get(&pattern, Instant::now()).is_some())
    }

    fn updates(&self) -> MutexGuard<'_, TtlMap<String, (), Instant>> {
        self.updates.lock().expect("no panic under this lock")
    }

    fn chains(&self) -> MutexGuard<'_, TtlMap<Key, Chain, Instant>> {
        self.chains.lock().expect("no panic under this lock")
    }
}
