//! Short runs of git before an answer: whether a mirror has an object, and which version it has during an update. A herd of
//! clients shares a few of them.

use std::{
    collections::VecDeque,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering},
    },
};

use tokio::sync::Semaphore;

use crate::{key::Key, provider::DataVersion};

/// Looks of git at once.
const AT_ONCE: usize = 2;
/// Answers that are remembered.
const ANSWERS_MAX: usize = 256;

/// The turns to look, and the last answers.
#[derive(Debug)]
pub(crate) struct RepoQueries {
    pub(crate) turns: Semaphore,
    /// Whether one version of a mirror has an object.
    pack_cache: Mutex<VecDeque<(Key, DataVersion, String, bool)>>,
    /// How many readings of versions have begun.
    readings: AtomicU64,
    /// What they found, with their numbers.
    versions: Mutex<VecDeque<(Key, u64, DataVersion)>>,
}

impl Default for RepoQueries {
    fn default() -> Self {
        Self {
            turns: Semaphore::new(AT_ONCE),
            pack_cache: Mutex::default(),
            readings: AtomicU64::new(0),
            versions: Mutex::default(),
        }
    }
}

impl RepoQueries {
    pub(crate) fn answer(&self, key: &Key, version: DataVersion, object: &str) -> Option<bool> {
        let is_it =
            |(of, at, name, _): &&(Key, DataVersion, String, bool)| (of, *at, &**name) == (key, version, object);
        locked(&self.pack_cache).iter().find(is_it).map(|(.., answer)| *answer)
    }

    pub(crate) fn note(&self, key: &Key, version: DataVersion, object: &str, answer: bool) {
        remember(&self.pack_cache, (key.clone(), version, object.to_owned(), answer));
    }

    /// The version of `key` at some moment after this call: the result of `read`, or of a reading that another caller began while
    /// this one waited for its turn. Cancel safe.
    pub(crate) async fn version(
        &self,
        key: &Key,
        read: impl Future<Output = Option<DataVersion>>,
    ) -> Option<DataVersion> {
        let too_early = self.readings.load(Ordering::SeqCst);
        let _turn = self.turns.acquire().await.ok()?;
        let is_it = |(of, number, _): &&(Key, u64, DataVersion)| of == key && *number > too_early;
        if let Some((.., version)) = locked(&self.versions).iter().rfind(is_it) {
            return Some(*version);
        }
        let number = self.readings.fetch_add(1, Ordering::SeqCst) + 1;
        read.await.inspect(|version| remember(&self.versions, (key.clone(), number, *version)))
    }
}

fn remember<T>(pack_cache: &Mutex<VecDeque<T>>, answer: T) {
    let mut pack_cache = locked(pack_cache);
    if pack_cache.len() >= ANSWERS_MAX {
        pack_cache.pop_front();
    }
    pack_cache.push_back(answer);
}

fn locked<T>(pack_cache: &Mutex<T>) -> MutexGuard<'_, T> {
    pack_cache.lock().expect("no panic under this lock")
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, time::Duration};

    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;
    use crate::providers::testing::key;

    const READING: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_herd_shares_a_few_readings_and_each_client_gets_the_version_of_its_key() {
        let (queries, runs) = (RepoQueries::default(), Cell::new(0));
        let ask = async |name: &'static str| {
            let read = async {
                runs.set(runs.get() + 1);
                sleep(READING).await;
                Some(DataVersion::of_unknown_age(name))
            };
            assert_eq!(queries.version(&key(name), read).await, Some(DataVersion::of_unknown_age(name)));
        };
        join_all(["a"; 100].into_iter().chain(["b"]).map(ask)).await;
        assert_eq!(runs.get(), 2 * AT_ONCE + 1);
    }

    #[tokio::test(start_paused = true)]
    async fn no_client_gets_a_version_that_was_read_before_it_came() {
        let (queries, key) = (RepoQueries::default(), key("a"));
        let ask = async |data: &'static str| {
            let read = async {
                sleep(READING).await;
                Some(DataVersion::of_unknown_age(data))
            };
            queries.version(&key, read).await
        };
        let versions = join_all(["old"; AT_ONCE].into_iter().chain(["new"]).map(ask)).await;
        assert_eq!(versions[AT_ONCE], Some(DataVersion::of_unknown_age("new")));
    }
}
