//! The statements on messages and outcomes that run too rarely to need batches.

use async_trait::async_trait;
use bytes::Bytes;
use deadpool_postgres::tokio_postgres::Row;

use super::{
    PostgresStore,
    attempts::{Rewrite, RewriteReply},
    check_id,
    commit::Commit,
    lookups::{ReadHead, ReadOutcome, stored_message},
    statements::{Access, Argument, Script, Statement, SummaryColumns, WITHOUT_WAIT, durable_commit},
    values::{number, value},
};
use crate::{
    app::durable_actors::store::{Committed, MessageStore, MessageSupport, SaveError, StateId},
    core::app::{
        change::{Change, MessageId, QueueId},
        message_tables::{Attempt, DueQueue, QueueHead, StoredMessage},
    },
    provider::BoxError,
};

/// Makes a statement follow the index that has its order, whatever the statistics say.
pub(super) const BY_INDEX: &str = "enable_sort = off";

/// Skips from one entry of the index to the next distinct one.
const DUE: Statement = Statement {
    settings: &[BY_INDEX],
    ..Statement::read(
        "WITH RECURSIVE clock AS (SELECT floor(extract(epoch FROM now()) * 1000)::bigint AS now_ms),
        entry AS (
            (SELECT due_ms, id, queue FROM datad_messages WHERE actor = $1 AND due_ms >= 0 AND (due_ms, id, queue) > ($2, $3, $4)
                ORDER BY due_ms, id, queue LIMIT 1)
            UNION ALL SELECT next.* FROM entry, LATERAL (
                SELECT due_ms, id, queue FROM datad_messages
                WHERE actor = $1 AND due_ms >= 0 AND (due_ms, id, queue) > (entry.due_ms, entry.id, entry.queue)
                ORDER BY due_ms, id, queue LIMIT 1) AS next
            WHERE entry.due_ms <= (SELECT now_ms FROM clock))
        SELECT due_ms, id, queue, (
            SELECT CASE WHEN due_ms <= (SELECT now_ms FROM clock)
                THEN greatest((SELECT now_ms FROM clock) - greatest(due_ms, created_ms), 0) END
            FROM datad_messages WHERE actor = $1 AND id = entry.id AND queue = entry.queue ORDER BY position LIMIT 1)
        FROM entry WHERE due_ms <= (SELECT now_ms FROM clock) LIMIT $5",
    )
};

/// Losing it only makes the retry early.
const POSTPONE: Statement = Statement {
    sql: "UPDATE datad_messages SET due_ms = floor(extract(epoch FROM now()) * 1000)::bigint + $2, failures = failures + 1, error = $3
        WHERE message = (SELECT message FROM datad_messages WHERE message = $1::uuid FOR UPDATE SKIP LOCKED)",
    access: Access::Unchecked,
    settings: &[WITHOUT_WAIT],
};

const DISCARD: Statement = Statement::write(concat!(
    "DELETE FROM datad_messages WHERE message = $1::uuid AND actor = $2 AND id = $3 AND (SELECT ",
    durable_commit!(),
    ") IS NOT NULL RETURNING true"
));

/// The newest go first, so that what is delivered meanwhile has no gap.
const DISCARD_MANY: Statement = Statement {
    settings: &[BY_INDEX],
    ..Statement::write(concat!(
        "DELETE FROM datad_messages WHERE message = ANY (ARRAY(
            SELECT message FROM datad_messages WHERE actor = $1 AND id = $2 ORDER BY queue DESC, position DESC LIMIT $3 FOR UPDATE))
        AND (SELECT ", durable_commit!(), ") IS NOT NULL RETURNING true",
    ))
};

const NOW: Statement = Statement::read("SELECT floor(extract(epoch FROM now()) * 1000)::bigint");

const UNENDED: Statement = Statement {
    settings: &[BY_INDEX],
    ..Statement::read(
        "SELECT message::text, position, created_ms, due_ms, failures::bigint, error, ''::bytea, id, queue FROM datad_messages
        WHERE actor = $1 AND due_ms >= 0 AND starts_with(error, $2) AND due_ms
            BETWEEN floor(extract(epoch FROM now()) * 1000)::bigint AND floor(extract(epoch FROM now()) * 1000)::bigint + $3
        ORDER BY due_ms DESC LIMIT $4",
    )
};

