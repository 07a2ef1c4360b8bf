//! The batched statement that records attempts, and takes them back.

use deadpool_postgres::tokio_postgres::Row;

use super::{
    failure::Failure,
    statements::{Access, Request, Statement, WITHOUT_WAIT},
    values::{Parameters, bigint, malformed, number},
};
use crate::core::app::{change::MessageId, message_tables::Attempt};

/// Returns the calls whose rows are locked. It need not wait for the disk, because it only has to outlast its client.
const REWRITE: Statement = Statement {
    sql: "WITH call AS (
            SELECT number, message, failures, error, (
                SELECT true FROM datad_messages
                WHERE message = call.message AND failures = call.failures AND error IS NOT DISTINCT FROM call.error
                FOR UPDATE SKIP LOCKED) AS is_held
            FROM unnest($1::uuid[], $2, $3) WITH ORDINALITY AS call (message, failures, error, number)),
        rewritten AS (
            UPDATE datad_messages SET (failures, error, due_ms) = (
                SELECT $4[number], $5[number],
                    $6[number] + CASE WHEN $7[number] THEN floor(extract(epoch FROM now()) * 1000)::bigint ELSE 0 END
                FROM array_position(ARRAY(SELECT CASE WHEN is_held THEN message END FROM call ORDER BY number), message) AS number)
            WHERE message = ANY (ARRAY(SELECT message FROM call WHERE is_held)))
        SELECT number - 1 FROM call WHERE is_held IS NULL AND (
            SELECT true FROM datad_messages WHERE message = call.message AND failures = call.failures AND error IS NOT DISTINCT FROM call.error)",
    access: Access::Unchecked,
    settings: &[WITHOUT_WAIT],
};

/// Sets the failures, the error and the due time of a row, if it has the expected failures and error.
#[derive(Clone)]
pub(super) struct Rewrite {
    message: MessageId,
    expected: RowFailures,
    new: RowFailures,
    due: Due,
}

#[derive(Clone)]
struct RowFailures {
    count: i64,
    error: Option<String>,
}

#[derive(Clone, Copy)]
enum Due {
    AtMs(u64),
    AfterMs(u64),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RewriteReply {
    /// The row is changed, gone, or not as expected.
    Done,
    Locked,
}

impl Rewrite {
    pub(super) fn recording(attempt: &Attempt) -> Self {
        Self {
            message: attempt.message,
            expected: RowFailures { count: attempt.failures.into(), error: attempt.error.clone() },
            new: RowFailures { count: i64::from(attempt.failures) + 1, error: Some(attempt.note.clone()) },
            due: Due::AfterMs(attempt.delay_ms),
        }
    }

    pub(super) fn taking_back(attempt: &Attempt) -> Self {
        let Self { message, expected, new, .. } = Self::recording(attempt);
        Self { message, expected: new, new: expected, due: Due::AtMs(attempt.due_ms) }
    }
}

impl Request for Rewrite {
    type Reply = RewriteReply;

    fn statement(&self) -> Statement {
        REWRITE
    }

    fn bind<'a>(batch: &'a [Self], parameters: &mut Parameters<'a>) {
        parameters.push_array(batch.iter().map(|call| call.message.to_string()));
        parameters.push_array(batch.iter().map(|call| call.expected.count));
        parameters.push_array(batch.iter().map(|call| call.expected.error.as_deref()));
        parameters.push_array(batch.iter().map(|call| call.new.count));
        parameters.push_array(batch.iter().map(|call| call.new.error.as_deref()));
        parameters.push_array(batch.iter().map(|call| match call.due {
            Due::AtMs(time) | Due::AfterMs(time) => bigint(time),
        }));
        parameters.push_array(batch.iter().map(|call| matches!(call.due, Due::AfterMs(_))));
    }

    fn replies(batch: &[Self], rows: Vec<Row>) -> Result<Vec<RewriteReply>, Failure> {
        let mut replies = vec![RewriteReply::Done; batch.len()];
        for row in &rows {
            *replies.get_mut(number::<usize>(row, 0)?).ok_or_else(malformed)? = RewriteReply::Locked;
        }
        Ok(replies)
    }
}
