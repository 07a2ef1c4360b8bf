//! The batched reads that precede a handler: the start of a queue, and the outcome of an idempotency key.

use bytes::Bytes;
use deadpool_postgres::tokio_postgres::SimpleQueryRow;

use super::{
    failure::Failure,
    statements::{Request, RowsStatement, Statement},
    values::{decode_base64, malformed, of_primary, parsed, push_array, push_element, push_plain, push_texts, text},
};
use crate::{
    app::durable_actors::store::StateId,
    core::services::{
        change::QueueId,
        message_tables::{QueueHead, StoredMessage},
    },
};

/// A bitmap scan would read and sort a whole queue.
const HEAD: RowsStatement = RowsStatement {
    name: "datad_head",
    preamble: "SET LOCAL enable_bitmapscan = off; SELECT pg_is_in_recovery();",
    before: "SELECT message, position, created_ms, due_ms, failures, error, encode(body, 'base64'), number - 1, newest - oldest + 1
        FROM unnest(",
    parameters: "$1::text[], $2::text[], $3::text[], $4::int[], $5::int[]",
    after: ") WITH ORDINALITY AS call (actor, id, queue, rows_max, bytes_max, number)
        CROSS JOIN LATERAL (SELECT position, due_ms <= extract(epoch FROM now()) * 1000 FROM datad_messages
            WHERE actor = call.actor AND id = call.id AND queue = call.queue ORDER BY position LIMIT 1) AS head (oldest, is_due)
        CROSS JOIN LATERAL (SELECT position FROM datad_messages
            WHERE actor = call.actor AND id = call.id AND queue = call.queue ORDER BY position DESC LIMIT 1) AS tail (newest)
        LEFT JOIN LATERAL (
            SELECT *, sum(octet_length(body)) OVER (ORDER BY position ROWS UNBOUNDED PRECEDING) - octet_length(body) AS bytes_before
            FROM datad_messages WHERE is_due AND actor = call.actor AND id = call.id AND queue = call.queue AND position >= oldest
            ORDER BY position LIMIT rows_max) AS stored ON bytes_before < bytes_max",
};

const OUTCOME: RowsStatement = RowsStatement {
    name: "datad_outcome",
    preamble: "SELECT pg_is_in_recovery();",
    before: "SELECT number - 1, encode(record, 'base64') FROM unnest(",
    parameters: "$1::text[], $2::text[], $3::text[]",
    after: ") WITH ORDINALITY AS call (actor, id, key, number),
        LATERAL (SELECT record, expires_ms FROM datad_outcomes WHERE actor = call.actor AND id = call.id AND key = call.key LIMIT 1) AS stored
        WHERE expires_ms > extract(epoch FROM now()) * 1000",
};

#[derive(Clone)]
pub(super) struct ReadHead {
    pub(super) queue: QueueId,
    pub(super) limit: usize,
}

#[derive(Clone)]
pub(super) struct ReadOutcome {
    pub(super) id: StateId,
    pub(super) key: String,
}

impl Request for ReadHead {
    type Reply = QueueHead;

    const STATEMENT: Statement = Statement::Rows(HEAD);

    fn push_arguments(batch: &[Self], sql: &mut String) {
        push_array(sql, "text", batch, |sql, read| push_element(sql, read.queue.actor));
        push_texts(sql, batch, |read| &read.queue.id);
        push_texts(sql, batch, |read| &read.queue.name);
        push_plain(sql, "int", batch, |read| i32::try_from(read.limit).unwrap_or(i32::MAX));
        push_plain(sql, "int", batch, |_| QueueHead::BYTES);
    }

    fn replies(batch: &[Self], rows: Vec<SimpleQueryRow>) -> Result<Vec<QueueHead>, Failure> {
        let mut heads = vec![QueueHead::default(); batch.len()];
        for row in of_primary(&rows)? {
            let head = heads.get_mut(parsed::<usize>(row, 7)?).ok_or_else(malformed)?;
            head.length = parsed(row, 8)?;
            if text(row, 0).is_some() {
                head.messages.push(stored_message(row)?);
            }
        }
        for head in &mut heads {
            head.messages.sort_by_key(|message| message.position);
        }
        Ok(heads)
    }
}

impl Request for ReadOutcome {
    type Reply = Option<Bytes>;

    const STATEMENT: Statement = Statement::Rows(OUTCOME);

    fn push_arguments(batch: &[Self], sql: &mut String) {
        push_array(sql, "text", batch, |sql, read| push_element(sql, read.id.actor));
        push_texts(sql, batch, |read| &read.id.id);
        push_texts(sql, batch, |read| &read.key);
    }

    fn replies(batch: &[Self], rows: Vec<SimpleQueryRow>) -> Result<Vec<Option<Bytes>>, Failure> {
        let mut records = vec![None; batch.len()];
        for row in of_primary(&rows)? {
            let record = records.get_mut(parsed::<usize>(row, 0)?).ok_or_else(malformed)?;
            *record = Some(decode_base64(text(row, 1).ok_or_else(malformed)?)?);
        }
        Ok(records)
    }
}

/// Reads the first seven columns.
pub(super) fn stored_message(row: &SimpleQueryRow) -> Result<StoredMessage, Failure> {
    Ok(StoredMessage {
        id: parsed(row, 0)?,
        position: parsed(row, 1)?,
        created_ms: parsed(row, 2)?,
        due_ms: parsed(row, 3)?,
        failures: parsed(row, 4)?,
        error: text(row, 5).map(str::to_owned),
        body: decode_base64(text(row, 6).ok_or_else(malformed)?)?,
    })
}
