//! The statement that saves states together with their messages, timers and outcomes.
//!
//! A statement commits even if one of its parts matches nothing. So all conditions of a call come first: its consumed rows are locked,
//! and only then is its state written. Every other part applies only to the calls whose state was written.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use deadpool_postgres::tokio_postgres::SimpleQueryRow;

use super::{
    failure::Failure,
    statements::{Request, RowsStatement, Statement, WriteReply, write_timeout},
    values::{malformed, parsed, push_array, push_bytes, push_element, push_plain, push_texts, text},
};
use crate::{
    app::durable_actors::store::StateId,
    core::services::change::{Change, StateChange},
};

/// `IS TRUE` keeps the planner from turning `IN` into a join, for which it would expect few rows. A semicolon follows the colon in ASCII.
const COMMIT: RowsStatement = RowsStatement {
    name: "datad_commit",
    preamble: "LOCK TABLE datad_actors, datad_messages, datad_outcomes IN ROW EXCLUSIVE MODE; SET LOCAL lock_timeout = 50;
        SET LOCAL enable_bitmapscan = off;",
    before: "WITH input (
            actors, ids, versions, states, keeps, sweeps, consumers, consumed, cancellers, cancelled,
            senders, to_actors, to_ids, queues, ranks, messages, delays, bodies, recorders, keys, retentions, records, now_ms
        ) AS (SELECT ",
    parameters: "$1::text[], $2::text[], $3::bigint[], $4::text[], $5::bool[], $6::bool[], $7::int[], $8::uuid[], $9::int[], $10::text[],
        $11::int[], $12::text[], $13::text[], $14::text[], $15::int[], $16::uuid[], $17::bigint[], $18::text[],
        $19::int[], $20::text[], $21::bigint[], $22::text[]",
    after: ", floor(extract(epoch FROM clock_timestamp()) * 1000)::bigint),
        call AS (
            SELECT call.* FROM input, unnest(actors, ids, versions, states, keeps, sweeps)
                WITH ORDINALITY AS call (actor, id, expected, state, keeps, sweeps, number)),
        taken AS (
            SELECT number, message, (SELECT true FROM datad_messages WHERE message = wanted.message FOR UPDATE SKIP LOCKED) AS is_held
            FROM input, unnest(consumers, consumed) AS wanted (number, message)),
        written AS (
            INSERT INTO datad_actors AS stored (actor, id, version, state)
            SELECT actor, id, expected + 1, decode(state, 'base64') FROM call
            WHERE CASE WHEN number IN (SELECT number FROM taken WHERE is_held IS NULL) THEN false
                WHEN expected = 0 THEN (SELECT true FROM datad_actors WHERE actor = call.actor AND id = call.id) IS NULL
                ELSE (SELECT true FROM datad_actors WHERE actor = call.actor AND id = call.id AND version = expected
                    FOR NO KEY UPDATE SKIP LOCKED) END
            ON CONFLICT (actor, id) DO UPDATE SET version = excluded.version, state =
                CASE WHEN (stored.actor, stored.id) IN (SELECT actor, id FROM call WHERE keeps) THEN stored.state ELSE excluded.state END
                WHERE stored.version = excluded.version - 1
            RETURNING actor, id),
        saved AS (SELECT number, actor, id, sweeps FROM call WHERE ((actor, id) IN (SELECT actor, id FROM written)) IS TRUE),
        deleted AS (
            DELETE FROM datad_messages WHERE message = ANY (ARRAY(
                SELECT message FROM taken WHERE (number IN (SELECT number FROM saved)) IS TRUE
                UNION ALL SELECT unnest(ARRAY(
                    SELECT message FROM datad_messages WHERE actor = actors[number] AND id = ids[number] AND queue = timer.queue))
                    FROM input, unnest(cancellers, cancelled) AS timer (number, queue) WHERE (number IN (SELECT number FROM saved)) IS TRUE
                UNION ALL SELECT unnest(ARRAY(
                    SELECT message FROM datad_messages WHERE actor = saved.actor AND id = saved.id AND queue >= 'timer:' AND queue < 'timer;'))
                    FROM saved WHERE sweeps))),
        placed AS (
            SELECT sent.*, now_ms, rank + coalesce((SELECT position FROM datad_messages
                WHERE actor = sent.actor AND id = sent.id AND queue = sent.queue ORDER BY position DESC LIMIT 1), 0) AS position
            FROM input, unnest(senders, to_actors, to_ids, queues, ranks, messages, delays, bodies)
                WITH ORDINALITY AS sent (number, actor, id, queue, rank, message, delay_ms, body, place)
            WHERE (number IN (SELECT number FROM saved)) IS TRUE),
        appended AS (
            INSERT INTO datad_messages (actor, id, queue, position, message, created_ms, due_ms, body)
            SELECT actor, id, queue, position, message, now_ms, coalesce(now_ms + delay_ms, 0), decode(body, 'base64') FROM placed),
        recorded AS (
            INSERT INTO datad_outcomes (actor, id, key, expires_ms, record)
            SELECT actors[number], ids[number], key, now_ms + retention_ms, decode(record, 'base64')
            FROM input, unnest(recorders, keys, retentions, records) AS outcome (number, key, retention_ms, record)
            WHERE (number IN (SELECT number FROM saved)) IS TRUE
            ON CONFLICT (actor, id, key) DO UPDATE SET expires_ms = excluded.expires_ms, record = excluded.record)
        SELECT 'saved', number - 1, 0::bigint FROM saved
        UNION ALL SELECT 'gone', number - 1, 0 FROM taken
            WHERE is_held IS NULL AND (SELECT true FROM datad_messages WHERE message = taken.message) IS NULL
        UNION ALL SELECT 'length', place - 1, CASE WHEN position = rank THEN position ELSE position + 1 - (SELECT position FROM datad_messages
            WHERE actor = placed.actor AND id = placed.id AND queue = placed.queue ORDER BY position LIMIT 1) END FROM placed",
};

