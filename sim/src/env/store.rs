//! The simulated database: rows with versions, which outlive all machines.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use rand::{RngExt, rngs::StdRng};
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::sleep;

use crate::{
    model::{Clock, Name},
    script::{Script, Sickness, SicknessKind},
    trace::Trace,
};

/// How often a hanging request checks whether the fault is over.
const HANG_INTERVAL: Duration = Duration::from_millis(100);

/// One machine's connection to the database. Cheap to clone.
///
/// Each operation is atomic. A write continues if its future is dropped.
///
/// # Panics
/// A method panics if a value cannot be encoded, or a row does not have the requested type.
#[derive(Clone)]
pub struct Store {
    database: Arc<Database>,
    machine: Name,
}

/// A row of the database.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Row<T> {
    /// Its value, or `None` if it does not exist.
    pub value: Option<T>,
    /// The number of its writes and deletions so far.
    pub version: u64,
}

/// Why an operation of the database failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoreError {
    /// Nothing was executed.
    #[error("the database refused the connection")]
    Refused,
    /// A write may or may not have been committed.
    #[error("the connection to the database was lost")]
    ConnectionLost,
    /// The row has another version, and was not changed.
    #[error("the row has another version")]
    Conflict,
}

struct Database {
    rows: Mutex<BTreeMap<String, Row<Bytes>>>,
    rng: Mutex<StdRng>,
    faults: Vec<Sickness>,
    faults_end: Duration,
    clock: Clock,
    trace: Trace,
}

impl Store {
    /// Creates an empty database, and a connection that has no faults.
    pub(super) fn new(script: &Script, rng: StdRng, clock: Clock, trace: Trace) -> Self {
        let faults = script.sicknesses.iter().filter(|sickness| sickness.kind.is_of_database()).cloned().collect();
        let database =
            Database { rows: Mutex::default(), rng: rng.into(), faults, faults_end: script.lasts, clock, trace };
        Self { database: Arc::new(database), machine: "setup".into() }
    }

    pub(super) fn connect(&self, machine: Name) -> Self {
        Self { database: self.database.clone(), machine }
    }

