//! The store in PostgreSQL. `docs/stores.md` is its manual.
//!
//! ```text
//! call -> batcher (queue) -> pool (connect, tls) -> one message with one statement -> a reply for each call
//! ```
//!
//! This file decides what is retried. Retries run in the caller's future, so they end when that is dropped. A write is sent again
//! only after the server has said that it was not applied.

mod batcher;
mod certificate;
mod connect;
mod failure;
mod pool;
mod process_id;
mod queue;
mod settings;
mod statements;
mod tls;

use std::{
    fmt,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use anyhow::Context;
use async_trait::async_trait;
use bytes::Bytes;
use deadpool_postgres::{Pool, tokio_postgres::error::SqlState};
use futures::{FutureExt, future::BoxFuture};
use tokio::{
    runtime,
    time::{Instant, sleep},
};

use self::{
    batcher::Batcher,
    connect::Connector,
    failure::Failure,
    pool::{ApplicationPool, ConnectionPool, ConnectionSource},
    settings::Settings,
    statements::{CreateTable, Identify, REPLY_TIMEOUT, Read, ReadReply, STATEMENT_TIMEOUT, Write, WriteReply},
};
use super::store::{SaveError, StateId, Store, Stored};
use crate::provider::BoxError;

/// Larger batches are hardly cheaper for each row, and a failure affects more calls.
const BATCH_ROWS_MAX: usize = 256;
/// Leaves time to repeat a read on a new connection before the host gives up on it.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(4);
/// The backoff for a locked row. Another node's batch ends within milliseconds, while a transaction may take much longer.
const BACKOFF_MIN: Duration = Duration::from_millis(2);
const BACKOFF_MAX: Duration = Duration::from_millis(250);

/// A [`Store`] in the table `datad_actors`, which it creates if necessary. Cheap to clone. It reconnects by itself.
///
/// Concurrent calls share statements. It works behind PgBouncer in transaction mode, and never reads from a standby. Keep
/// `synchronous_commit` on. `docs/stores.md` describes the URL, TLS, timeouts and grants.
#[derive(Clone)]
pub struct PostgresStore(Arc<Database>);

struct Database {
    source: ConnectionSource,
    /// The table is created only once. If it disappears later, calls fail instead of starting with empty states.
    has_table: AtomicBool,
    /// Tasks and sockets work only while their runtime runs, so each runtime has its own.
    batchers: Mutex<Vec<(runtime::Id, Arc<Batchers>)>>,
}

/// Each kind of statement has its own share of the 16 connections, so that blocked writes do not block reads.
struct Batchers {
    writes: Batcher<Write>,
    reads: Batcher<Read>,
    /// For the writes of a rejected batch.
    single_writes: Batcher<Write>,
    /// For the reads of a rejected batch, and for large states.
    single_reads: Batcher<Read>,
    create_table: Batcher<CreateTable>,
    identify: Batcher<Identify>,
}

impl PostgresStore {
    /// Connects with up to 16 connections. `url` is such as `postgres://user:password@host/database?sslmode=verify-full`, or
    /// `host=... user=...`.
    ///
    /// # Errors
    /// The URL is invalid, no primary server can be reached, or the table cannot be created.
    pub async fn connect(url: &str) -> anyhow::Result<Self> {
        let store = Self::connect_lazy(url)?;
        store.ensure_table().await?;
        Ok(store)
    }

    /// Like [`connect`](Self::connect), but connects and creates the table at the first use, so the database may be down.
    ///
    /// # Errors
    /// The URL is invalid.
    pub fn connect_lazy(url: &str) -> anyhow::Result<Self> {
        let settings = Settings::parse(url).context("the PostgreSQL connection string is invalid")?;
        Ok(Self::new(ConnectionSource::Url(Arc::new(Connector::new(settings)))))
    }

    /// Uses your own pool. The store changes no session state, but closes the pool's idle connections if it finds a dead one.
    ///
    /// # Errors
    /// The server cannot be reached, or the table cannot be created.
    pub async fn with_pool(pool: Pool) -> anyhow::Result<Self> {
        let store = Self::with_pool_lazy(pool);
        store.ensure_table().await?;
        Ok(store)
    }

    /// Like [`with_pool`](Self::with_pool), but creates the table at the first use, so the database may be down.
    #[must_use]
    pub fn with_pool_lazy(pool: Pool) -> Self {
        Self::new(ConnectionSource::Application(Arc::new(ApplicationPool::new(pool))))
    }

    fn new(source: ConnectionSource) -> Self {
        Self(Arc::new(Database { source, has_table: AtomicBool::new(false), batchers: Mutex::default() }))
    }

    /// Returns the batchers of the current runtime, and starts them if necessary.
    fn batchers(&self) -> Arc<Batchers> {
        let current = runtime::Handle::current().id();
        let mut all = self.0.batchers.lock().expect("no panic under this lock");
        all.retain(|(_, batchers)| batchers.writes.is_running());
        if let Some((_, batchers)) = all.iter().find(|(runtime, _)| *runtime == current) {
            return batchers.clone();
        }
        let batchers = Arc::new(Batchers::start(self.0.source.clone()));
        all.push((current, batchers.clone()));
        batchers
    }

    fn ensure_table(&self) -> BoxFuture<'_, anyhow::Result<()>> {
        async move {
            let created = self.batchers().create_table.call(CreateTable).await;
            created.context("cannot open or create the table datad_actors")?;
            self.0.has_table.store(true, Ordering::Relaxed);
            Ok(())
        }
        .boxed()
    }

    async fn ready(&self) -> Result<Arc<Batchers>, BoxError> {
        if !self.0.has_table.load(Ordering::Relaxed) {
            self.ensure_table().await.map_err(|error| format!("{error:#}"))?;
        }
        Ok(self.batchers())
    }

    async fn read(&self, id: &StateId, wants_state: bool) -> Result<Stored, BoxError> {
        check_id(id)?;
        let batchers = self.ready().await?;
        let mut batcher = &batchers.reads;
        let mut is_retry = false;
        loop {
            let timeout = if is_retry { REPLY_TIMEOUT } else { FIRST_READ_TIMEOUT };
            match batcher.call(Read { id: id.clone(), wants_state, timeout }).await {
                Ok(ReadReply::Found(stored)) => return Ok(stored),
                Ok(ReadReply::Damaged) => return Err(format!("{id:?} has a negative version in datad_actors").into()),
                // Neither happens to a single read.
                Ok(ReadReply::TooLarge) | Err(Failure::BatchRejected) => batcher = &batchers.single_reads,
                Err(failure) if failure.condemns_connections() && !is_retry => is_retry = true,
                Err(failure) => return Err(failure.into()),
            }
        }
    }

    async fn write(&self, id: &StateId, expected: u64, state: Option<Bytes>) -> Result<u64, SaveError> {
        check_id(id).map_err(SaveError::NotApplied)?;
        let batchers = self.ready().await.map_err(SaveError::NotApplied)?;
        let deadline = Instant::now() + STATEMENT_TIMEOUT;
        let mut batcher = &batchers.writes;
        let mut backoff = BACKOFF_MIN;
        let mut has_reconnected = false;
        loop {
            match batcher.call(Write { id: id.clone(), expected, state: state.clone() }).await {
                Ok(WriteReply::Written) => return Ok(expected + 1),
                Ok(WriteReply::Skipped) => {
                    // If the version is the expected one, the row was locked.
                    if self.version(id).await.map_err(SaveError::NotApplied)? != expected {
                        return Err(SaveError::Conflict);
                    }
                }
                Err(failure @ Failure::Unconfirmed(_)) => return Err(SaveError::Unknown(failure.into())),
                Err(Failure::BatchRejected) => {
                    batcher = &batchers.single_writes;
                    continue;
                }
                Err(failure) if failure.is_lock_conflict() => batcher = &batchers.single_writes,
                // After a failover, a new connection finds the new primary.
                Err(failure) if failure.condemns_connections() && !has_reconnected => {
                    has_reconnected = true;
                    continue;
                }
                Err(failure) => return Err(SaveError::NotApplied(failure.into())),
            }
            if Instant::now() >= deadline {
                let cause = format!("another transaction has locked the row in datad_actors for {STATEMENT_TIMEOUT:?}");
                return Err(SaveError::NotApplied(cause.into()));
            }
            sleep(backoff).await;
            backoff = BACKOFF_MAX.min(backoff * 2);
        }
    }
}

