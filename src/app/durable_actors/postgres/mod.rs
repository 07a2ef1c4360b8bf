//! The store in PostgreSQL. `docs/stores.md` is its manual.
//!
//! ```text
//! call -> batcher (queue) -> pool (connect, tls) -> session: one statement -> a reply for each call
//! ```
//!
//! This file decides what is retried. Retries run in the caller's future, so they end when that is dropped. A write is sent again
//! only after the server has said that it was not applied.

mod attempts;
mod batcher;
mod certificate;
mod commit;
mod connect;
mod failure;
mod libpq;
mod lookups;
mod messages;
mod neighbours;
mod pool;
mod primary;
mod process_id;
mod queue;
mod session;
mod settings;
mod standby;
mod statements;
mod summaries;
mod summary_columns;
mod tables;
mod tls;
mod values;

use std::{
    fmt,
    sync::{Arc, Mutex, OnceLock, atomic::AtomicBool},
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
    attempts::Rewrite,
    batcher::{Batcher, ConnectionShare},
    commit::Commit,
    connect::Connector,
    failure::Failure,
    lookups::{ReadHead, ReadOutcome},
    pool::{ApplicationPool, ConnectionPool, ConnectionSource},
    session::SearchPath,
    settings::Settings,
    standby::StandbyWaits,
    statements::{
        CreateTable, FIRST_READ_TIMEOUT, FindTable, Identify, Read, ReadReply, Request, STATEMENT_TIMEOUT, Script,
        SummaryColumns, Write, WriteReply,
    },
    summary_columns::ReplaceSummary,
    tables::MessageTables,
};
use super::store::{
    Committed, MessageStore, OldestSnapshot, Rejection, SaveError, StateId, Store, Stored, SummaryStore,
};
use crate::provider::BoxError;

/// Larger batches are hardly cheaper for each row, and a failure affects more calls.
const BATCH_ROWS_MAX: usize = 256;
/// The backoff for a locked row. Another node's batch ends within milliseconds, while a transaction may take much longer.
const BACKOFF_MIN: Duration = Duration::from_millis(2);
const BACKOFF_MAX: Duration = Duration::from_millis(250);

/// A [`Store`] in the tables `datad_actors`, `datad_messages` and `datad_outcomes`, which it creates if necessary.
/// Cheap to clone. It reconnects by itself.
///
/// `docs/stores.md` describes the URL, the grants and failover.
///
/// # Tables
///
/// Existing tables may have any collation. Once the two tables for messages are created, a running node notices them within 30 s.
///
/// The store fails if the role lacks a right on one of those, if only one exists, or if they have disappeared. A node that starts
/// then runs no calls. A running node hosts only if no other one can, and [`Context::delete`](super::Context::delete) fails its call.
///
/// # Batches and timeouts
///
/// Concurrent calls share a statement, of up to 256 rows and 4 MiB.
///
/// | event | result |
/// | --- | --- |
/// | a row has a conflict, or violates a constraint | only its own call fails |
/// | a row or the table is locked | the affected writes wait for up to 10 s, and then fail as not applied |
/// | a caller gives up | its statement is not cancelled, and may still take effect |
/// | writes get no reply for 12 s, plus 1 s for each MiB of the largest | all have an unknown outcome, and none is repeated |
/// | a load takes 4 s | it is repeated once, with a timeout of 10 s |
/// | a connection is dead | the store closes all idle ones, also in your own pool |
///
/// # Poolers
///
/// Behind PgBouncer, or on your own pool, the store keeps no session state and prepares no statements, which costs the server more CPU time.
///
/// Pgpool-II is tested in version 4.3. The store's reads start with `/*NO LOAD BALANCE*/`, so they go to the primary, and each fails if
/// `pg_is_in_recovery()` is true. `allow_sql_comments` turns that comment off. If you combine it with a `write_function_list`, add
/// `pg_is_in_recovery` to the list, or reads fail. A standby may log `there is no transaction in progress`, which is harmless.
///
/// # Logs
///
/// Ids, states and messages are bound as parameters, so they do not appear in `pg_stat_activity`. The server logs them only with
/// `log_statement`, for a slow statement, or if a constraint of yours rejects a row.
///
/// # Differences from libpq
///
/// - A second `host`, `hostaddr` or `port` with another value is refused, as in `postgres://one/shop?host=two`. Separate servers by commas.
///   Each has 5 s to connect, or `connect_timeout`.
/// - Variables for the server, the role and the schema are not read, such as `PGHOST`, `PGPORT`, `PGUSER`, `PGPASSWORD` and `PGDATABASE`.
/// - Options that the store already meets are accepted, such as `gssencmode=disable`.
/// - `PGSSLMODE`, `PGSSLROOTCERT`, `PGSSLCERT`, `PGSSLKEY`, `PGCHANNELBINDING` and `PGREQUIRESSL` apply if the URL lacks their option, but not
///   to your own pool.
/// - `PGSSLCRL`, `PGSSLCRLDIR`, `PGSSLCERTMODE`, `PGSSLMINPROTOCOLVERSION`, `PGGSSENCMODE`, `PGREQUIREAUTH`, `PGREQUIREPEER` and `PGSERVICE` are
///   errors if they ask for something that the store does not do. Unset them, or give their option an empty value, as in `sslcrl=`.
/// - The store cannot check revocation lists. So it does not connect if it would verify the CA while `~/.postgresql/root.crl` exists.
/// - Only a default file may be missing, also with `allow` and `prefer`. The key is unencrypted PEM, and its file mode is not checked.
/// - A server certificate of X.509 version 1 must be signed directly by a certificate in `sslrootcert`. With `system` or a CA with name
///   constraints, the host must be an alternative name, not only the Common Name.
#[derive(Clone)]
pub struct PostgresStore(Arc<Database>);

