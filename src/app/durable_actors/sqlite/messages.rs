//! The SQL for messages, timers and idempotency keys.

use async_trait::async_trait;
use bytes::Bytes;
use rusqlite::{Connection, OptionalExtension, Row};

use super::{SqliteStore, write_state};
use crate::{
    app::durable_actors::store::{Committed, MessageStore, MessageSupport, SaveError, StateId},
    core::app::{
        change::{Change, MessageId, QueueId, StateChange},
        message_tables::{Attempt, DueQueue, QueueHead, StoredMessage},
    },
    provider::BoxError,
};

const COLUMNS: &str = "message, position, created_ms, due_ms, failures, error, body";
const IN_QUEUE: &str = "FROM datad_messages WHERE actor = ?1 AND id = ?2 AND queue = ?3";
const APPEND: &str = "INSERT INTO datad_messages (actor, id, queue, position, message, created_ms, due_ms, body)
    VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)";
/// A semicolon follows the colon in ASCII.
const CANCEL_ALL: &str =
    "DELETE FROM datad_messages WHERE actor = ?1 AND id = ?2 AND queue >= 'timer:' AND queue < 'timer;'";
/// SQLite would walk over all rows that equal a bound with `>`. So the bound is the next possible name.
const NEXT_DUE: &str = "SELECT due_ms, id, queue FROM datad_messages INDEXED BY datad_messages_due
    WHERE actor = ?1 AND (due_ms, id, queue) >= (?2, ?3, ?4) ORDER BY due_ms, id, queue LIMIT 1";
const NEXT_TYPE: &str = "SELECT actor, due_ms, created_ms FROM datad_messages INDEXED BY datad_messages_due
    WHERE actor >= ?1 ORDER BY actor, due_ms LIMIT 1";
const REWRITE: &str = "UPDATE datad_messages SET failures = ?4, error = ?5, due_ms = ?6 WHERE message = ?1 AND failures = ?2 AND error IS ?3";

/// Writes the actor's own row. Returns false for a conflict.
type WriteRow = fn(&Connection, &StateId, u64, &Change) -> rusqlite::Result<bool>;

impl SqliteStore {
    pub(super) async fn commit_with(
        &self,
        id: &StateId,
        expected: u64,
        change: Change,
        write_row: WriteRow,
    ) -> Result<Committed, SaveError> {
        let state_bytes = if let StateChange::Save(state) = change.state() { state.len() } else { 0 };
        let size_bytes = state_bytes + change.row_bytes() + change.summary().map_or(0, |json| json.len());
        let id = id.clone();
        let commit = self.write(size_bytes, move |transaction| {
            if !change.concerns_rows() {
                return Ok(write_row(transaction, &id, expected, &change)?.then(Vec::new));
            }
            // The savepoint undoes a partial save, because the transaction also has those of other actors.
            let save = transaction.savepoint()?;
            if !write_row(&save, &id, expected, &change)? {
                return Ok(None);
            }
            let Some(lengths) = write_rows(&save, &id, &change)? else { return Ok(None) };
            save.commit()?;
            Ok(Some(lengths))
        });
        Ok(Committed { lengths: commit.await?.ok_or(SaveError::Conflict)?, version: expected + 1 })
    }
}

#[async_trait]
impl MessageStore for SqliteStore {
    async fn prepare(&self) -> Result<MessageSupport, BoxError> {
        Ok(MessageSupport::Available)
    }

    async fn commit(&self, id: &StateId, expected: u64, change: &Change) -> Result<Committed, SaveError> {
        let write_row: WriteRow =
            |connection, id, expected, change| write_state(connection, id, expected, change.state());
        self.commit_with(id, expected, change.clone(), write_row).await
    }

    async fn head(&self, queue: &QueueId, limit: usize) -> Result<QueueHead, BoxError> {
        let queue = queue.clone();
        self.read(move |connection| head(connection, &queue, limit)).await
    }

    async fn due(
        &self,
        actor: &'static str,
        after: Option<&DueQueue>,
        limit: usize,
    ) -> Result<Vec<DueQueue>, BoxError> {
        let start =
            after.cloned().unwrap_or(DueQueue { due_ms: 0, queue: QueueId::before(actor, ""), overdue_ms: None });
        self.read(move |connection| due(connection, &start, limit)).await
    }

