//! The store in a SQLite file.
//!
//! One thread writes and another reads, so no call blocks the runtime, and reads do not wait for the write lock.

mod messages;
mod summaries;
mod writer;

use std::{
    path::{Path, PathBuf},
    thread,
    time::Duration,
};

use anyhow::{Context, ensure};
use async_trait::async_trait;
use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use rusqlite::{Connection, ErrorCode, OptionalExtension, Transaction, TransactionBehavior};
use tokio::sync::{mpsc, oneshot};

use self::writer::{OpenedFile, QUEUED_CALLS_MAX, WriteCall, WriteError, WriteOperation, file_identity, serve_writes};
use super::store::{MessageStore, Rejection, SaveError, StateId, Store, Stored, SummaryStore};
use crate::{core::app::change::StateChange, provider::BoxError};

/// Marks the file as ours. It is "dtad" in ASCII.
const APPLICATION_ID: i32 = 0x6474_6164;
/// SQLite's own backoff grows to 100 ms, with which a busy process would starve the others.
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(1);
/// About ten seconds, so that a write fails as not applied before a host gives up by default.
const LOCK_RETRIES_MAX: i32 = 9_000;

const CREATE: &str = "
    CREATE TABLE datad_actors (
        actor TEXT NOT NULL, id TEXT NOT NULL, version INTEGER NOT NULL, state BLOB, PRIMARY KEY (actor, id)
    ) STRICT;
    CREATE TABLE datad_identity (identity TEXT NOT NULL) STRICT;
    INSERT INTO datad_identity VALUES (hex(randomblob(16)));";
/// A file may lack these.
const CREATE_MESSAGES: &str = "
    CREATE TABLE IF NOT EXISTS datad_messages (
        actor TEXT NOT NULL, id TEXT NOT NULL, queue TEXT NOT NULL, position INTEGER NOT NULL, message TEXT NOT NULL UNIQUE,
        created_ms INTEGER NOT NULL, due_ms INTEGER NOT NULL, failures INTEGER NOT NULL DEFAULT 0, error TEXT, body BLOB NOT NULL,
        PRIMARY KEY (actor, id, queue, position)
    ) STRICT;
    CREATE INDEX IF NOT EXISTS datad_messages_due ON datad_messages (actor, due_ms, id, queue);
    CREATE TABLE IF NOT EXISTS datad_outcomes (
        actor TEXT NOT NULL, id TEXT NOT NULL, key TEXT NOT NULL, expires_ms INTEGER NOT NULL, record BLOB NOT NULL,
        PRIMARY KEY (actor, id, key)
    ) STRICT;
    CREATE INDEX IF NOT EXISTS datad_outcomes_expiry ON datad_outcomes (actor, expires_ms);";
const ADVANCE: &str = "UPDATE datad_actors SET version = ?3 + 1 WHERE actor = ?1 AND id = ?2 AND version = ?3";
const LOAD: &str = "SELECT version, state FROM datad_actors WHERE actor = ?1 AND id = ?2";
const VERSION: &str = "SELECT version, NULL FROM datad_actors WHERE actor = ?1 AND id = ?2";
const INSERT: &str = "INSERT INTO datad_actors (actor, id, version, state) VALUES (?1, ?2, ?3 + 1, ?4) ON CONFLICT (actor, id) DO NOTHING";
const UPDATE: &str =
    "UPDATE datad_actors SET version = ?3 + 1, state = ?4 WHERE actor = ?1 AND id = ?2 AND version = ?3";

/// A [`Store`] in a SQLite file, for nodes on one machine. Cheap to clone.
///
/// A write returns once it is synced to disk. Several stores and processes can share the file, but not over a network file system.
/// A save waits about 10 s for another process's write lock, and then fails as not applied. Once the file is deleted or replaced, saves
/// fail until a restart.
///
/// An existing file keeps its mode. To share a store between users, first create an empty file with a wider one.
#[derive(Debug, Clone)]
pub struct SqliteStore {
    path: PathBuf,
    identity: String,
    reads: mpsc::Sender<ReadCall>,
    writes: mpsc::Sender<WriteCall>,
}