/// Skips from the first entry of one type to that of the next.
const OVERDUE_TYPES: Statement = Statement {
    settings: &[BY_INDEX],
    ..Statement::read(
        "WITH RECURSIVE earliest AS (
            (SELECT actor, due_ms, created_ms FROM datad_messages WHERE due_ms >= 0 ORDER BY actor, due_ms LIMIT 1)
            UNION ALL SELECT next.* FROM earliest, LATERAL (
                SELECT actor, due_ms, created_ms FROM datad_messages WHERE due_ms >= 0 AND actor > earliest.actor
                ORDER BY actor, due_ms LIMIT 1) AS next)
        SELECT actor, greatest(floor(extract(epoch FROM now()) * 1000)::bigint - greatest(due_ms, created_ms), 0)
        FROM earliest WHERE due_ms <= extract(epoch FROM now()) * 1000",
    )
};

const PENDING: Statement = Statement {
    settings: &[BY_INDEX],
    ..Statement::read(
        "SELECT message::text, position, created_ms, due_ms, failures::bigint, error, body, id, queue FROM datad_messages
        WHERE actor = $1 AND (id, queue, position) > ($2, $3, $4) ORDER BY id, queue, position LIMIT $5",
    )
};

const EXPIRE: Statement = Statement {
    sql: "DELETE FROM datad_outcomes WHERE ctid = ANY (ARRAY(
        SELECT ctid FROM datad_outcomes WHERE actor = $1 AND expires_ms BETWEEN 0 AND floor(extract(epoch FROM now()) * 1000)::bigint
        ORDER BY expires_ms LIMIT $2 FOR UPDATE SKIP LOCKED)) RETURNING true",
    access: Access::Unchecked,
    settings: &[BY_INDEX, WITHOUT_WAIT],
};

const IDS: Statement = Statement {
    settings: &[BY_INDEX],
    ..Statement::read(
        "SELECT id::text FROM datad_actors WHERE actor = $1 AND id > $2 AND state IS NOT NULL ORDER BY id LIMIT $3",
    )
};

impl PostgresStore {
    pub(super) async fn query(&self, statement: Statement, arguments: Vec<Argument>) -> Result<Vec<Row>, BoxError> {
        Ok(self.ready().await?.queries.call_repeatable(Script { statement, arguments }).await?)
    }

    async fn rewrite(&self, rewrite: Rewrite) -> Result<(), BoxError> {
        match self.ready().await?.attempts.call_repeatable(rewrite).await? {
            RewriteReply::Done => Ok(()),
            RewriteReply::Locked => Err("another transaction has locked the row in datad_messages".into()),
        }
    }
}

#[async_trait]
impl MessageStore for PostgresStore {
    async fn prepare(&self) -> Result<MessageSupport, BoxError> {
        let batchers = self.ready().await?;
        self.0.message_tables.prepare(&batchers.describe_tables, &batchers.updates).await
    }

    async fn commit(&self, id: &StateId, expected: u64, change: &Change) -> Result<Committed, SaveError> {
        let commit = Commit::new(id.clone(), expected, change.clone(), SummaryColumns::Ignored);
        self.write(id, expected, commit, |batchers| &batchers.commits).await
    }

    async fn head(&self, queue: &QueueId, limit: usize) -> Result<QueueHead, BoxError> {
        Ok(self.ready().await?.heads.call_repeatable(ReadHead { queue: queue.clone(), limit }).await?)
    }

    async fn due(
        &self,
        actor: &'static str,
        after: Option<&DueQueue>,
        limit: usize,
    ) -> Result<Vec<DueQueue>, BoxError> {
        let arguments = vec![
            Argument::text(actor),
            Argument::number(after.map_or(0, |last| last.due_ms)),
            Argument::text(after.map_or("", |last| &last.queue.id)),
            Argument::text(after.map_or("", |last| &last.queue.name)),
            Argument::number(limit),
        ];
        let rows = self.query(DUE, arguments).await?;
        let entry = |row| {
            let queue = QueueId { actor, id: value(row, 1)?, name: value(row, 2)? };
            Ok(DueQueue { due_ms: number(row, 0)?, queue, overdue_ms: number(row, 3).ok() })
        };
        rows.iter().map(entry).collect()
    }

