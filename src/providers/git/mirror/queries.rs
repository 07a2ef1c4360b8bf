//! Limits concurrent git queries about mirrors, coalesces identical ones, and caches their results.

use std::{
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use tokio::{sync::Semaphore, time::Instant};

use crate::{
    key::Key,
    provider::{DataVersion, Description, ProviderError, UpdateError},
    providers::git::protocol::{object::ObjectId, references::References},
    util::{memory, single_flight::SingleFlight, ttl_map::TtlMap},
};

/// Concurrent queries that requests wait for.
const CONCURRENCY: usize = 2;
/// Mirrors in each cache.
const MIRRORS_MAX: usize = 256;
/// Cached object lookups for each mirror.
const OBJECTS_MAX: usize = 256;
/// The capacity and the lifetime of the cache of references.
const REFERENCES_CACHE_BYTES: usize = 256 << 20;
const REFERENCES_TTL: Duration = Duration::from_secs(600);
/// How long object lookups are cached.
const RESULT_TTL: Duration = Duration::from_secs(60);
/// How long a description is cached. It is short because indexing changes a mirror's size without an update.
const DESCRIPTION_TTL: Duration = Duration::from_secs(1);
const VERDICTS_MAX: usize = 4_096;
const VERDICT_TTL: Duration = Duration::from_secs(24 * 3_600);

/// The result of an object lookup.
#[derive(Debug, Clone, Copy)]
pub(super) enum Presence {
    /// Also holds for later versions, until the mirror is invalidated.
    Present,
    AbsentIn(DataVersion),
}

/// A question about history. It names only hashes, so its answer holds for any mirror and for ever.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Question {
    /// Whether the bundle with this name has only the history of its references.
    IsExact(String),
    /// Whether the references with this digest reach the bundle with this name.
    IsReachable(String, [u8; 32]),
    /// Whether the second object reaches the first.
    FastForwards(ObjectId, ObjectId),
}

/// A key, and when its mirror was last updated.
type DescriptionKey = (Key, Option<u64>);

/// The running queries and recent results.
pub(crate) struct RepoQueries {
    permits: Semaphore,
    descriptions: SingleFlight<DescriptionKey, Result<Description, String>>,
    verdicts: SingleFlight<Question, Result<bool, UpdateError>>,
    caches: Mutex<Caches>,
}

struct Caches {
    objects: TtlMap<Key, TtlMap<String, Presence, Instant>, Instant>,
    references: TtlMap<Key, ([u8; 32], References), Instant>,
    descriptions: TtlMap<DescriptionKey, Description, Instant>,
    verdicts: TtlMap<Question, bool, Instant>,
}

impl Default for RepoQueries {
    fn default() -> Self {
        let caches = Caches {
            objects: TtlMap::new(MIRRORS_MAX),
            references: TtlMap::new(memory::scaled(REFERENCES_CACHE_BYTES)),
            descriptions: TtlMap::new(MIRRORS_MAX),
            verdicts: TtlMap::new(VERDICTS_MAX),
        };
        Self {
            permits: Semaphore::new(CONCURRENCY),
            descriptions: SingleFlight::default(),
            verdicts: SingleFlight::default(),
            caches: Mutex::new(caches),
        }
    }
}

impl RepoQueries {
    /// Returns the references that `key` last had, with their digest.
    pub(super) fn references(&self, key: &Key) -> Option<([u8; 32], References)> {
        self.caches().references.get(key, Instant::now()).cloned()
    }

    pub(super) fn keep_references(&self, key: &Key, digest: [u8; 32], references: &References) {
        let weight = references.records().len() + 1_000;
        self.caches().references.insert_weighted(
            key.clone(),
            (digest, references.clone()),
            weight,
            Instant::now(),
            REFERENCES_TTL,
        );
    }

    pub(super) fn drop_references(&self, key: &Key) {
        self.caches().references.remove(key);
    }

    /// Returns whether `version` of a mirror has the object `id`. Without a version, only the cache is used. Cancel safe.
    ///
    /// `query` gives `None` if an update has interfered. That counts as absent, and is not cached.
    pub(super) async fn has_object(
        &self,
        key: &Key,
        version: Option<DataVersion>,
        id: &str,
        query: impl Future<Output = Result<Option<bool>, ProviderError>>,
    ) -> Result<bool, ProviderError> {
        let _permit = self.permits.acquire().await;
        let now = Instant::now();
        let cached = self.caches().objects.get(key, now).and_then(|objects| objects.get(&id.to_owned(), now)).copied();
        match (cached, version) {
            (Some(Presence::Present), _) => Ok(true),
            (Some(Presence::AbsentIn(checked)), Some(version)) if checked.is_same_data(version) => Ok(false),
            (_, None) => Ok(false),
            (_, Some(version)) => {
                let Some(is_present) = query.await? else { return Ok(false) };
                self.record(key, id, if is_present { Presence::Present } else { Presence::AbsentIn(version) });
                Ok(is_present)
            }
        }
    }

