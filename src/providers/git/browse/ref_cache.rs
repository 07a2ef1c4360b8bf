//! Caches the references of mirrors by version, so that resolving a name starts no process.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use tokio::{sync::Semaphore, time::Instant};

use super::{
    error::{BrowseError, Result},
    refs::RefTable,
};
use crate::{
    key::Key,
    provider::{DataVersion, ServeError},
    providers::git::{mirror::store::Mirrors, origin::template::Scheme, process::stderr::is_shortage},
    util::{single_flight::SingleFlight, ttl_map::TtlMap},
};

/// The capacity of the cache, and so the limit for one mirror. A reference takes about 200 bytes.
const REFERENCES_MAX: usize = 1_000_000;
/// The overhead of a table, in references.
const TABLE_WEIGHT: usize = 10;
const TTL: Duration = Duration::from_secs(600);
/// Concurrent listings.
const CONCURRENCY: usize = 4;

type Tables = TtlMap<Key, (DataVersion, Arc<RefTable>), Instant>;

pub(super) struct RefCache {
    tables: Mutex<Tables>,
    /// An error is git's message.
    listings: SingleFlight<Key, Result<Arc<RefTable>, String>>,
    permits: Semaphore,
}

impl RefCache {
    pub(super) fn new() -> Self {
        let tables = Mutex::new(TtlMap::new(REFERENCES_MAX + TABLE_WEIGHT));
        Self { tables, listings: SingleFlight::default(), permits: Semaphore::new(CONCURRENCY) }
    }

    /// Returns references that are at least as new as `version`. Cancel safe.
    pub(super) async fn get(
        &self,
        mirrors: &Mirrors,
        key: &Key,
        version: Option<DataVersion>,
    ) -> Result<Arc<RefTable>> {
        let table = match self.cached(key, version) {
            Some(table) => Ok(table),
            None => self.listings.join_next(key, Box::pin(self.load(mirrors, key))).await,
        };
        match table {
            Ok(table) if table.len() < REFERENCES_MAX => Ok(table),
            Ok(_) => Err(BrowseError::Limit(format!(
                "the repository has {REFERENCES_MAX} or more references; use a full commit id"
            ))),
            Err(reason) if is_shortage(&reason) => Err(ServeError::shortage(reason).into()),
            Err(reason) => Err(BrowseError::suspect(reason)),
        }
    }

    async fn load(&self, mirrors: &Mirrors, key: &Key) -> Result<Arc<RefTable>, String> {
        let _permit = self.permits.acquire().await;
        let before = mirrors.store.settled_version(key).await;
        if let Some(table) = self.cached(key, before) {
            return Ok(table);
        }
        let table = Arc::new(list(mirrors, key).await?);
        // A listing that overlaps with an update belongs to neither version.
        if let Some(version) = mirrors.store.settled_version(key).await.filter(|after| Some(*after) == before) {
            let weight = table.len() + TABLE_WEIGHT;
            self.tables().insert_weighted(key.clone(), (version, table.clone()), weight, Instant::now(), TTL);
        }
        Ok(table)
    }

    fn cached(&self, key: &Key, version: Option<DataVersion>) -> Option<Arc<RefTable>> {
        let (cached, table) = self.tables().get(key, Instant::now())?.clone();
        cached.is_same_data(version?).then_some(table)
    }

    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().expect("no panic under this lock")
    }
}

async fn list(mirrors: &Mirrors, key: &Key) -> Result<RefTable, String> {
    let key_dir = mirrors.store.key_dir(key);
    let run = mirrors.program.command(["ls-remote".as_ref(), "--".as_ref(), key_dir.as_os_str()], Some(Scheme::File));
    let head = mirrors.store.durable.run(move |durable| durable.read(&key_dir.join("HEAD"))).await;
    let mut table = RefTable::new(&head.map_err(|error| format!("cannot read HEAD: {error}"))?);
    let push = |line: &[u8]| {
        if table.len() < REFERENCES_MAX {
            table.push(line);
        }
    };
    let outcome = mirrors.program.run_streaming(run, push).await.map_err(|error| error.to_string())?;
    if outcome.success { Ok(table) } else { Err(format!("cannot list the references: {}", outcome.stderr.trim())) }
}