struct Database {
    source: ConnectionSource,
    /// Set once the table is found. If it disappears later, calls fail instead of starting with empty states.
    search_path: Arc<OnceLock<SearchPath>>,
    /// Whether the role may not read the server's sessions. Each attempt would be an error in the server's log.
    is_activity_hidden: AtomicBool,
    message_tables: MessageTables,
    /// Tasks and sockets work only while their runtime runs, so each runtime has its own.
    batchers: Mutex<Vec<(runtime::Id, Arc<Batchers>)>>,
}

/// Each kind of statement has its own share of the 16 connections, so that blocked writes do not block reads.
struct Batchers {
    writes: BatcherPair<Write>,
    commits: BatcherPair<Commit>,
    writes_with_summaries: BatcherPair<Write>,
    commits_with_summaries: BatcherPair<Commit>,
    summaries: BatcherPair<ReplaceSummary>,
    attempts: BatcherPair<Rewrite>,
    reads: BatcherPair<Read>,
    heads: BatcherPair<ReadHead>,
    outcomes: BatcherPair<ReadOutcome>,
    queries: Batcher<Script>,
    updates: Batcher<Script>,
    find_table: Batcher<FindTable>,
    create_table: Batcher<CreateTable>,
    describe_tables: Batcher<Script>,
    neighbours: Batcher<Script>,
    identify: Batcher<Identify>,
}

struct BatcherPair<R: Request> {
    batched: Batcher<R>,
    /// For the calls of a rejected batch, and for large states.
    single: Batcher<R>,
}

impl PostgresStore {
    /// Connects with up to 16 connections. `url` is such as `postgres://user:password@host/database?sslmode=verify-full`, or
    /// `host=... user=...`. Variables such as `PGSSLMODE` and `PGSSLROOTCERT` apply where it says nothing.
    /// Each tokio runtime that uses the store has its own 16 connections.
    ///
    /// # Errors
    /// The URL or such a variable is invalid, no primary server can be reached, or the table cannot be created.
    pub async fn connect(url: &str) -> anyhow::Result<Self> {
        let store = Self::connect_lazy(url)?;
        store.ensure_table().await?;
        Ok(store)
    }

    /// Like [`connect`](Self::connect), but connects and creates the table at the first use, so the database may be down.
    ///
    /// # Errors
    /// The URL or a variable for TLS is invalid.
    pub fn connect_lazy(url: &str) -> anyhow::Result<Self> {
        let settings = Settings::parse(url, |name| std::env::var_os(name));
        let settings = settings.context("the PostgreSQL connection string is invalid")?;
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
        Self(Arc::new(Database {
            source,
            search_path: Arc::default(),
            is_activity_hidden: AtomicBool::new(false),
            message_tables: MessageTables::default(),
            batchers: Mutex::default(),
        }))
    }