    async fn postpone(&self, message: MessageId, delay_ms: u64, error: &str) -> Result<(), BoxError> {
        const SQL: &str =
            "UPDATE datad_messages SET due_ms = ?2, failures = failures + 1, error = ?3 WHERE message = ?1";
        let error = error.to_owned();
        let update = self.write(0, move |transaction| {
            let due_ms = now_ms(transaction)? + delay_ms.cast_signed();
            transaction.prepare_cached(SQL)?.execute((message.to_string(), due_ms, &error))
        });
        update.await?;
        Ok(())
    }

    async fn discard(&self, id: &StateId, message: MessageId) -> Result<bool, BoxError> {
        const SQL: &str = "DELETE FROM datad_messages WHERE message = ?1 AND actor = ?2 AND id = ?3";
        let values = (message.to_string(), id.actor, id.id.clone());
        Ok(self.write(0, move |transaction| transaction.execute(SQL, values.clone())).await? > 0)
    }

    async fn pending(
        &self,
        after: &QueueId,
        position: u64,
        limit: usize,
    ) -> Result<Vec<(QueueId, StoredMessage)>, BoxError> {
        let sql = format!(
            "SELECT {COLUMNS}, id, queue FROM datad_messages WHERE actor = ?1 AND (id, queue, position) > (?2, ?3, ?4)
             ORDER BY id, queue, position LIMIT {limit}"
        );
        let QueueId { actor, id, name } = after.clone();
        let entry = move |row: &Row<'_>| Ok((QueueId { actor, id: row.get(7)?, name: row.get(8)? }, message(row)?));
        let values = (actor, id, name, position.cast_signed());
        self.read(move |connection| connection.prepare(&sql)?.query_and_then(values, entry)?.collect()).await
    }

    async fn outcome(&self, id: &StateId, key: &str) -> Result<Option<Bytes>, BoxError> {
        const SQL: &str =
            "SELECT record FROM datad_outcomes WHERE actor = ?1 AND id = ?2 AND key = ?3 AND expires_ms > ?4";
        let id = id.clone();
        let key = key.to_owned();
        let lookup = self.read(move |connection| {
            let values = (id.actor, id.id, key, now_ms(connection)?);
            Ok(connection.prepare_cached(SQL)?.query_row(values, |row| row.get::<_, Vec<u8>>(0)).optional()?)
        });
        Ok(lookup.await?.map(Bytes::from))
    }

    async fn expire_outcomes(&self, actor: &'static str, limit: usize) -> Result<usize, BoxError> {
        let sql = format!(
            "DELETE FROM datad_outcomes
             WHERE rowid IN (SELECT rowid FROM datad_outcomes WHERE actor = ?1 AND expires_ms <= ?2 LIMIT {limit})"
        );
        Ok(self.write(0, move |transaction| transaction.execute(&sql, (actor, now_ms(transaction)?))).await?)
    }

    async fn ids(&self, after: &StateId, limit: usize) -> Result<Vec<String>, BoxError> {
        let sql = format!(
            "SELECT id FROM datad_actors WHERE actor = ?1 AND id > ?2 AND state IS NOT NULL ORDER BY id LIMIT {limit}"
        );
        let values = (after.actor, after.id.clone());
        self.read(move |connection| connection.prepare(&sql)?.query_and_then(values, |row| Ok(row.get(0)?))?.collect())
            .await
    }