    /// Returns the value of `key`.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub async fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, StoreError> {
        Ok(self.row(key).await?.value)
    }

    /// Returns the value of `key` with its version.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub async fn row<T: DeserializeOwned>(&self, key: &str) -> Result<Row<T>, StoreError> {
        self.execute(|| Ok(self.peek(key))).await
    }

    /// Returns the values whose keys start with `prefix`.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub async fn list<T: DeserializeOwned>(&self, prefix: &str) -> Result<BTreeMap<String, T>, StoreError> {
        let read = || {
            let rows = self.rows().clone().into_iter().filter(|(key, _)| key.starts_with(prefix));
            Ok(rows.filter_map(|(key, row)| Some((key.clone(), decode(&key, &row.value?)))).collect())
        };
        self.execute(read).await
    }

    /// Writes a value, and returns its version.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub async fn put<T: Serialize + ?Sized>(&self, key: &str, value: &T) -> Result<u64, StoreError> {
        self.write(key, None, Some(encode(value))).await
    }

    /// Like [`Store::put`], if the row still has `version`. That is 0 for a row that has never existed.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub async fn put_if<T: Serialize + ?Sized>(&self, key: &str, version: u64, value: &T) -> Result<u64, StoreError> {
        self.write(key, Some(version), Some(encode(value))).await
    }

    /// Deletes a value, and returns the row's new version.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub async fn delete(&self, key: &str) -> Result<u64, StoreError> {
        self.write(key, None, None).await
    }

    /// Like [`Store::delete`], if the row still has `version`.
    ///
    /// # Errors
    /// See [`StoreError`].
    pub async fn delete_if(&self, key: &str, version: u64) -> Result<u64, StoreError> {
        self.write(key, Some(version), None).await
    }

    /// Returns a row at once and without faults. Use it in checks.
    #[must_use]
    pub fn peek<T: DeserializeOwned>(&self, key: &str) -> Row<T> {
        let row = self.rows().get(key).cloned().unwrap_or_default();
        Row { value: row.value.map(|bytes| decode(key, &bytes)), version: row.version }
    }

    /// Writes a value at once and without faults. Use it in [`App::prepare`](crate::App::prepare).
    pub fn preload<T: Serialize + ?Sized>(&self, key: &str, value: &T) {
        self.commit(key, None, Some(encode(value))).expect("a write without a condition has no conflict");
    }

    /// Lists the faults of any machine that were present at some time since `since`.
    pub(crate) fn faults_since(&self, since: Duration) -> impl Iterator<Item = &Sickness> {
        let database = &self.database;
        let now = database.clock.now();
        database.faults.iter().filter(move |fault| since < database.faults_end && fault.overlaps(since, now))
    }

    async fn write(&self, key: &str, expected: Option<u64>, value: Option<Bytes>) -> Result<u64, StoreError> {
        let store = self.clone();
        let key = key.to_owned();
        let sent = tokio::spawn(async move {
            let result = store.execute(|| store.commit(&key, expected, value)).await;
            if let Err(error) = result {
                store.database.trace.note(format!("{} database: a write of {key} fails: {error}", store.machine));
            }
            result
        });
        sent.await.unwrap_or(Err(StoreError::ConnectionLost))
    }

    fn commit(&self, key: &str, expected: Option<u64>, value: Option<Bytes>) -> Result<u64, StoreError> {
        let mut rows = self.rows();
        let row = rows.entry(key.to_owned()).or_default();
        if expected.is_some_and(|expected| expected != row.version) {
            return Err(StoreError::Conflict);
        }
        let version = row.version + 1;
        // The checksum lets the check for determinism see the value.
        let content =
            value.as_ref().map_or("deleted".to_owned(), |value| format!("crc {:08x}", crc32fast::hash(value)));
        self.database.trace.note(format!("{} database: commits version {version} of {key} ({content})", self.machine));
        *row = Row { value, version };
        Ok(version)
    }

    /// Runs `operation` between a request and a reply, which suffer this machine's faults.
    async fn execute<T>(&self, operation: impl FnOnce() -> Result<T, StoreError>) -> Result<T, StoreError> {
        self.travel().await;
        if self.has(SicknessKind::DatabaseRefuses {}) {
            return Err(StoreError::Refused);
        }
        let breaks = self.has(SicknessKind::DatabaseLosesReplies {}) && self.rng().random();
        if breaks && self.rng().random_bool(0.25) {
            return Err(StoreError::ConnectionLost);
        }
        let result = operation();
        self.travel().await;
        if breaks { Err(StoreError::ConnectionLost) } else { result }
    }

    async fn travel(&self) {
        // Even a healthy database has outliers, which reorder requests.
        let mut longest = Duration::from_millis(if self.rng().random_bool(0.1) { 100 } else { 5 });
        for fault in self.faults() {
            if let SicknessKind::DatabaseSlow { delay } = fault {
                longest += delay;
            }
        }
        let delay = longest.mul_f64(self.rng().random());
        sleep(delay).await;
        while self.has(SicknessKind::DatabaseHangs {}) {
            sleep(HANG_INTERVAL).await;
        }
    }

    fn has(&self, fault: SicknessKind) -> bool {
        self.faults().any(|present| present == fault)
    }

    fn faults(&self) -> impl Iterator<Item = SicknessKind> {
        self.faults_since(self.database.clock.now()).filter(|fault| fault.node == self.machine).map(|fault| fault.kind)
    }

    fn rows(&self) -> MutexGuard<'_, BTreeMap<String, Row<Bytes>>> {
        self.database.rows.lock().expect("nothing panics while it holds this lock")
    }

    fn rng(&self) -> MutexGuard<'_, StdRng> {
        self.database.rng.lock().expect("nothing panics while it holds this lock")
    }
}

impl std::fmt::Debug for Store {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Store").field(&self.machine).finish()
    }
}

fn encode<T: Serialize + ?Sized>(value: &T) -> Bytes {
    let mut bytes = Vec::new();
    ciborium::into_writer(value, &mut bytes).expect("a value for the database can be serialized");
    bytes.into()
}

fn decode<T: DeserializeOwned>(key: &str, bytes: &[u8]) -> T {
    ciborium::from_reader(bytes)
        .unwrap_or_else(|error| panic!("the row {key} is no {}: {error}", std::any::type_name::<T>()))
}