type ReadCall = Box<dyn FnOnce(&Connection) + Send>;

/// Whose file a store uses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FileOwner {
    Store,
    Application,
}

impl SqliteStore {
    /// Opens the file at `path`, and creates it with mode 0600 if necessary. Its folder must exist.
    ///
    /// # Errors
    /// The file cannot be created or written, is no SQLite database, or is the database of something else.
    pub async fn open(path: impl AsRef<Path>) -> anyhow::Result<Self> {
        Self::open_in_background(path.as_ref().to_owned(), FileOwner::Store).await
    }

    /// Like [`open`](Self::open), for a file that may have your own tables. It adds tables whose names start with `datad_`, and turns on
    /// the write-ahead log. It leaves `application_id` and `user_version` alone.
    ///
    /// # Errors
    /// The file cannot be created or written, or is no SQLite database.
    pub async fn open_application_file(path: impl AsRef<Path>) -> anyhow::Result<Self> {
        Self::open_in_background(path.as_ref().to_owned(), FileOwner::Application).await
    }

    fn open_in_background(path: PathBuf, owner: FileOwner) -> BoxFuture<'static, anyhow::Result<Self>> {
        let open =
            move || Self::start(&path, owner).with_context(|| format!("cannot open the store {}", path.display()));
        async move { tokio::task::spawn_blocking(open).await? }.boxed()
    }

    fn start(path: &Path, owner: FileOwner) -> anyhow::Result<Self> {
        ensure!(!path.is_dir(), "it is a folder; name a file");
        if let Some(folder) = path.parent().filter(|folder| !folder.as_os_str().is_empty()) {
            ensure!(folder.is_dir(), "its folder does not exist; create that first");
        }
        ensure!(!has_special_meaning(path), "SQLite takes that for a URI or a temporary database; name a file");
        #[cfg(unix)]
        create_private(path)?;
        let mut writer = connect(path)?;
        prepare_file(&mut writer, owner)?;
        ensure!(!is_read_only(&mut writer)?, "it is read-only; check its permissions");
        writer.execute_batch(CREATE_MESSAGES)?;
        let random: String = writer.query_row("SELECT identity FROM datad_identity", (), |row| row.get(0))?;
        let file = OpenedFile { path: std::path::absolute(path)?, identity: file_identity(path)? };
        let identity = format!("sqlite:{random}:{}", file.identity);
        let reader = connect(path)?;

        let (reads, read_calls) = mpsc::channel(QUEUED_CALLS_MAX);
        let (writes, write_calls) = mpsc::channel(QUEUED_CALLS_MAX);
        thread::Builder::new().name("sqlite-reader".to_owned()).spawn(move || serve_reads(&reader, read_calls))?;
        thread::Builder::new()
            .name("sqlite-writer".to_owned())
            .spawn(move || serve_writes(writer, &file, write_calls))?;
        Ok(Self { path: path.to_owned(), identity, reads, writes })
    }

    async fn read_state(&self, sql: &'static str, id: &StateId) -> Result<Stored, BoxError> {
        let id = id.clone();
        self.read(move |connection| read_row(connection, sql, &id)).await
    }

    async fn change_state(
        &self,
        id: &StateId,
        expected: u64,
        size_bytes: usize,
        change: StateChange,
    ) -> Result<u64, SaveError> {
        let id = id.clone();
        let is_written =
            self.write(size_bytes, move |transaction| write_state(transaction, &id, expected, &change)).await?;
        if is_written { Ok(expected + 1) } else { Err(SaveError::Conflict) }
    }

    async fn read<T: Send + 'static>(
        &self,
        operation: impl FnOnce(&Connection) -> Result<T, BoxError> + Send + 'static,
    ) -> Result<T, BoxError> {
        let (reply, receiver) = oneshot::channel();
        let call: ReadCall = Box::new(move |connection| {
            if !reply.is_closed() {
                let _ = reply.send(operation(connection));
            }
        });
        self.reads.send(call).await.map_err(|_| self.stopped())?;
        receiver.await.map_err(|_| self.stopped())?.map_err(|cause| self.with_path(&cause))
    }

    /// Runs `operation` in the next transaction, and again if that is rolled back because of another one.
    async fn write<T: Send + 'static>(
        &self,
        size_bytes: usize,
        operation: impl Fn(&mut Transaction<'_>) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T, SaveError> {
        let (reply, receiver) = oneshot::channel();
        let operation: WriteOperation = Box::new(move |transaction| Ok(Box::new(operation(transaction)?)));
        let call = WriteCall { operation, size_bytes, reply };
        self.writes.send(call).await.map_err(|_| SaveError::NotApplied(self.stopped()))?;
        match receiver.await.map_err(|_| SaveError::Unknown(self.stopped()))? {
            Ok(result) => Ok(*result.downcast().expect("it is the result of `operation`")),
            Err(WriteError::Rejected(cause)) => {
                Err(SaveError::NotApplied(Rejection(self.with_path(&cause.into())).into()))
            }
            Err(WriteError::Failed(cause)) => Err(SaveError::NotApplied(self.with_path(&cause.into()))),
            Err(WriteError::Unknown(cause)) => Err(SaveError::Unknown(self.with_path(&cause.into()))),
        }
    }

    fn with_path(&self, cause: &BoxError) -> BoxError {
        format!("{}: {cause}", self.path.display()).into()
    }

    fn stopped(&self) -> BoxError {
        self.with_path(&"the store's thread has stopped".into())
    }
}