/// A save with rows beside the state.
#[derive(Clone)]
pub(super) struct Commit {
    id: StateId,
    expected: u64,
    change: Arc<Change>,
    size_bytes: usize,
}

impl Commit {
    pub(super) fn new(id: StateId, expected: u64, change: Change) -> Self {
        let size_bytes = id.id.len() + state_of(&change).map_or(0, <[u8]>::len) + change.row_bytes();
        Self { id, expected, change: Arc::new(change), size_bytes }
    }
}

impl Request for Commit {
    type Reply = WriteReply;

    const STATEMENT: Statement = Statement::Rows(COMMIT);

    fn written_id(&self) -> Option<&StateId> {
        Some(&self.id)
    }

    fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    fn reply_timeout(&self) -> Duration {
        write_timeout(self.size_bytes)
    }

    fn push_arguments(batch: &[Self], sql: &mut String) {
        push_array(sql, "text", batch, |sql, call| push_element(sql, call.id.actor));
        push_texts(sql, batch, |call| &call.id.id);
        push_plain(sql, "bigint", batch, |call| call.expected.cast_signed());
        push_bytes(sql, batch, |call| state_of(&call.change));
        push_plain(sql, "bool", batch, |call| *call.change.state() == StateChange::Keep);
        push_plain(sql, "bool", batch, |call| call.change.cancels_all_timers());

        let consumed = push_owners(sql, batch, Change::consumed);
        push_plain(sql, "uuid", &consumed, |message| *message);

        let cancelled = push_owners(sql, batch, Change::cancelled);
        push_texts(sql, &cancelled, |queue| queue);

        let appended = push_owners(sql, batch, Change::appended);
        let mut counts = BTreeMap::<_, usize>::new();
        let mut ranks = Vec::new();
        for message in &appended {
            let count = counts.entry(&message.queue).or_default();
            *count += 1;
            ranks.push(*count);
        }
        push_texts(sql, &appended, |message| message.queue.actor);
        push_texts(sql, &appended, |message| &message.queue.id);
        push_texts(sql, &appended, |message| &message.queue.name);
        push_plain(sql, "int", &ranks, |rank| *rank);
        push_plain(sql, "uuid", &appended, |message| message.id);
        push_plain(sql, "bigint", &appended, |message| message.delay_ms.map_or("NULL".to_owned(), |ms| ms.to_string()));
        push_bytes(sql, &appended, |message| Some(&message.body));

        let outcomes = push_owners(sql, batch, Change::outcomes);
        push_texts(sql, &outcomes, |(key, _)| key);
        push_plain(sql, "bigint", &outcomes, |(_, outcome)| outcome.retention_ms);
        push_bytes(sql, &outcomes, |(_, outcome)| Some(&outcome.record));
    }

    fn replies(batch: &[Self], rows: Vec<SimpleQueryRow>) -> Result<Vec<WriteReply>, Failure> {
        let mut replies = vec![WriteReply::Skipped; batch.len()];
        let mut lengths = BTreeMap::<usize, u64>::new();
        for row in &rows {
            let index = parsed(row, 1)?;
            let reply = match text(row, 0) {
                Some("saved") => WriteReply::Written(Vec::new()),
                Some("gone") => WriteReply::MessageGone,
                _ => {
                    lengths.insert(index, parsed(row, 2)?);
                    continue;
                }
            };
            *replies.get_mut(index).ok_or_else(malformed)? = reply;
        }
        let mut lengths = lengths.into_values();
        for (call, reply) in batch.iter().zip(&mut replies) {
            if let WriteReply::Written(own) = reply {
                own.extend(lengths.by_ref().take(call.change.appended().count()));
            }
        }
        Ok(replies)
    }
}

fn state_of(change: &Change) -> Option<&[u8]> {
    let StateChange::Save(state) = change.state() else { return None };
    Some(state)
}

/// Returns one kind of rows of all calls, and appends the number of the call that each belongs to.
fn push_owners<'a, I: Iterator>(
    sql: &mut String,
    batch: &'a [Commit],
    rows_of: impl Fn(&'a Change) -> I,
) -> Vec<I::Item> {
    let mut rows = Vec::new();
    let mut owners = Vec::new();
    for (index, call) in batch.iter().enumerate() {
        rows.extend(rows_of(&call.change));
        owners.resize(rows.len(), index + 1);
    }
    push_plain(sql, "int", &owners, |number| *number);
    rows
}
