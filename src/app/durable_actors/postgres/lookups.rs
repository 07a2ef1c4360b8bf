//! The batched reads that precede a handler: the start of a queue, and the outcome of an idempotency key.

use bytes::Bytes;
use deadpool_postgres::tokio_postgres::Row;

use super::{
    failure::Failure,
    statements::{Request, Statement},
    values::{Parameters, bigint, bytes, malformed, number, value},
};
use crate::{
    app::durable_actors::store::StateId,
    core::app::{
        change::QueueId,
        message_tables::{QueueHead, StoredMessage},
    },
};

/// An empty queue is searched only once.
const HEAD: Statement = Statement::lookup(
    "SELECT message::text, position, created_ms, due_ms, failures::bigint, error, body, number - 1, newest - oldest + 1,
        oldest IS NOT NULL, pg_is_in_recovery()
    FROM unnest($1, $2, $3, $4) WITH ORDINALITY AS call (actor, id, queue, rows_max, number)
    LEFT JOIN LATERAL (SELECT position, due_ms <= extract(epoch FROM now()) * 1000 FROM datad_messages
        WHERE actor = call.actor AND id = call.id AND queue = call.queue ORDER BY position LIMIT 1) AS head (oldest, is_due) ON true
    LEFT JOIN LATERAL (SELECT position FROM datad_messages WHERE oldest IS NOT NULL
        AND actor = call.actor AND id = call.id AND queue = call.queue ORDER BY position DESC LIMIT 1) AS tail (newest) ON true
    LEFT JOIN LATERAL (
        SELECT *, sum(octet_length(body)) OVER (ORDER BY position ROWS UNBOUNDED PRECEDING) - octet_length(body) AS bytes_before
        FROM datad_messages WHERE is_due AND actor = call.actor AND id = call.id AND queue = call.queue AND position >= oldest
        ORDER BY position LIMIT rows_max) AS stored ON bytes_before < $5",
);

const OUTCOME: Statement = Statement::lookup(
    "SELECT number - 1, record, expires_ms IS NOT NULL, pg_is_in_recovery()
    FROM unnest($1, $2, $3) WITH ORDINALITY AS call (actor, id, key, number)
    LEFT JOIN LATERAL (SELECT record, expires_ms FROM datad_outcomes WHERE actor = call.actor AND id = call.id AND key = call.key LIMIT 1)
        AS stored ON expires_ms > extract(epoch FROM now()) * 1000",
);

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

    fn statement(&self) -> Statement {
        HEAD
    }

    fn bind<'a>(batch: &'a [Self], parameters: &mut Parameters<'a>) {
        parameters.push_array(batch.iter().map(|read| read.queue.actor));
        parameters.push_array(batch.iter().map(|read| read.queue.id.as_str()));
        parameters.push_array(batch.iter().map(|read| read.queue.name.as_str()));
        parameters.push_array(batch.iter().map(|read| bigint(read.limit)));
        parameters.push(bigint(QueueHead::BYTES));
    }

    fn replies(batch: &[Self], rows: Vec<Row>) -> Result<Vec<QueueHead>, Failure> {
        let mut heads = vec![QueueHead::default(); batch.len()];
        for row in &rows {
            let head = heads.get_mut(number::<usize>(row, 7)?).ok_or_else(malformed)?;
            head.length = number(row, 8)?;
            if value::<Option<&str>>(row, 0)?.is_some() {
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

    fn statement(&self) -> Statement {
        OUTCOME
    }

    fn bind<'a>(batch: &'a [Self], parameters: &mut Parameters<'a>) {
        parameters.push_array(batch.iter().map(|read| read.id.actor));
        parameters.push_array(batch.iter().map(|read| read.id.id.as_str()));
        parameters.push_array(batch.iter().map(|read| read.key.as_str()));
    }

    fn replies(batch: &[Self], rows: Vec<Row>) -> Result<Vec<Option<Bytes>>, Failure> {
        let mut records = vec![None; batch.len()];
        for row in &rows {
            let record = records.get_mut(number::<usize>(row, 0)?).ok_or_else(malformed)?;
            *record = Some(bytes(row, 1)?);
        }
        Ok(records)
    }
}

/// Reads the first seven columns.
pub(super) fn stored_message(row: &Row) -> Result<StoredMessage, Failure> {
    Ok(StoredMessage {
        id: value::<&str>(row, 0)?.parse().map_err(|_| malformed())?,
        position: number(row, 1)?,
        created_ms: number(row, 2)?,
        due_ms: number(row, 3)?,
        failures: number(row, 4)?,
        error: value(row, 5)?,
        body: bytes(row, 6)?,
    })
}