#[async_trait]
impl Store for SqliteStore {
    async fn load(&self, id: &StateId) -> Result<Stored, BoxError> {
        self.read_state(LOAD, id).await
    }

    async fn save(&self, id: &StateId, expected: u64, state: Bytes) -> Result<u64, SaveError> {
        self.change_state(id, expected, state.len(), StateChange::Save(state)).await
    }

    async fn delete(&self, id: &StateId, expected: u64) -> Result<u64, SaveError> {
        self.change_state(id, expected, 0, StateChange::Delete).await
    }

    async fn version(&self, id: &StateId) -> Result<u64, BoxError> {
        Ok(self.read_state(VERSION, id).await?.version)
    }

    async fn identity(&self) -> Result<Option<String>, BoxError> {
        Ok(Some(self.identity.clone()))
    }

    fn messages(&self) -> Option<&dyn MessageStore> {
        Some(self)
    }

    fn summaries(&self) -> Option<&dyn SummaryStore> {
        Some(self)
    }

    async fn swap_heartbeat(&self, id: &StateId, record: Bytes) -> Result<Option<Bytes>, BoxError> {
        let former = self.load(id).await?;
        match self.save(id, former.version, record).await {
            Ok(_) | Err(SaveError::Conflict) => Ok(former.state),
            Err(error) => Err(error.into()),
        }
    }
}

fn has_special_meaning(path: &Path) -> bool {
    let name = path.as_os_str().as_encoded_bytes();
    name.is_empty() || name == b":memory:" || name.starts_with(b"file:")
}

/// Creates a missing file that only its owner can open. SQLite gives the `-wal` and `-shm` files the same mode.
#[cfg(unix)]
fn create_private(path: &Path) -> std::io::Result<()> {
    use std::{fs::File, os::unix::fs::OpenOptionsExt, sync::Mutex};

    // Closing a file releases all locks of the process on it. So no other store may connect between the creation and the close.
    static CREATION: Mutex<()> = Mutex::new(());
    let _guard = CREATION.lock().expect("no panic under this lock");
    if !path.try_exists()? {
        File::options().append(true).create(true).mode(0o600).open(path)?;
    }
    Ok(())
}

#[allow(unused_mut, reason = "older versions of rusqlite need no `mut`")]
fn connect(path: &Path) -> rusqlite::Result<Connection> {
    let mut connection = Connection::open(path)?;
    connection.busy_handler(Some(wait_for_lock))?;
    // On macOS, only `fullfsync` flushes the disk's cache.
    connection.execute_batch("PRAGMA synchronous = FULL; PRAGMA fullfsync = ON")?;
    Ok(connection)
}