    /// Returns the batchers of the current runtime, and starts them if necessary.
    fn batchers(&self) -> Arc<Batchers> {
        let current = runtime::Handle::current().id();
        let mut all = self.0.batchers.lock().expect("no panic under this lock");
        all.retain(|(_, batchers)| batchers.identify.is_running());
        if let Some((_, batchers)) = all.iter().find(|(runtime, _)| *runtime == current) {
            return batchers.clone();
        }
        let batchers =
            Arc::new(Batchers::start(ConnectionPool::new(self.0.source.clone(), self.0.search_path.clone())));
        all.push((current, batchers.clone()));
        batchers
    }

    fn ensure_table(&self) -> BoxFuture<'_, anyhow::Result<()>> {
        async move {
            let found = self.batchers().find_or_create_table().await;
            let search_path = found.context("cannot open or create the table datad_actors")?;
            self.0.search_path.get_or_init(|| search_path);
            Ok(())
        }
        .boxed()
    }

    async fn ready(&self) -> Result<Arc<Batchers>, BoxError> {
        if self.0.search_path.get().is_none() {
            self.ensure_table().await.map_err(|error| format!("{error:#}"))?;
        }
        Ok(self.batchers())
    }

    async fn read(&self, id: &StateId, wants_state: bool) -> Result<Stored, BoxError> {
        check_id(id)?;
        let batchers = self.ready().await?;
        let mut batcher = &batchers.reads.batched;
        let mut is_retry = false;
        loop {
            let timeout = if is_retry { STATEMENT_TIMEOUT } else { FIRST_READ_TIMEOUT };
            match batcher.call(Read { id: id.clone(), wants_state, timeout }).await {
                Ok(ReadReply::Found(stored)) => return Ok(stored),
                Ok(ReadReply::Damaged) => return Err(format!("{id:?} has a negative version in datad_actors").into()),
                // Neither happens to a single read.
                Ok(ReadReply::TooLarge) | Err(Failure::BatchRejected) => batcher = &batchers.reads.single,
                Err(failure) if (failure.condemns_connections() || failure.is_timeout()) && !is_retry => {
                    is_retry = true
                }
                Err(failure) => return Err(failure.into()),
            }
        }
    }

    async fn write_state(&self, id: &StateId, expected: u64, state: Option<Bytes>) -> Result<u64, SaveError> {
        let write = Write { id: id.clone(), expected, state, summary: SummaryColumns::Ignored };
        Ok(self.write(id, expected, write, |batchers| &batchers.writes).await?.version)
    }

    async fn write<R: Request<Reply = WriteReply> + Clone>(
        &self,
        id: &StateId,
        expected: u64,
        request: R,
        select: fn(&Batchers) -> &BatcherPair<R>,
    ) -> Result<Committed, SaveError> {
        check_id(id).map_err(SaveError::NotApplied)?;
        let batchers = self.ready().await.map_err(SaveError::NotApplied)?;
        let deadline = Instant::now() + STATEMENT_TIMEOUT;
        let pair = select(&batchers);
        let mut batcher = &pair.batched;
        let mut backoff = BACKOFF_MIN;
        let mut has_reconnected = false;
        loop {
            match batcher.call(request.clone()).await {
                Ok(WriteReply::Written(lengths)) => return Ok(Committed { version: expected + 1, lengths }),
                Ok(WriteReply::MessageGone) => return Err(SaveError::Conflict),
                Ok(WriteReply::Skipped) => {
                    // If the version is the expected one, the row was locked.
                    if self.version(id).await.map_err(SaveError::NotApplied)? != expected {
                        return Err(SaveError::Conflict);
                    }
                }
                Err(failure @ Failure::Unconfirmed(_)) => return Err(SaveError::Unknown(failure.into())),
                Err(Failure::BatchRejected) => {
                    batcher = &pair.single;
                    continue;
                }
                Err(failure) if failure.is_lock_conflict() => batcher = &pair.single,
                // After a failover, a new connection finds the new primary.
                Err(failure) if failure.condemns_connections() && !has_reconnected => {
                    has_reconnected = true;
                    continue;
                }
                Err(failure) if failure.may_concern_one_row() => {
                    return Err(SaveError::NotApplied(Rejection(failure.into()).into()));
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
        self.write_state(id, expected, Some(state)).await
    }

    async fn delete(&self, id: &StateId, expected: u64) -> Result<u64, SaveError> {
        self.0.message_tables.check_deletion().map_err(SaveError::NotApplied)?;
        self.write_state(id, expected, None).await
    }

    async fn version(&self, id: &StateId) -> Result<u64, BoxError> {
        Ok(self.read(id, false).await?.version)
    }

    fn messages(&self) -> Option<&dyn MessageStore> {
        Some(self)
    }

    fn summaries(&self) -> Option<&dyn SummaryStore> {
        Some(self)
    }

    async fn identity(&self) -> Result<Option<String>, BoxError> {
        const CANNOT_TELL: [SqlState; 3] =
            [SqlState::INSUFFICIENT_PRIVILEGE, SqlState::UNDEFINED_FUNCTION, SqlState::FEATURE_NOT_SUPPORTED];
        let batchers = self.ready().await?;
        match batchers.identify.call_repeatable(Identify).await {
            Err(Failure::Rejected { code, .. }) if CANNOT_TELL.contains(&code) => Ok(None),
            result => Ok(result?),
        }
    }

    async fn swap_heartbeat(&self, id: &StateId, record: Bytes) -> Result<Option<Bytes>, BoxError> {
        self.swap_row(id, record).await
    }

    async fn oldest_snapshot(&self) -> Result<Option<OldestSnapshot>, BoxError> {
        self.find_oldest_snapshot().await
    }
}

impl fmt::Debug for PostgresStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PostgresStore").finish_non_exhaustive()
    }
}

