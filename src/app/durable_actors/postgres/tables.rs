//! Creates the tables of messages and outcomes, and finds out whether they can be used.
//!
//! A store without these tables has no pending work, so it can go on without messages. If they exist, they may have timers that are due
//! or that a deletion has to cancel. So a store that cannot use them fails.

use std::sync::{Mutex, MutexGuard};

use deadpool_postgres::tokio_postgres::Row;

use super::{
    batcher::Batcher,
    failure::{Failure, ROW_SECURITY_ADVICE},
    statements::{Script, Statement, durable_commit},
    values::value,
};
use crate::{app::durable_actors::store::MessageSupport, provider::BoxError};

/// The tables are created in the schema of `datad_actors`, whose identity stands for all three tables. The predicates of the partial
/// indexes are always true: they only keep the planner from using these indexes for other statements while the tables are small.
const CREATE: Statement = Statement::write(concat!(
    r#"DO $$ DECLARE own_path text := current_setting('search_path'); BEGIN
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
        PERFORM "#,
    durable_commit!(),
    ";
    END IF;
    END $$",
));

/// Reads only the catalog, so it waits for no lock on the tables.
const DESCRIBE: Statement = Statement::read(
    "SELECT name, to_regclass(name) IS NOT NULL, row_security_active(to_regclass(name)) IS TRUE, (
        SELECT string_agg(privilege, ', ') FROM unnest('{SELECT,INSERT,UPDATE,DELETE}'::text[]) AS privilege
        WHERE NOT has_table_privilege(to_regclass(name), privilege))
    FROM unnest('{datad_messages,datad_outcomes}'::text[]) AS name",
);

const SEE_MANUAL: &str = "docs/stores.md has the SQL for an administrator";

/// What a store has last found out about the two tables.
#[derive(Default)]
pub(super) struct MessageTables(Mutex<TablesStatus>);

#[derive(Default)]
struct TablesStatus {
    /// Once the tables have been usable, a missing one is not created again, because that would hide the loss of its rows.
    were_usable: bool,
    /// Why the store fails.
    defect: Option<String>,
}

struct Table {
    name: String,
    exists: bool,
    has_row_security: bool,
    missing_privileges: Option<String>,
}

impl MessageTables {
    /// Creates the tables if necessary. It checks them each time, because rights can be revoked while a node runs.
    pub(super) async fn prepare(
        &self,
        queries: &Batcher<Script>,
        updates: &Batcher<Script>,
    ) -> Result<MessageSupport, BoxError> {
        let were_usable = self.status().were_usable;
        let mut tables = describe(queries).await?;
        let mut creation_error = None;
        if !were_usable && tables.iter().any(|table| !table.exists) {
            match updates.call(Script { statement: CREATE, arguments: Vec::new() }).await {
                Ok(_) => {}
                Err(Failure::Rejected { message, .. }) => creation_error = Some(message),
                Err(failure) => return Err(failure.into()),
            }
            // Even after an error, another node may have created them.
            tables = describe(queries).await?;
        }
        let mut status = self.status();
        status.defect = None;
        let Some(defect) = tables.iter().find_map(|table| table.defect(creation_error.as_deref())) else {
            status.were_usable = true;
            return Ok(MessageSupport::Available);
        };
        if !were_usable && tables.iter().all(|table| !table.exists) {
            return Ok(MessageSupport::Missing(defect));
        }
        status.defect = Some(defect.clone());
        Err(defect.into())
    }

    /// Fails if an actor may have timers that cannot be cancelled. A host that has once found no tables deletes only the state.
    pub(super) fn check_deletion(&self) -> Result<(), BoxError> {
        match &self.status().defect {
            Some(defect) => Err(format!("cannot cancel the actor's timers: {defect}").into()),
            None => Ok(()),
        }
    }

    fn status(&self) -> MutexGuard<'_, TablesStatus> {
        self.0.lock().expect("no panic under this lock")
    }
}

impl Table {
    fn of(row: &Row) -> Result<Self, Failure> {
        Ok(Self {
            name: value(row, 0)?,
            exists: value(row, 1)?,
            has_row_security: value(row, 2)?,
            missing_privileges: value(row, 3)?,
        })
    }

    /// Returns why it cannot be used.
    fn defect(&self, creation_error: Option<&str>) -> Option<String> {
        let name = &self.name;
        if !self.exists {
            return Some(match creation_error {
                Some(error) => format!("the table {name} cannot be created ({error}); {SEE_MANUAL}"),
                None => format!("the table {name} has disappeared; restore it"),
            });
        }
        if let Some(privileges) = &self.missing_privileges {
            return Some(format!("the role lacks {privileges} on {name}; {SEE_MANUAL}"));
        }
        self.has_row_security.then(|| format!("row security can hide rows of {name}; {ROW_SECURITY_ADVICE}"))
    }
}

async fn describe(queries: &Batcher<Script>) -> Result<Vec<Table>, Failure> {
    let rows = queries.call_repeatable(Script { statement: DESCRIBE, arguments: Vec::new() }).await?;
    rows.iter().map(Table::of).collect()
}
