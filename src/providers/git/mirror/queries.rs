//! Limits concurrent git queries about mirrors, coalesces identical ones, and caches their results.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tokio::{sync::Semaphore, time::Instant};

use crate::{
    key::Key,
    provider::{DataVersion, Description, ProviderError},
    providers::git::protocol::listing::Listing,
    util::{single_flight::SingleFlight, ttl_map::TtlMap},
};

/// Concurrent queries that requests wait for.
const CONCURRENCY: usize = 2;
/// Mirrors in each cache.
const MIRRORS_MAX: usize = 256;
/// Cached object lookups for each mirror.
const OBJECTS_MAX: usize = 256;
/// The capacity of the listing cache: one for each listing, plus one for each reference name in it.
const LISTING_WEIGHT_MAX: usize = 16 << 10;
/// How long listings and object lookups are cached.
const RESULT_TTL: Duration = Duration::from_secs(60);
/// How long a description is cached. It is short because indexing changes a mirror's size without an update.
const DESCRIPTION_TTL: Duration = Duration::from_secs(1);

/// The result of an object lookup.
#[derive(Debug, Clone, Copy)]
pub(super) enum Presence {
    /// Also holds for later versions, until the mirror is invalidated.
    Present,
    AbsentIn(DataVersion),
}

/// A key, and when its mirror was last updated.
type DescriptionKey = (Key, Option<u64>);

/// The running queries and recent results.
pub(crate) struct RepoQueries {
    permits: Semaphore,
    versions: SingleFlight<Key, Option<DataVersion>>,
    descriptions: SingleFlight<DescriptionKey, Result<Description, String>>,
    caches: Mutex<Caches>,
}

struct Caches {
    objects: TtlMap<Key, TtlMap<String, Presence, Instant>, Instant>,
    listings: TtlMap<Key, Arc<Listing>, Instant>,
    descriptions: TtlMap<DescriptionKey, Description, Instant>,
}

impl Default for RepoQueries {
    fn default() -> Self {
        let caches = Caches {
            objects: TtlMap::new(MIRRORS_MAX),
            listings: TtlMap::new(LISTING_WEIGHT_MAX),
            descriptions: TtlMap::new(MIRRORS_MAX),
        };
        Self {
            permits: Semaphore::new(CONCURRENCY),
            versions: SingleFlight::default(),
            descriptions: SingleFlight::default(),
            caches: Mutex::new(caches),
        }
    }
}

impl RepoQueries {
    /// Returns a version that `key` had after this call started. Cancel safe.
    pub(super) async fn version(
        &self,
        key: &Key,
        read: impl Future<Output = Option<DataVersion>>,
    ) -> Option<DataVersion> {
        self.versions.join_next(key, Box::pin(self.limited(read))).await
    }

    /// Returns the listing of `version`, or `None` if the mirror no longer has that version. Cancel safe.
    pub(super) async fn listing(
        &self,
        key: &Key,
        version: DataVersion,
        list: impl Future<Output = Option<Listing>>,
    ) -> Option<Arc<Listing>> {
        let cached = self.caches().listings.get(key, Instant::now()).cloned();
        if let Some(cached) = cached.filter(|listing| version.is_of(listing.digest)) {
            return Some(cached);
        }
        // Takes no permit: time spent in a queue would count against the origin's timeout.
        let listing = Arc::new(list.await.filter(|listing| version.is_of(listing.digest))?);
        let weight = 1 + listing.hidden.len() + listing.excluded.len();
        self.caches().listings.insert_weighted(key.clone(), listing.clone(), weight, Instant::now(), RESULT_TTL);
        Some(listing)
    }

    /// Returns whether `version` of a mirror has the object `id`. Without a version, only the cache is used. Cancel safe.
    pub(super) async fn has_object(
        &self,
        key: &Key,
        version: Option<DataVersion>,
        id: &str,
        query: impl Future<Output = Result<bool, ProviderError>>,
    ) -> Result<bool, ProviderError> {
        let _permit = self.permits.acquire().await;
        let now = Instant::now();
        let cached = self.caches().objects.get(key, now).and_then(|objects| objects.get(&id.to_owned(), now)).copied();
        match (cached, version) {
            (Some(Presence::Present), _) => Ok(true),
            (Some(Presence::AbsentIn(checked)), Some(version)) if checked.is_same_data(version) => Ok(false),
            (_, None) => Ok(false),
            (_, Some(version)) => {
                let is_present = query.await?;
                self.record(key, id, if is_present { Presence::Present } else { Presence::AbsentIn(version) });
                Ok(is_present)
            }
        }
    }

    /// Caches the result of an object lookup. A slow lookup in an older version does not overwrite a hit.
    pub(super) fn record(&self, key: &Key, id: &str, presence: Presence) {
        let (mut caches, id, now) = (self.caches(), id.to_owned(), Instant::now());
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

    /// Drops the object lookups of `key`. A version identifies the references, but not the unreachable objects.
    pub(super) fn invalidate(&self, key: &Key) {
        self.caches().objects.remove(key);
    }

    async fn limited<T>(&self, query: impl Future<Output = T>) -> T {
        let _permit = self.permits.acquire().await;
        query.await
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
    async fn callers_share_a_version_of_their_key_that_was_read_after_they_arrived() {
        let (queries, runs) = (RepoQueries::default(), Cell::new(0));
        let read = async |(name, data): (&str, &str)| {
            let version = Some(DataVersion::of_unknown_age(data));
            assert_eq!(queries.version(&key(name), slow(&runs, version)).await, version);
        };
        join_all([("a", "old"), ("b", "other")].into_iter().chain([("a", "new"); 20]).map(read)).await;
        assert_eq!(runs.get(), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn a_description_is_shared_until_it_expires_or_the_mirror_is_updated() {
        let (queries, runs) = (RepoQueries::default(), Cell::new(0));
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
        let (queries, version) = (RepoQueries::default(), Some(DataVersion::of_unknown_age("x")));
        let has = async |name, version, found| {
            queries.has_object(&key(name), version, "id", async { Ok(found) }).await.unwrap()
        };
        assert!(!has("a", None, true).await && has("a", version, true).await);
        assert!(has("a", None, false).await && !has("b", version, false).await);
        queries.invalidate(&key("a"));
        assert!(!has("a", version, false).await);
    }
}
