//! The statement that saves states together with their messages, timers and outcomes.
//!
//! A statement commits even if one of its parts matches nothing. So all conditions of a call come first: its consumed rows are locked,
//! and only then is its state written. Every other part applies only to the calls whose state was written.
//!
//! The end of a queue is searched once, however many messages it gets. An open snapshot keeps the delivered ones in the way of that search.

use std::{collections::BTreeMap, sync::Arc};

use deadpool_postgres::tokio_postgres::Row;

use super::{
    failure::Failure,
    statements::{Request, Statement, SummaryColumns, WriteReply, durable_commit},
    values::{Parameters, bigint, malformed, number, value},
};
use crate::{
    app::durable_actors::store::StateId,
    core::app::change::{Change, NewMessage, StateChange},
};

/// `IS TRUE` keeps the planner from turning `IN` into a join, for which it would expect few rows. A semicolon follows the colon in ASCII.
/// The lock timeout is that of a plain write.
macro_rules! commit_sql {
($($argument:literal, $name:literal, $columns:literal, $values:literal, $assignments:literal)?) => { concat!(
    "WITH input (
        actors, ids, versions, states, keeps, sweeps, consumers, consumed, cancellers, cancelled,
        senders, to_actors, to_ids, queues, slots, ranks, messages, delays, times, bodies, recorders, keys, retentions, records,
        now_ms, lock_timeout, synchronous_commit
    ) AS (SELECT $1, $2, $3, $4, $5, $6, $7, $8::uuid[], $9, $10, $11, $12, $13, $14, $15, $16, $17::uuid[], $18, $19, $20, $21, $22, $23, $24,
        floor(extract(epoch FROM clock_timestamp()) * 1000)::bigint, set_config('lock_timeout', '50', true), ", durable_commit!(), "),
    call AS (
        SELECT call.* FROM input, unnest(actors, ids, versions, states, keeps, sweeps", $($argument,)? ")
            WITH ORDINALITY AS call (actor, id, expected, state, keeps, sweeps", $($name,)? ", number)),
    taken AS (
        SELECT number, message, (SELECT true FROM datad_messages WHERE message = wanted.message FOR UPDATE SKIP LOCKED) AS is_held
        FROM input, unnest(consumers, consumed) AS wanted (number, message)),
    written AS (
        INSERT INTO datad_actors AS stored (actor, id, version, state", $($columns,)? ")
        SELECT actor, id, expected + 1, state", $($values,)? " FROM call
        WHERE CASE WHEN number IN (SELECT number FROM taken WHERE is_held IS NULL) THEN false
            WHEN expected = 0 THEN (SELECT true FROM datad_actors WHERE actor = call.actor AND id = call.id) IS NULL
            ELSE (SELECT true FROM datad_actors WHERE actor = call.actor AND id = call.id AND version = expected
                FOR NO KEY UPDATE SKIP LOCKED) END
        ON CONFLICT (actor, id) DO UPDATE SET version = excluded.version, state =
            CASE WHEN (stored.actor, stored.id) IN (SELECT actor, id FROM call WHERE keeps) THEN stored.state ELSE excluded.state END",
            $($assignments,)? "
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
    tail AS (
        SELECT slot, actor, id, queue, CASE WHEN (number IN (SELECT number FROM saved)) IS NOT TRUE THEN 0
            ELSE coalesce((SELECT position FROM datad_messages
                WHERE actor = sent.actor AND id = sent.id AND queue = sent.queue ORDER BY position DESC LIMIT 1), 0) END AS newest
        FROM input, unnest(senders, to_actors, to_ids, queues, slots, ranks) AS sent (number, actor, id, queue, slot, rank)
        WHERE rank = 1),
    appended AS (
        INSERT INTO datad_messages (actor, id, queue, position, message, created_ms, due_ms, body)
        SELECT actor, id, queue, (ARRAY(SELECT newest FROM tail ORDER BY slot))[slot + 1] + rank,
            message, now_ms, coalesce(at_ms, now_ms + delay_ms, 0), body
        FROM input, unnest(senders, to_actors, to_ids, queues, slots, ranks, messages, delays, times, bodies)
            AS sent (number, actor, id, queue, slot, rank, message, delay_ms, at_ms, body)
        WHERE (number IN (SELECT number FROM saved)) IS TRUE),
    recorded AS (
        INSERT INTO datad_outcomes (actor, id, key, expires_ms, record)
        SELECT actors[number], ids[number], key, now_ms + retention_ms, record
        FROM input, unnest(recorders, keys, retentions, records) AS outcome (number, key, retention_ms, record)
        WHERE (number IN (SELECT number FROM saved)) IS TRUE
        ON CONFLICT (actor, id, key) DO UPDATE SET expires_ms = excluded.expires_ms, record = excluded.record)
    SELECT 'saved', number - 1, 0::bigint FROM saved
    UNION ALL SELECT 'gone', number - 1, 0 FROM taken
        WHERE is_held IS NULL AND (SELECT true FROM datad_messages WHERE message = taken.message) IS NULL
    UNION ALL SELECT 'length', slot, newest + 1 - (SELECT position FROM datad_messages
        WHERE actor = tail.actor AND id = tail.id AND queue = tail.queue ORDER BY position LIMIT 1) FROM tail WHERE newest > 0",
)};
}
const COMMIT: Statement = Statement::write(commit_sql!());
/// A call that leaves its state unchanged passes NULL as `summary_version`. The stored `summary_version` then advances with the row's
/// version, if the two were equal.
const COMMIT_WITH_SUMMARY: Statement = Statement::write(commit_sql!(
    ", $25",
    ", summary",
    ", summary, summary_version",
    ", summary::jsonb, CASE WHEN NOT keeps THEN expected + 1 END",
    ", summary = CASE WHEN excluded.summary_version IS NULL THEN stored.summary ELSE excluded.summary END,
    summary_version = CASE WHEN excluded.summary_version IS NOT NULL OR stored.summary_version = stored.version THEN excluded.version END"
));