    async fn discard_many(&self, id: &StateId, limit: usize) -> Result<usize, BoxError> {
        let sql = format!(
            "DELETE FROM datad_messages WHERE message IN (
                SELECT message FROM datad_messages WHERE actor = ?1 AND id = ?2 ORDER BY queue DESC, position DESC LIMIT {limit})"
        );
        let values = (id.actor, id.id.clone());
        Ok(self.write(0, move |transaction| transaction.execute(&sql, values.clone())).await?)
    }

    fn has_dates(&self) -> bool {
        true
    }

    async fn now_ms(&self) -> Result<Option<u64>, BoxError> {
        self.read(|connection| Ok(Some(now_ms(connection)?.try_into()?))).await
    }

    async fn record_attempt(&self, attempt: &Attempt) -> Result<(), BoxError> {
        let Attempt { message, failures, error, note, delay_ms, .. } = attempt.clone();
        let update = self.write(0, move |transaction| {
            let due_ms = now_ms(transaction)? + delay_ms.cast_signed();
            transaction.prepare_cached(REWRITE)?.execute((
                message.to_string(),
                failures,
                &error,
                failures + 1,
                &note,
                due_ms,
            ))
        });
        update.await?;
        Ok(())
    }

    async fn take_back_attempt(&self, attempt: &Attempt) -> Result<(), BoxError> {
        let Attempt { message, failures, error, note, due_ms, .. } = attempt.clone();
        let values = (message.to_string(), failures + 1, note, failures, error, due_ms.cast_signed());
        self.write(0, move |transaction| transaction.prepare_cached(REWRITE)?.execute(values.clone())).await?;
        Ok(())
    }

    async fn unended_attempts(
        &self,
        actor: &'static str,
        within_ms: u64,
        limit: usize,
    ) -> Result<Vec<(QueueId, StoredMessage)>, BoxError> {
        let sql = format!(
            "SELECT message, position, created_ms, due_ms, failures, error, x'', id, queue FROM datad_messages INDEXED BY datad_messages_due
             WHERE actor = ?1 AND due_ms BETWEEN ?2 AND ?2 + ?3 AND instr(error, ?4) = 1 ORDER BY due_ms DESC LIMIT {limit}"
        );
        let entry = move |row: &Row<'_>| Ok((QueueId { actor, id: row.get(7)?, name: row.get(8)? }, message(row)?));
        let search = self.read(move |connection| {
            let values = (actor, now_ms(connection)?, within_ms.cast_signed(), Attempt::NOTE_PREFIX);
            connection.prepare(&sql)?.query_and_then(values, entry)?.collect()
        });
        search.await
    }

    async fn overdue_types(&self) -> Result<Vec<(String, u64)>, BoxError> {
        self.read(overdue_types).await
    }
}

fn overdue_types(connection: &Connection) -> Result<Vec<(String, u64)>, BoxError> {
    let now_ms = now_ms(connection)?;
    let mut next = connection.prepare_cached(NEXT_TYPE)?;
    let mut types = Vec::new();
    let mut bound = String::new();
    loop {
        let first: Option<(String, i64, i64)> = next.query_row([&bound], |row| row.try_into()).optional()?;
        let Some((actor, due_ms, created_ms)) = first else { return Ok(types) };
        bound = format!("{actor}\u{1}");
        if due_ms <= now_ms {
            types.push((actor, u64::try_from(now_ms - due_ms.max(created_ms)).unwrap_or(0)));
        }
    }
}

/// Writes the messages, timers and outcomes of `change`. Returns `None` for a conflict.
fn write_rows(save: &Connection, id: &StateId, change: &Change) -> rusqlite::Result<Option<Vec<u64>>> {
    for message in change.consumed() {
        if save.prepare_cached("DELETE FROM datad_messages WHERE message = ?1")?.execute([message.to_string()])? == 0 {
            return Ok(None);
        }
    }
    if change.cancels_all_timers() {
        save.prepare_cached(CANCEL_ALL)?.execute((id.actor, &id.id))?;
    }
    for queue in change.cancelled() {
        save.prepare_cached(&format!("DELETE {IN_QUEUE}"))?.execute((id.actor, &id.id, queue))?;
    }
    let now_ms = now_ms(save)?;
    let mut lengths = Vec::new();
    for message in change.appended() {
        let QueueId { actor, id, name } = &message.queue;
        let (oldest, next) = positions(save, &message.queue)?;
        let due_ms = message.due_ms(now_ms.cast_unsigned()).cast_signed();
        let values = (actor, id, name, next, message.id.to_string(), now_ms, due_ms, &message.body[..]);
        save.prepare_cached(APPEND)?.execute(values)?;
        lengths.push(next.abs_diff(oldest) + 1);
    }
    for (key, outcome) in change.outcomes() {
        let values = (id.actor, &id.id, key, now_ms + outcome.retention_ms.cast_signed(), &outcome.record[..]);
        save.prepare_cached("INSERT OR REPLACE INTO datad_outcomes VALUES (?1, ?2, ?3, ?4, ?5)")?.execute(values)?;
    }
    Ok(Some(lengths))
}