impl Batchers {
    fn start(pool: ConnectionPool) -> Self {
        let pool = Arc::new(pool);
        let standby = StandbyWaits::new(pool.clone());
        let share = |connections_max| ConnectionShare::new(&pool, &standby, connections_max);
        let writes = [share(4), share(2)];
        let reads = [share(4), share(2)];
        let scripts = share(2);
        let setup = share(1);
        Self {
            writes: BatcherPair::start(&writes),
            commits: BatcherPair::start(&writes),
            writes_with_summaries: BatcherPair::start(&writes),
            commits_with_summaries: BatcherPair::start(&writes),
            summaries: BatcherPair::start(&writes),
            attempts: BatcherPair::start(&writes),
            reads: BatcherPair::start(&reads),
            heads: BatcherPair::start(&reads),
            outcomes: BatcherPair::start(&reads),
            queries: Batcher::start(&scripts, 1),
            updates: Batcher::start(&scripts, 1),
            find_table: Batcher::start(&setup, usize::MAX),
            create_table: Batcher::start(&setup, usize::MAX),
            describe_tables: Batcher::start(&setup, 1),
            neighbours: Batcher::start(&ConnectionShare::of_checks(&pool, &standby), 1),
            identify: Batcher::start(&setup, usize::MAX),
        }
    }

    /// Looks first, so that a role needs no right to create anything.
    async fn find_or_create_table(&self) -> anyhow::Result<SearchPath> {
        if let Some(schemas) = self.find_table.call_repeatable(FindTable).await? {
            return Ok(SearchPath(schemas));
        }
        self.create_table.call(CreateTable).await?;
        let schemas = self.find_table.call_repeatable(FindTable).await?;
        schemas.map(SearchPath).context("the connections of the pool have different search paths")
    }
}

impl<R: Request> BatcherPair<R> {
    fn start([batched, single]: &[Arc<ConnectionShare>; 2]) -> Self {
        Self { batched: Batcher::start(batched, BATCH_ROWS_MAX), single: Batcher::start(single, 1) }
    }
}

impl<R: Request + Clone> BatcherPair<R> {
    async fn call_repeatable(&self, request: R) -> Result<R::Reply, Failure> {
        match self.batched.call_repeatable(request.clone()).await {
            Err(Failure::BatchRejected) => self.single.call_repeatable(request).await,
            result => result,
        }
    }
}

/// Rejects an id that would fail its whole batch.
fn check_id(id: &StateId) -> Result<(), BoxError> {
    if id.actor.contains('\0') || id.id.contains('\0') {
        return Err(format!("PostgreSQL cannot store {id:?}, because it contains a NUL character").into());
    }
    Ok(())
}
