//! The tables of messages and outcomes, and their statements that run too rarely to need batches.

use std::sync::atomic::Ordering;

use async_trait::async_trait;
use bytes::Bytes;
use deadpool_postgres::tokio_postgres::SimpleQueryRow;

use super::{
    PostgresStore, check_id,
    commit::Commit,
    lookups::{ReadHead, ReadOutcome, stored_message},
    statements::Script,
    values::{literal, parsed, text},
};
use crate::{
    app::durable_actors::store::{Committed, MessageStore, MessageSupport, SaveError, StateId},
    core::services::{
        change::{Change, MessageId, QueueId},
        message_tables::{DueQueue, QueueHead, StoredMessage},
    },
    provider::BoxError,
};

/// The tables go beside `datad_actors`, whose identity stands for all three. The conditions of the indexes always hold: they only keep
/// the planner from using those for other statements while the tables are small.
const PREPARE: &str = r#"DO $$ DECLARE own_path text := current_setting('search_path'); BEGIN
    IF to_regclass('datad_messages') IS NULL OR to_regclass('datad_outcomes') IS NULL THEN
        PERFORM pg_advisory_xact_lock(hashtext('datad_actors'));
        PERFORM set_config('search_path', relnamespace::regnamespace::text, true) FROM pg_class WHERE oid = 'datad_actors'::regclass;
        CREATE TABLE IF NOT EXISTS datad_messages (
            actor text COLLATE "C", id text COLLATE "C", queue text COLLATE "C", position bigint, message uuid NOT NULL UNIQUE,
            created_ms bigint NOT NULL, due_ms bigint NOT NULL, failures int NOT NULL DEFAULT 0, error text, body bytea NOT NULL,
            PRIMARY KEY (actor, id, queue, position)
        ) WITH (autovacuum_vacuum_scale_factor = 0.01);
        CREATE INDEX IF NOT EXISTS datad_messages_due ON datad_messages (actor, due_ms, id, queue) WHERE due_ms >= 0;
        CREATE TABLE IF NOT EXISTS datad_outcomes (
            actor text COLLATE "C", id text COLLATE "C", key text COLLATE "C", expires_ms bigint NOT NULL, record bytea NOT NULL,
            PRIMARY KEY (actor, id, key)
        );
        CREATE INDEX IF NOT EXISTS datad_outcomes_expiry ON datad_outcomes (actor, expires_ms) WHERE expires_ms >= 0;
        PERFORM set_config('search_path', own_path, true);
    END IF;
    EXCEPTION WHEN OTHERS THEN PERFORM set_config('datad.cause', SQLERRM, true);
    END $$;
    SELECT name, privilege, to_regclass(name) IS NULL, current_setting('datad.cause', true)
    FROM unnest('{datad_messages,datad_outcomes}'::text[]) AS name, unnest('{SELECT,INSERT,UPDATE,DELETE}'::text[]) AS privilege
    WHERE has_table_privilege(to_regclass(name), privilege) IS NOT TRUE LIMIT 1"#;

const NOW_MS: &str = "floor(extract(epoch FROM now()) * 1000)::bigint";
/// Makes a statement follow the index that has its order, whatever the statistics say.
const BY_INDEX: &str = "SET LOCAL enable_bitmapscan = off; SET LOCAL enable_sort = off; SET LOCAL jit = off;";

impl PostgresStore {
    async fn query(&self, sql: &str) -> Result<Vec<SimpleQueryRow>, BoxError> {
        Ok(self.ready().await?.queries.call_repeatable(Script::Query(format!("{BY_INDEX} {sql}"))).await?)
    }

    async fn update(&self, sql: String) -> Result<Vec<SimpleQueryRow>, BoxError> {
        Ok(self.ready().await?.updates.call(Script::Update(sql)).await?)
    }
}

#[async_trait]
impl MessageStore for PostgresStore {
    async fn prepare(&self) -> Result<MessageSupport, BoxError> {
        if self.0.has_message_tables.load(Ordering::Relaxed) {
            return Ok(MessageSupport::Available);
        }
        let Some(lack) = self.query(PREPARE).await?.pop() else {
            self.0.has_message_tables.store(true, Ordering::Relaxed);
            return Ok(MessageSupport::Available);
        };
        let [table, privilege, is_missing, cause] = [0, 1, 2, 3].map(|column| text(&lack, column).unwrap_or_default());
        let reason = match is_missing {
            "t" => format!("the table {table} cannot be created ({cause})"),
            _ => format!("the role lacks {privilege} on {table}"),
        };
        Ok(MessageSupport::Missing(format!("{reason}; docs/stores.md has the SQL for an administrator")))
    }

    async fn commit(&self, id: &StateId, expected: u64, change: &Change) -> Result<Committed, SaveError> {
        let commit = Commit::new(id.clone(), expected, change.clone());
        self.write(id, expected, commit, |batchers| &batchers.commits).await
    }