fn head(connection: &Connection, queue: &QueueId, limit: usize) -> Result<QueueHead, BoxError> {
    let snapshot = connection.unchecked_transaction()?;
    let now_ms = now_ms(&snapshot)?.cast_unsigned();
    let (oldest, next) = positions(&snapshot, queue)?;
    let mut head = QueueHead { length: next.abs_diff(oldest), messages: Vec::new() };
    let mut size_bytes = 0;
    let mut statement = snapshot.prepare_cached(&format!("SELECT {COLUMNS} {IN_QUEUE} ORDER BY position"))?;
    for row in statement.query_and_then((queue.actor, &queue.id, &queue.name), message)?.take(limit) {
        let row = row?;
        if (head.messages.is_empty() && row.due_ms > now_ms) || size_bytes >= QueueHead::BYTES {
            break;
        }
        size_bytes += row.body.len();
        head.messages.push(row);
    }
    Ok(head)
}

fn due(connection: &Connection, start: &DueQueue, limit: usize) -> Result<Vec<DueQueue>, BoxError> {
    let snapshot = connection.unchecked_transaction()?;
    let now_ms = now_ms(&snapshot)?;
    let actor = start.queue.actor;
    let mut next = snapshot.prepare_cached(NEXT_DUE)?;
    let mut oldest =
        snapshot.prepare_cached(&format!("SELECT due_ms, created_ms {IN_QUEUE} ORDER BY position LIMIT 1"))?;
    let mut found: Vec<DueQueue> = Vec::new();
    while found.len() < limit {
        let last = found.last().unwrap_or(start);
        let bound = (actor, last.due_ms.cast_signed(), &last.queue.id, format!("{}\u{1}", last.queue.name));
        let entry: Option<(i64, String, String)> = next.query_row(bound, |row| row.try_into()).optional()?;
        let Some((due_ms, id, name)) = entry.filter(|(due_ms, ..)| *due_ms <= now_ms) else { break };
        let (oldest_due_ms, created_ms): (i64, i64) = oldest.query_row((actor, &id, &name), |row| row.try_into())?;
        let waited_ms = u64::try_from(now_ms - oldest_due_ms.max(created_ms)).unwrap_or(0);
        let overdue_ms = (oldest_due_ms <= now_ms).then_some(waited_ms);
        found.push(DueQueue { due_ms: due_ms.try_into()?, queue: QueueId { actor, id, name }, overdue_ms });
    }
    Ok(found)
}

/// Returns the position of a queue's oldest row, and that for the next one.
fn positions(connection: &Connection, queue: &QueueId) -> rusqlite::Result<(i64, i64)> {
    let sql = format!(
        "SELECT coalesce((SELECT min(position) {IN_QUEUE}), 1), coalesce((SELECT max(position) {IN_QUEUE}), 0) + 1"
    );
    connection.prepare_cached(&sql)?.query_row((queue.actor, &queue.id, &queue.name), |row| row.try_into())
}

fn now_ms(connection: &Connection) -> rusqlite::Result<i64> {
    connection
        .prepare_cached("SELECT CAST(round(unixepoch('subsec') * 1000) AS INTEGER)")?
        .query_row((), |row| row.get(0))
}

fn message(row: &Row<'_>) -> Result<StoredMessage, BoxError> {
    Ok(StoredMessage {
        id: row.get::<_, String>(0)?.parse()?,
        position: row.get::<_, i64>(1)?.try_into()?,
        created_ms: row.get::<_, i64>(2)?.try_into()?,
        due_ms: row.get::<_, i64>(3)?.try_into()?,
        failures: row.get(4)?,
        error: row.get(5)?,
        body: row.get::<_, Vec<u8>>(6)?.into(),
    })
}
