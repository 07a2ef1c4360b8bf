//! The statements by which a host learns who else uses its database.

use std::{sync::atomic::Ordering, time::Duration};

use bytes::Bytes;
use deadpool_postgres::tokio_postgres::error::SqlState;

use super::{
    PostgresStore,
    failure::Failure,
    statements::{Access, Argument, Script, Statement, WITHOUT_WAIT},
    values::{bytes, number, value},
};
use crate::{
    app::durable_actors::store::{OldestSnapshot, StateId},
    provider::BoxError,
};

/// It waits for no standby and no lock, so it never holds a connection for long.
const SWAP: Statement = Statement {
    sql: "WITH written AS (
            INSERT INTO datad_actors AS stored (actor, id, version, state) VALUES ($1, $2, 1, $3)
            ON CONFLICT (actor, id) DO UPDATE SET version = stored.version + 1, state = excluded.state)
        SELECT state FROM datad_actors WHERE actor = $1 AND id = $2 AND state IS NOT NULL",
    access: Access::Unchecked,
    settings: &[WITHOUT_WAIT, "lock_timeout = 500"],
};

/// Any role sees the transaction ids of all sessions, but the start of a transaction only with `pg_monitor`. A snapshot in another database
/// holds nothing back, unless it is a standby's. A running write does, through our own snapshots. A vacuum never does.
const OLDEST_SNAPSHOT: Statement = Statement::read(
    "SELECT holder, horizon::text, greatest(extract(epoch FROM clock_timestamp() - since), 0)::bigint,
        (SELECT coalesce(sum(pg_stat_get_dead_tuples(to_regclass(name))), 0)::bigint
            FROM unnest('{datad_actors,datad_messages,datad_outcomes}'::text[]) AS name)
    FROM (
        SELECT format('the session %s (role %s, application %s)', pid, usename, coalesce(nullif(application_name, ''), 'unnamed')),
            horizon, xact_start, is_reader
        FROM pg_stat_activity,
            LATERAL (VALUES (backend_xid, false), (backend_xmin, true)) AS held (horizon, is_reader)
        WHERE usename IS NOT NULL AND pid <> pg_backend_pid() AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)
            AND (NOT is_reader OR datname IS NULL OR datname = current_database())
        UNION ALL SELECT format('the replication slot %s', slot_name), xmin, NULL, true FROM pg_replication_slots
        UNION ALL SELECT format('the prepared transaction %s', gid), transaction, prepared, false FROM pg_prepared_xacts
    ) AS held (holder, horizon, since, is_reader)
    WHERE horizon IS NOT NULL ORDER BY age(horizon) DESC, is_reader, since LIMIT 1",
);

impl PostgresStore {
    pub(super) async fn swap_row(&self, id: &StateId, record: Bytes) -> Result<Option<Bytes>, BoxError> {
        let arguments = vec![Argument::text(id.actor), Argument::text(&id.id), Argument::Bytes(record)];
        let rows = self.ready().await?.neighbours.call(Script { statement: SWAP, arguments }).await?;
        let Some(row) = rows.first() else { return Ok(None) };
        Ok(Some(bytes(row, 0)?))
    }

    pub(super) async fn find_oldest_snapshot(&self) -> Result<Option<OldestSnapshot>, BoxError> {
        if self.0.is_activity_hidden.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let script = Script { statement: OLDEST_SNAPSHOT, arguments: Vec::new() };
        let result = self.ready().await?.neighbours.call(script).await;
        if matches!(&result, Err(Failure::Rejected { code, .. }) if *code == SqlState::INSUFFICIENT_PRIVILEGE) {
            self.0.is_activity_hidden.store(true, Ordering::Relaxed);
        }
        let rows = result?;
        let Some(row) = rows.first() else { return Ok(None) };
        Ok(Some(OldestSnapshot {
            holder: value(row, 0)?,
            horizon: value(row, 1)?,
            age: Duration::from_secs(number(row, 2)?),
            dead_rows: number(row, 3)?,
        }))
    }
}
