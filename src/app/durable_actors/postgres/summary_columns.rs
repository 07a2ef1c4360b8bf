//! Adds the columns and the view of summaries, and writes a summary without its state.

use std::sync::Arc;

use bytes::Bytes;
use deadpool_postgres::tokio_postgres::Row;

use super::{
    batcher::Batcher,
    failure::Failure,
    statements::{Request, Script, Statement, WriteReply, durable_commit},
    values::{Parameters, malformed, value},
};
use crate::app::durable_actors::store::{StateId, SummarySetup};

macro_rules! add_columns {
    () => {
        "ALTER TABLE datad_actors ADD COLUMN IF NOT EXISTS summary jsonb, ADD COLUMN IF NOT EXISTS summary_version bigint;"
    };
}

/// With the join, a filter can use a plain index on `summary`. An index on a `CASE` would need `version`, so each save of any type
/// would have to update all indexes.
macro_rules! create_view {
    () => {
        "CREATE VIEW datad_summaries AS SELECT a.actor, a.id, s.summary FROM datad_actors AS a LEFT JOIN datad_actors AS s \
        ON s.actor = a.actor AND s.id = a.id AND s.summary_version = s.version WHERE a.state IS NOT NULL AND a.actor NOT LIKE '%/%';"
    };
}

/// Saves wait behind a waiting `ALTER TABLE`, hence the short timeout. Its lock also orders the nodes that start together.
const CREATE: Statement = Statement {
    settings: &["lock_timeout = 250"],
    ..Statement::write(concat!(
        "DO $$ BEGIN
        PERFORM set_config('search_path', relnamespace::regnamespace::text, true) FROM pg_class WHERE oid = 'datad_actors'::regclass; ",
        add_columns!(),
        " IF to_regclass('datad_summaries') IS NULL AND has_schema_privilege(current_schema, 'CREATE') THEN ",
        create_view!(),
        " END IF; PERFORM ",
        durable_commit!(),
        "; END $$",
    ))
};

/// Reads only the catalog, so it waits for no lock on the table.
const DESCRIBE: Statement = Statement::read(
    "SELECT (SELECT count(*) = 2 FROM pg_attribute WHERE attrelid = own.oid AND attname IN ('summary', 'summary_version')),
        EXISTS (SELECT FROM pg_class WHERE relname = 'datad_summaries' AND relnamespace = own.relnamespace),
        pg_has_role(relowner, 'USAGE'), has_schema_privilege(relnamespace, 'CREATE'), quote_ident(current_user)
    FROM pg_class AS own WHERE oid = 'datad_actors'::text::regclass",
);

/// Replaces summaries. The `WHERE` clause passes only rows that exist, so the `INSERT` always becomes an update.
const REPLACE: Statement = Statement::write(concat!(
    "INSERT INTO datad_actors AS stored (actor, id, version, state, summary)
    SELECT actor, id, 1, state, summary::jsonb FROM unnest($1, $2, $3, $4) AS call (actor, id, state, summary)
    WHERE (SELECT set_config('lock_timeout', '50', true) || ",
    durable_commit!(),
    ") IS NOT NULL AND (SELECT true FROM datad_actors WHERE actor = call.actor AND id = call.id FOR KEY SHARE)
    ON CONFLICT (actor, id) DO UPDATE SET summary = excluded.summary, summary_version = stored.version
        WHERE stored.state = excluded.state",
));

struct Description {
    has_columns: bool,
    has_view: bool,
    owns_table: bool,
    may_create: bool,
    role: String,
}

/// Adds what is missing, as far as the role may.
pub(super) async fn prepare(queries: &Batcher<Script>, updates: &Batcher<Script>) -> Result<SummarySetup, Failure> {
    let mut found = describe(queries).await?;
    let mut reason = format!("the role {} does not own datad_actors, or lacks CREATE on its schema", found.role);
    let mut is_locked = false;
    if found.owns_table && (!found.has_columns || (!found.has_view && found.may_create)) {
        match updates.call(Script { statement: CREATE, arguments: Vec::new() }).await {
            Ok(_) => {}
            Err(failure @ Failure::Rejected { .. }) => {
                is_locked = failure.is_lock_conflict();
                reason = failure.to_string();
            }
            Err(failure) => return Err(failure),
        }
        // Even after an error, another node may have added them.
        found = describe(queries).await?;
    }
    let columns = if found.has_columns { "" } else { concat!(" ", add_columns!()) };
    let view = format!(" {} GRANT SELECT ON datad_summaries TO {};", create_view!(), found.role);
    let view = if found.has_view { "" } else { &view };
    let advice = format!("{reason}; let an administrator run: SET lock_timeout = '1s';{columns}{view}");
    Ok(match (found.has_columns, found.has_view) {
        (true, true) => SummarySetup::Complete,
        (true, false) => SummarySetup::WithoutView(advice),
        (false, _) if is_locked => SummarySetup::Locked,
        (false, _) => SummarySetup::WithoutColumns(advice),
    })
}

async fn describe(queries: &Batcher<Script>) -> Result<Description, Failure> {
    let rows = queries.call_repeatable(Script { statement: DESCRIBE, arguments: Vec::new() }).await?;
    let row = rows.first().ok_or_else(malformed)?;
    Ok(Description {
        has_columns: value(row, 0)?,
        has_view: value(row, 1)?,
        owns_table: value(row, 2)?,
        may_create: value(row, 3)?,
        role: value(row, 4)?,
    })
}

/// Sets the summary of a row that still has this state.
#[derive(Clone)]
pub(super) struct ReplaceSummary {
    pub(super) id: StateId,
    pub(super) state: Bytes,
    pub(super) summary: Option<Arc<str>>,
}

impl Request for ReplaceSummary {
    type Reply = WriteReply;

    fn statement(&self) -> Statement {
        REPLACE
    }

    fn written_id(&self) -> Option<&StateId> {
        Some(&self.id)
    }

    fn size_bytes(&self) -> usize {
        self.id.id.len() + self.state.len() + self.summary.as_deref().map_or(0, str::len)
    }

    fn bind<'a>(batch: &'a [Self], parameters: &mut Parameters<'a>) {
        parameters.push_array(batch.iter().map(|call| call.id.actor));
        parameters.push_array(batch.iter().map(|call| call.id.id.as_str()));
        parameters.push_array(batch.iter().map(|call| &call.state[..]));
        parameters.push_array(batch.iter().map(|call| call.summary.as_deref()));
    }

    fn replies(batch: &[Self], _: Vec<Row>) -> Result<Vec<WriteReply>, Failure> {
        Ok(vec![WriteReply::Written(Vec::new()); batch.len()])
    }
}