/// A save with rows beside the state.
#[derive(Clone)]
pub(super) struct Commit {
    id: StateId,
    expected: u64,
    change: Arc<Change>,
    summary: SummaryColumns,
    size_bytes: usize,
}

impl Commit {
    pub(super) fn new(id: StateId, expected: u64, change: Change, summary: SummaryColumns) -> Self {
        let size_bytes =
            id.id.len() + state_of(&change).map_or(0, <[u8]>::len) + change.row_bytes() + summary.size_bytes();
        Self { id, expected, change: Arc::new(change), summary, size_bytes }
    }
}

impl Request for Commit {
    type Reply = WriteReply;

    fn statement(&self) -> Statement {
        match self.summary {
            SummaryColumns::Ignored => COMMIT,
            SummaryColumns::Written(_) => COMMIT_WITH_SUMMARY,
        }
    }

    fn written_id(&self) -> Option<&StateId> {
        Some(&self.id)
    }

    fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    fn bind<'a>(batch: &'a [Self], parameters: &mut Parameters<'a>) {
        parameters.push_array(batch.iter().map(|call| call.id.actor));
        parameters.push_array(batch.iter().map(|call| call.id.id.as_str()));
        parameters.push_array(batch.iter().map(|call| call.expected.cast_signed()));
        parameters.push_array(batch.iter().map(|call| state_of(&call.change)));
        parameters.push_array(batch.iter().map(|call| *call.change.state() == StateChange::Keep));
        parameters.push_array(batch.iter().map(|call| call.change.cancels_all_timers()));

        let consumed = push_owners(parameters, batch, Change::consumed);
        parameters.push_array(consumed.iter().map(ToString::to_string));

        let cancelled = push_owners(parameters, batch, Change::cancelled);
        parameters.push_array(cancelled);

        let appended = push_owners(parameters, batch, Change::appended);
        let places = places(appended.iter().copied());
        parameters.push_array(appended.iter().map(|message| message.queue.actor));
        parameters.push_array(appended.iter().map(|message| message.queue.id.as_str()));
        parameters.push_array(appended.iter().map(|message| message.queue.name.as_str()));
        parameters.push_array(places.iter().map(|place| bigint(place.slot)));
        parameters.push_array(places.iter().map(|place| bigint(place.rank)));
        parameters.push_array(appended.iter().map(|message| message.id.to_string()));
        parameters.push_array(appended.iter().map(|message| message.delay_ms.map(bigint)));
        parameters.push_array(appended.iter().map(|message| message.at_ms.map(bigint)));
        parameters.push_array(appended.iter().map(|message| &message.body[..]));

        let outcomes = push_owners(parameters, batch, Change::outcomes);
        parameters.push_array(outcomes.iter().map(|(key, _)| *key));
        parameters.push_array(outcomes.iter().map(|(_, outcome)| bigint(outcome.retention_ms)));
        parameters.push_array(outcomes.iter().map(|(_, outcome)| &outcome.record[..]));

        if let SummaryColumns::Written(_) = batch[0].summary {
            parameters.push_array(batch.iter().map(|call| call.summary.json()));
        }
    }

    fn replies(batch: &[Self], rows: Vec<Row>) -> Result<Vec<WriteReply>, Failure> {
        let mut replies = vec![WriteReply::Skipped; batch.len()];
        let mut lengths_before = BTreeMap::<usize, u64>::new();
        for row in &rows {
            let index = number(row, 1)?;
            let reply = match value(row, 0)? {
                "saved" => WriteReply::Written(Vec::new()),
                "gone" => WriteReply::MessageGone,
                _ => {
                    lengths_before.insert(index, number(row, 2)?);
                    continue;
                }
            };
            *replies.get_mut(index).ok_or_else(malformed)? = reply;
        }
        let mut places = places(batch.iter().flat_map(|call| call.change.appended())).into_iter();
        for (call, reply) in batch.iter().zip(&mut replies) {
            for place in places.by_ref().take(call.change.appended().count()) {
                if let WriteReply::Written(lengths) = reply {
                    lengths.push(lengths_before.get(&place.slot).unwrap_or(&0) + place.rank);
                }
            }
        }
        Ok(replies)
    }
}

/// Where a batch appends a message.
#[derive(Clone, Copy)]
struct Place {
    /// The index of its queue among those of the batch.
    slot: usize,
    /// Its number among the batch's messages for that queue, from 1.
    rank: u64,
}

fn places<'a>(messages: impl Iterator<Item = &'a NewMessage>) -> Vec<Place> {
    let mut latest = BTreeMap::new();
    let mut places = Vec::new();
    for message in messages {
        let slot = latest.len();
        let place = latest.entry(&message.queue).or_insert(Place { slot, rank: 0 });
        place.rank += 1;
        places.push(*place);
    }
    places
}

fn state_of(change: &Change) -> Option<&[u8]> {
    let StateChange::Save(state) = change.state() else { return None };
    Some(state)
}

/// Returns one kind of rows of all calls, and binds the number of the call that each belongs to.
fn push_owners<'a, I: Iterator>(
    parameters: &mut Parameters<'a>,
    batch: &'a [Commit],
    rows_of: impl Fn(&'a Change) -> I,
) -> Vec<I::Item> {
    let mut rows = Vec::new();
    let mut owners = Vec::new();
    for (index, call) in batch.iter().enumerate() {
        rows.extend(rows_of(&call.change));
        owners.resize(rows.len(), bigint(index + 1));
    }
    parameters.push_array(owners);
    rows
}
