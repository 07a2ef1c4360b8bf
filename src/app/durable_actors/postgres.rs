//! The store in PostgreSQL. Each operation is one statement, so a paused process holds no lock.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use deadpool_postgres::{
    Manager, Object, Pool, Runtime,
    tokio_postgres::{self, NoTls, Row, error::Severity, types::ToSql},
};

use super::store::{SaveError, StateId, Store, Stored};
use crate::{app::services::describe, provider::BoxError};

const CONNECTIONS: usize = 16;
/// Shorter than the default timeout of a save, so that one without a connection is known not to be applied.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The check spares a role the right to create tables. The lock orders nodes that start together.
const CREATE: &str = "DO $$ BEGIN IF to_regclass('datad_actors') IS NULL THEN
    PERFORM pg_advisory_xact_lock(hashtext('datad_actors'));
    CREATE TABLE IF NOT EXISTS datad_actors (actor text, id text, version bigint NOT NULL, state bytea, PRIMARY KEY (actor, id));
END IF; END $$";
const LOAD: &str = "SELECT version, state FROM datad_actors WHERE actor = $1 AND id = $2";
const VERSION: &str = "SELECT version FROM datad_actors WHERE actor = $1 AND id = $2";
const INSERT: &str = "INSERT INTO datad_actors (actor, id, version, state) VALUES ($1, $2, $3::bigint + 1, $4)
    ON CONFLICT DO NOTHING RETURNING version";
const UPDATE: &str = "UPDATE datad_actors SET version = version + 1, state = $4
    WHERE actor = $1 AND id = $2 AND version = $3 RETURNING version";

/// A [`Store`] in the table `datad_actors`, which it creates if necessary. Cheap to clone. It reconnects by itself.
///
/// Connect to the primary, and keep `synchronous_commit` on.
#[derive(Debug, Clone)]
pub struct PostgresStore {
    pool: Pool,
}

/// Closes a connection whose statement was cancelled or has broken it, because the next one would queue behind that.
struct InUse(Option<Object>);

impl PostgresStore {
    /// Connects without TLS, with up to 16 connections. `url` is such as `postgres://user:password@host/database`.
    ///
    /// # Errors
    /// The URL is invalid, the server cannot be reached, or the table cannot be created.
    pub async fn connect(url: &str) -> anyhow::Result<Self> {
        let pool = Pool::builder(Manager::new(url.parse()?, NoTls)).max_size(CONNECTIONS).runtime(Runtime::Tokio1);
        Self::with_pool(pool.wait_timeout(Some(CONNECT_TIMEOUT)).create_timeout(Some(CONNECT_TIMEOUT)).build()?).await
    }

    /// Uses your own pool, for example one with TLS.
    ///
    /// # Errors
    /// The server cannot be reached, or the table cannot be created.
    pub async fn with_pool(pool: Pool) -> anyhow::Result<Self> {
        pool.get().await?.batch_execute(CREATE).await?;
        Ok(Self { pool })
    }

    async fn read(&self, sql: &str, id: &StateId) -> Result<Option<Row>, BoxError> {
        self.query(sql, &[&id.actor, &id.id]).await.map_err(|error| match error {
            SaveError::NotApplied(cause) | SaveError::Unknown(cause) => cause,
            SaveError::Conflict => error.into(),
        })
    }

    async fn write(&self, id: &StateId, expected: u64, state: Option<Bytes>) -> Result<u64, SaveError> {
        let sql = if expected == 0 { INSERT } else { UPDATE };
        let row = self.query(sql, &[&id.actor, &id.id, &expected.cast_signed(), &state.as_deref()]).await?;
        row.map(|_| expected + 1).ok_or(SaveError::Conflict)
    }

    async fn query(&self, sql: &str, parameters: &[&(dyn ToSql + Sync)]) -> Result<Option<Row>, SaveError> {
        let mut in_use = InUse(None);
        let connection = in_use.0.insert(self.pool.get().await.map_err(not_applied)?);
        let statement = connection.prepare_cached(sql).await.map_err(not_applied)?;
        let result = match connection.query_opt(&statement, parameters).await {
            Err(error) if !is_rolled_back(&error) => return Err(SaveError::Unknown(describe(&error).into())),
            result => result.map_err(not_applied),
        };
        // A server that has become a standby rejects writes, so only a success keeps the connection.
        in_use.0.take_if(|_| result.is_ok());
        result
    }
}

#[async_trait]
impl Store for PostgresStore {
    async fn load(&self, id: &StateId) -> Result<Stored, BoxError> {
        let Some(row) = self.read(LOAD, id).await? else { return Ok(Stored::default()) };
        Ok(Stored { version: version_of(&row)?, state: row.try_get::<_, Option<Vec<u8>>>("state")?.map(Bytes::from) })
    }

    async fn save(&self, id: &StateId, expected: u64, state: Bytes) -> Result<u64, SaveError> {
        self.write(id, expected, Some(state)).await
    }

    async fn delete(&self, id: &StateId, expected: u64) -> Result<u64, SaveError> {
        self.write(id, expected, None).await
    }

    async fn version(&self, id: &StateId) -> Result<u64, BoxError> {
        self.read(VERSION, id).await?.as_ref().map_or(Ok(0), version_of)
    }
}

impl Drop for InUse {
    fn drop(&mut self) {
        drop(self.0.take().map(Object::take));
    }
}

/// An `ERROR` aborts its transaction. A `FATAL` one may follow the commit, and so may a proxy's report of a lost connection
/// (SQLSTATE class 08, and 40003).
fn is_rolled_back(error: &tokio_postgres::Error) -> bool {
    let Some(error) = error.as_db_error() else { return false };
    let code = error.code().code();
    error.parsed_severity() == Some(Severity::Error) && !code.starts_with("08") && code != "40003"
}

fn not_applied(error: impl std::error::Error + 'static) -> SaveError {
    SaveError::NotApplied(describe(&error).into())
}

fn version_of(row: &Row) -> Result<u64, BoxError> {
    Ok(row.try_get::<_, i64>("version")?.try_into()?)
}