/// Waits before another attempt to get a lock, and returns whether to make it.
#[allow(clippy::disallowed_methods, reason = "it runs only on threads that may block")]
fn wait_for_lock(retries: i32) -> bool {
    thread::sleep(LOCK_RETRY_DELAY);
    retries < LOCK_RETRIES_MAX
}

/// Creates the tables if necessary, and turns on the write-ahead log. A database that is refused stays unchanged.
fn prepare_file(connection: &mut Connection, owner: FileOwner) -> anyhow::Result<()> {
    if needs_tables(connection, owner)? {
        let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
        // Another process may have been first.
        if needs_tables(&transaction, owner)? {
            transaction.execute_batch(CREATE)?;
            if owner == FileOwner::Store {
                transaction.pragma_update(None, "application_id", APPLICATION_ID)?;
            }
        }
        transaction.commit()?;
    }
    // This upgrades a read lock, for which SQLite does not call the busy handler.
    let mut retries = 0;
    let mode: String = loop {
        match connection.query_row("PRAGMA journal_mode = WAL", (), |row| row.get(0)) {
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::DatabaseBusy) && wait_for_lock(retries) => {
                retries += 1;
            }
            result => break result?,
        }
    };
    ensure!(mode == "wal", "it cannot have a write-ahead log; name a file on a local disk");
    Ok(())
}

/// Tries a write that changes nothing, without a wait for the lock. The versions of rusqlite have no common function for this.
fn is_read_only(connection: &mut Connection) -> rusqlite::Result<bool> {
    connection.busy_timeout(Duration::ZERO)?;
    let written = connection.execute_batch("DELETE FROM datad_identity WHERE false");
    connection.busy_handler(Some(wait_for_lock))?;
    Ok(written.is_err_and(|error| error.sqlite_error_code() == Some(ErrorCode::ReadOnly)))
}

/// Fails if the store expects a file of its own, and this one is neither new nor that of a store.
fn needs_tables(connection: &Connection, owner: FileOwner) -> anyhow::Result<bool> {
    const CONTENTS: &str = "SELECT application_id, (SELECT count(*) FROM sqlite_schema),
        EXISTS (SELECT 1 FROM sqlite_schema WHERE name IN ('datad_actors', 'datad_identity')) FROM pragma_application_id";
    let (application, objects, has_tables): (i32, i64, bool) =
        connection.query_row(CONTENTS, (), |row| row.try_into())?;
    let is_empty = application == 0 && objects == 0;
    ensure!(
        is_empty || application == APPLICATION_ID || owner == FileOwner::Application,
        "it is another application's database; name a new file, or use SqliteStore::open_application_file"
    );
    // Tables that have disappeared must not look like empty states.
    Ok(!has_tables && application != APPLICATION_ID)
}

fn serve_reads(connection: &Connection, mut calls: mpsc::Receiver<ReadCall>) {
    while let Some(call) = calls.blocking_recv() {
        call(connection);
    }
}

fn read_row(connection: &Connection, sql: &str, id: &StateId) -> Result<Stored, BoxError> {
    let row = connection.prepare_cached(sql)?.query_row((id.actor, &id.id), |row| row.try_into()).optional()?;
    let (version, state): (i64, Option<Vec<u8>>) = row.unwrap_or_default();
    Ok(Stored { version: version.try_into()?, state: state.map(Bytes::from) })
}

/// Returns false for a conflict.
fn write_state(connection: &Connection, id: &StateId, expected: u64, change: &StateChange) -> rusqlite::Result<bool> {
    let expected = expected.cast_signed();
    let state = match change {
        StateChange::Keep if expected != 0 => {
            return Ok(connection.prepare_cached(ADVANCE)?.execute((id.actor, &id.id, expected))? > 0);
        }
        StateChange::Keep | StateChange::Delete => None,
        StateChange::Save(state) => Some(&state[..]),
    };
    let sql = if expected == 0 { INSERT } else { UPDATE };
    Ok(connection.prepare_cached(sql)?.execute((id.actor, &id.id, expected, state))? > 0)
}