    async fn head(&self, queue: &QueueId, limit: usize) -> Result<QueueHead, BoxError> {
        Ok(self.ready().await?.heads.read(ReadHead { queue: queue.clone(), limit }).await?)
    }

    /// Skips from one entry of the index to the next distinct one.
    async fn due(
        &self,
        actor: &'static str,
        after: Option<&DueQueue>,
        limit: usize,
    ) -> Result<Vec<DueQueue>, BoxError> {
        let name = literal(actor)?;
        let start = match after {
            Some(last) => format!("{}, {}, {}", last.due_ms, literal(&last.queue.id)?, literal(&last.queue.name)?),
            None => "0, '', ''".to_owned(),
        };
        let next = |bound: &str| {
            format!(
                "SELECT due_ms, id, queue FROM datad_messages WHERE actor = {name} AND due_ms >= 0 AND (due_ms, id, queue) > ({bound})
                 ORDER BY due_ms, id, queue LIMIT 1"
            )
        };
        let sql = format!(
            "WITH RECURSIVE entry AS (({}) UNION ALL SELECT next.* FROM entry, LATERAL ({}) AS next WHERE entry.due_ms <= {NOW_MS})
             SELECT due_ms, id, queue, (
                SELECT CASE WHEN due_ms <= {NOW_MS} THEN greatest({NOW_MS} - greatest(due_ms, created_ms), 0) END
                FROM datad_messages WHERE actor = {name} AND id = entry.id AND queue = entry.queue ORDER BY position LIMIT 1)
             FROM entry WHERE due_ms <= {NOW_MS} LIMIT {limit}",
            next(&start),
            next("entry.due_ms, entry.id, entry.queue"),
        );
        let rows = self.query(&sql).await?;
        let entry = |row| {
            let queue = QueueId { actor, id: parsed(row, 1)?, name: parsed(row, 2)? };
            Ok(DueQueue { due_ms: parsed(row, 0)?, queue, overdue_ms: parsed(row, 3).ok() })
        };
        rows.iter().map(entry).collect()
    }

    /// It waits for no disk, because losing it only makes the retry early.
    async fn postpone(&self, message: MessageId, delay_ms: u64, error: &str) -> Result<(), BoxError> {
        let sql = format!(
            "SET LOCAL synchronous_commit = off;
             UPDATE datad_messages SET due_ms = {NOW_MS} + {delay_ms}, failures = failures + 1, error = {}
             WHERE message = (SELECT message FROM datad_messages WHERE message = '{message}' FOR UPDATE SKIP LOCKED)",
            literal(error)?
        );
        self.update(sql).await.map(drop)
    }

    async fn discard(&self, id: &StateId, message: MessageId) -> Result<bool, BoxError> {
        let sql = format!(
            "DELETE FROM datad_messages WHERE message = '{message}' AND actor = {} AND id = {} RETURNING true",
            literal(id.actor)?,
            literal(&id.id)?
        );
        Ok(!self.update(sql).await?.is_empty())
    }

    async fn pending(
        &self,
        after: &QueueId,
        position: u64,
        limit: usize,
    ) -> Result<Vec<(QueueId, StoredMessage)>, BoxError> {
        let sql = format!(
            "SELECT message, position, created_ms, due_ms, failures, error, encode(body, 'base64'), id, queue FROM datad_messages
             WHERE actor = {} AND (id, queue, position) > ({}, {}, {position}) ORDER BY id, queue, position LIMIT {limit}",
            literal(after.actor)?,
            literal(&after.id)?,
            literal(&after.name)?
        );
        let rows = self.query(&sql).await?;
        let entry = |row| {
            Ok((QueueId { actor: after.actor, id: parsed(row, 7)?, name: parsed(row, 8)? }, stored_message(row)?))
        };
        rows.iter().map(entry).collect()
    }

    async fn outcome(&self, id: &StateId, key: &str) -> Result<Option<Bytes>, BoxError> {
        check_id(id)?;
        Ok(self.ready().await?.outcomes.read(ReadOutcome { id: id.clone(), key: key.to_owned() }).await?)
    }

    async fn expire_outcomes(&self, actor: &'static str, limit: usize) -> Result<usize, BoxError> {
        let sql = format!(
            "{BY_INDEX} DELETE FROM datad_outcomes WHERE ctid = ANY (ARRAY(
                SELECT ctid FROM datad_outcomes WHERE actor = {} AND expires_ms BETWEEN 0 AND {NOW_MS}
                ORDER BY expires_ms LIMIT {limit} FOR UPDATE SKIP LOCKED)) RETURNING true",
            literal(actor)?
        );
        Ok(self.update(sql).await?.len())
    }

    async fn ids(&self, after: &StateId, limit: usize) -> Result<Vec<String>, BoxError> {
        let sql = format!(
            "SELECT id FROM datad_actors WHERE actor = {} AND id > {} AND state IS NOT NULL ORDER BY id LIMIT {limit}",
            literal(after.actor)?,
            literal(&after.id)?
        );
        self.query(&sql).await?.iter().map(|row| Ok(parsed(row, 0)?)).collect()
    }
}