    async fn postpone(&self, message: MessageId, delay_ms: u64, error: &str) -> Result<(), BoxError> {
        let batchers = self.ready().await?;
        let script = |error: String| Script {
            statement: POSTPONE,
            arguments: vec![Argument::text(message), Argument::number(delay_ms), Argument::Text(error)],
        };
        match batchers.updates.call(script(error.replace('\0', r"\0"))).await {
            Err(failure) if failure.is_encoding_error() => batchers.updates.call(script(to_ascii(error))).await?,
            result => result?,
        };
        Ok(())
    }

    async fn discard(&self, id: &StateId, message: MessageId) -> Result<bool, BoxError> {
        let arguments = vec![Argument::text(message), Argument::text(id.actor), Argument::text(&id.id)];
        let deleted = self.ready().await?.updates.call(Script { statement: DISCARD, arguments }).await?;
        Ok(!deleted.is_empty())
    }

    async fn pending(
        &self,
        after: &QueueId,
        position: u64,
        limit: usize,
    ) -> Result<Vec<(QueueId, StoredMessage)>, BoxError> {
        let arguments = vec![
            Argument::text(after.actor),
            Argument::text(&after.id),
            Argument::text(&after.name),
            Argument::number(position),
            Argument::number(limit),
        ];
        let rows = self.query(PENDING, arguments).await?;
        rows.iter().map(|row| listed_message(after.actor, row)).collect()
    }

    async fn outcome(&self, id: &StateId, key: &str) -> Result<Option<Bytes>, BoxError> {
        check_id(id)?;
        Ok(self.ready().await?.outcomes.call_repeatable(ReadOutcome { id: id.clone(), key: key.to_owned() }).await?)
    }

    async fn expire_outcomes(&self, actor: &'static str, limit: usize) -> Result<usize, BoxError> {
        let arguments = vec![Argument::text(actor), Argument::number(limit)];
        Ok(self.ready().await?.updates.call(Script { statement: EXPIRE, arguments }).await?.len())
    }

    async fn ids(&self, after: &StateId, limit: usize) -> Result<Vec<String>, BoxError> {
        let arguments = vec![Argument::text(after.actor), Argument::text(&after.id), Argument::number(limit)];
        self.query(IDS, arguments).await?.iter().map(|row| Ok(value(row, 0)?)).collect()
    }

    async fn discard_many(&self, id: &StateId, limit: usize) -> Result<usize, BoxError> {
        let arguments = vec![Argument::text(id.actor), Argument::text(&id.id), Argument::number(limit)];
        Ok(self.ready().await?.updates.call(Script { statement: DISCARD_MANY, arguments }).await?.len())
    }

    fn has_dates(&self) -> bool {
        true
    }

    async fn now_ms(&self) -> Result<Option<u64>, BoxError> {
        let rows = self.query(NOW, Vec::new()).await?;
        Ok(rows.first().map(|row| number(row, 0)).transpose()?)
    }

    async fn record_attempt(&self, attempt: &Attempt) -> Result<(), BoxError> {
        self.rewrite(Rewrite::recording(attempt)).await
    }

    async fn take_back_attempt(&self, attempt: &Attempt) -> Result<(), BoxError> {
        self.rewrite(Rewrite::taking_back(attempt)).await
    }

    async fn unended_attempts(
        &self,
        actor: &'static str,
        within_ms: u64,
        limit: usize,
    ) -> Result<Vec<(QueueId, StoredMessage)>, BoxError> {
        let prefix = Argument::text(Attempt::NOTE_PREFIX);
        let arguments = vec![Argument::text(actor), prefix, Argument::number(within_ms), Argument::number(limit)];
        self.query(UNENDED, arguments).await?.iter().map(|row| listed_message(actor, row)).collect()
    }

    async fn overdue_types(&self) -> Result<Vec<(String, u64)>, BoxError> {
        self.query(OVERDUE_TYPES, Vec::new()).await?.iter().map(|row| Ok((value(row, 0)?, number(row, 1)?))).collect()
    }
}

/// Reads a row that is followed by its receiver and its queue.
fn listed_message(actor: &'static str, row: &Row) -> Result<(QueueId, StoredMessage), BoxError> {
    Ok((QueueId { actor, id: value(row, 7)?, name: value(row, 8)? }, stored_message(row)?))
}

/// Escapes the characters that some encoding of a database lacks.
fn to_ascii(text: &str) -> String {
    let mut ascii = String::new();
    for character in text.chars() {
        if character.is_ascii() && character != '\0' {
            ascii.push(character);
        } else {
            ascii.extend(character.escape_unicode());
        }
    }
    ascii
}