#[async_trait]
impl Store for PostgresStore {
    async fn load(&self, id: &StateId) -> Result<Stored, BoxError> {
        self.read(id, true).await
    }

    async fn save(&self, id: &StateId, expected: u64, state: Bytes) -> Result<u64, SaveError> {
        self.write(id, expected, Some(state)).await
    }

    async fn delete(&self, id: &StateId, expected: u64) -> Result<u64, SaveError> {
        self.write(id, expected, None).await
    }

    async fn version(&self, id: &StateId) -> Result<u64, BoxError> {
        Ok(self.read(id, false).await?.version)
    }

    async fn identity(&self) -> Result<Option<String>, BoxError> {
        const CANNOT_TELL: [SqlState; 3] =
            [SqlState::INSUFFICIENT_PRIVILEGE, SqlState::UNDEFINED_FUNCTION, SqlState::FEATURE_NOT_SUPPORTED];
        let batchers = self.ready().await?;
        let mut result = batchers.identify.call(Identify).await;
        if result.as_ref().is_err_and(Failure::condemns_connections) {
            result = batchers.identify.call(Identify).await;
        }
        match result {
            Err(Failure::Rejected { code, .. }) if CANNOT_TELL.contains(&code) => Ok(None),
            result => Ok(result?),
        }
    }
}

impl fmt::Debug for PostgresStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresStore").finish_non_exhaustive()
    }
}

impl Batchers {
    fn start(source: ConnectionSource) -> Self {
        let pool = Arc::new(ConnectionPool::new(source));
        Self {
            writes: Batcher::start(pool.clone(), 5, BATCH_ROWS_MAX),
            reads: Batcher::start(pool.clone(), 4, BATCH_ROWS_MAX),
            single_writes: Batcher::start(pool.clone(), 2, 1),
            single_reads: Batcher::start(pool.clone(), 3, 1),
            create_table: Batcher::start(pool.clone(), 1, usize::MAX),
            identify: Batcher::start(pool, 1, usize::MAX),
        }
    }
}

/// Rejects an id that would break the message of its whole batch.
fn check_id(id: &StateId) -> Result<(), BoxError> {
    if id.actor.contains('\0') || id.id.contains('\0') {
        return Err(format!("PostgreSQL cannot store {id:?}, because it contains a NUL character").into());
    }
    Ok(())
}