    /// Caches the result of an object lookup. A slow lookup in an older version does not overwrite a hit.
    pub(super) fn record(&self, key: &Key, id: &str, presence: Presence) {
        let mut caches = self.caches();
        let id = id.to_owned();
        let now = Instant::now();
        let mut objects = caches.objects.remove(key).unwrap_or_else(|| TtlMap::new(OBJECTS_MAX));
        if !matches!(objects.get(&id, now), Some(Presence::Present)) {
            objects.insert(id, presence, now, RESULT_TTL);
        }
        caches.objects.insert(key.clone(), objects, now, RESULT_TTL);
    }

    /// Returns a recent description of a mirror that was last updated at `updated_ms`. The node limits how many run at
    /// once. Cancel safe.
    pub(super) async fn description(
        &self,
        key: &Key,
        updated_ms: Option<u64>,
        describe: impl Future<Output = Result<Description, ProviderError>>,
    ) -> Result<Description, ProviderError> {
        let key = (key.clone(), updated_ms);
        if let Some(cached) = self.caches().descriptions.get(&key, Instant::now()) {
            return Ok(cached.clone());
        }
        let describe = Box::pin(async {
            let description = describe.await.map_err(|error| error.to_string())?;
            self.caches().descriptions.insert(key.clone(), description.clone(), Instant::now(), DESCRIPTION_TTL);
            Ok(description)
        });
        self.descriptions.join_running(&key, describe).await.map_err(ProviderError::new)
    }

    /// Returns the cached answer to `question`, or that of `check`. Cancel safe.
    pub(super) async fn verdict(
        &self,
        question: Question,
        check: impl Future<Output = Result<bool, UpdateError>>,
    ) -> Result<bool, UpdateError> {
        if let Some(cached) = self.caches().verdicts.get(&question, Instant::now()) {
            return Ok(*cached);
        }
        let verdict = self.verdicts.join_running(&question, Box::pin(check)).await?;
        self.caches().verdicts.insert(question, verdict, Instant::now(), VERDICT_TTL);
        Ok(verdict)
    }

    /// Drops the object lookups of `key`. A version identifies the references, but not the unreachable objects.
    pub(super) fn invalidate(&self, key: &Key) {
        self.caches().objects.remove(key);
        self.drop_references(key);
    }

    fn caches(&self) -> MutexGuard<'_, Caches> {
        self.caches.lock().expect("no panic under this lock")
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::future::join_all;

    use super::*;
    use crate::providers::testing::key;

    async fn slow<T>(runs: &Cell<usize>, result: T) -> T {
        runs.set(runs.get() + 1);
        tokio::time::sleep(Duration::from_millis(10)).await;
        result
    }

    #[tokio::test(start_paused = true)]
    async fn a_description_is_shared_until_it_expires_or_the_mirror_is_updated() {
        let queries = RepoQueries::default();
        let runs = Cell::new(0);
        let describe = async |updated_ms| {
            let describe = slow(&runs, Ok(Description { updated_ms, ..Description::default() }));
            assert_eq!(queries.description(&key("a"), updated_ms, describe).await.unwrap().updated_ms, updated_ms);
            runs.get()
        };
        assert_eq!(join_all([Some(1); 20].map(&describe)).await, [1; 20]);
        assert_eq!((describe(Some(1)).await, describe(Some(2)).await), (1, 2));
        tokio::time::advance(DESCRIPTION_TTL).await;
        assert_eq!(describe(Some(2)).await, 3);
    }

    #[tokio::test]
    async fn an_object_stays_present_during_updates_but_not_in_a_replaced_mirror() {
        let queries = RepoQueries::default();
        let version = Some(DataVersion::of_unknown_age("x"));
        let has = async |name, version, found| {
            queries.has_object(&key(name), version, "id", async { Ok(Some(found)) }).await.unwrap()
        };
        assert!(!has("a", None, true).await && has("a", version, true).await);
        assert!(has("a", None, false).await && !has("b", version, false).await);
        queries.invalidate(&key("a"));
        assert!(!has("a", version, false).await);
    }
}
