//! Messages that an application inserts in its own transactions.
//!
//! Each has a queue of its own, so no two transactions wait for each other. Hosts find such a row by their poll, like any other.

use std::fmt;

use super::{
    definition::{Durable, protocol, unencodable},
    due::Due,
    outbox::{SendError, check_size, random_id},
    record::{encode_message, with_id_shape},
    store::StateId,
};
use crate::{
    app::key_actors::{Protocol, group, key_without_node},
    client::Client,
    core::app::change::{MessageId, NewMessage, QueueId},
    key::Key,
    world::Machine,
};

/// Plain SQL cannot raise an error. So if no host has written a heartbeat for the type, both statements force a conversion error, on a
/// text that explains the failure.
/// A due time that starts with a plus is a delay.
const POSTGRES: &str = "INSERT INTO datad_messages (actor, id, queue, position, message, created_ms, due_ms, body)
    SELECT actor, id, queue, coalesce(
            (SELECT '1' FROM datad_actors AS host WHERE host.actor = 'datad-gossip/hosts' AND host.id = sent.actor),
            'no node has ever hosted the durable type ' || actor || ' on this database')::bigint,
        message::uuid, now_ms, due::bigint + CASE WHEN due LIKE '+%' THEN now_ms ELSE 0 END, decode(body, 'hex')
    FROM (VALUES ($1::text, $2::text, $3::text, $4::text, $5::text, $6::text, floor(extract(epoch FROM clock_timestamp()) * 1000)::bigint))
        AS sent (actor, id, queue, message, due, body, now_ms)";
const SQLITE: &str = "INSERT INTO datad_messages (actor, id, queue, position, message, created_ms, due_ms, body)
    SELECT ?1, ?2, ?3, coalesce(
            (SELECT 1 FROM datad_actors WHERE actor = 'datad-gossip/hosts' AND id = ?1),
            json_extract('{}', 'no node has ever hosted the durable type ' || ?1 || ' on this database')),
        ?4, now_ms, CAST(?5 AS INTEGER) + iif(?5 LIKE '+%', now_ms, 0), unhex(?6)
    FROM (SELECT CAST(round(unixepoch('subsec') * 1000) AS INTEGER) AS now_ms)";

/// An encoded message to a durable actor, for a transaction on the database of its store. It needs no node. Cheap to clone.
///
/// Each send is a message of its own, which takes effect once if its transaction commits. Such messages have no order.
#[derive(Clone)]
pub struct PreparedMessage {
    protocol: &'static Protocol,
    key: Key,
    /// It gets its id and the name of its queue when it is sent.
    row: NewMessage,
}

/// The statement that sends a [`PreparedMessage`], for any driver. Run it once.
#[derive(Debug)]
#[non_exhaustive]
pub struct MessageStatement {
    /// The same for all messages. It fails if the tables are missing, or if no node has ever hosted the receiver's type on this database.
    pub sql: &'static str,
    /// Bind these as texts, in this order.
    pub parameters: Vec<String>,
    /// For [`Client::hint`].
    pub sent: SentMessage,
}

/// A message that has been written in a transaction, which need not have committed.
#[derive(Clone)]
pub struct SentMessage {
    protocol: &'static Protocol,
    key: Key,
    queue: String,
    id: MessageId,
}

impl PreparedMessage {
    /// Encodes `request` for the actor `to`. For a method of a [`durable`](crate::durable) block, use [`PreparedMessage::to`].
    ///
    /// # Errors
    /// [`SendError::Invalid`], if the id or the request cannot be stored.
    pub fn new<D: Durable>(to: &D::Id, request: D::Request) -> Result<Self, SendError> {
        let (key, shape) = key_without_node(to).map_err(SendError::Invalid)?;
        let mut body = encode_message(D::VERSION, &request).map_err(unencodable)?;
        check_size(&body)?;
        if let Some(shape) = &shape {
            body = with_id_shape(&body, shape);
        }
        let queue = StateId::of(D::NAME, &key).queue(QueueId::TRANSACTION_PREFIX.to_owned());
        let row = NewMessage { queue, id: MessageId(0), delay_ms: None, at_ms: None, body };
        Ok(Self { protocol: protocol::<D>(), key, row })
    }

    /// Makes it wait until a `SystemTime`, or for a `Duration` after its statement, by the database's clock.
    ///
    /// # Errors
    /// [`SendError::Invalid`], if that is beyond the limits of [`Due`].
    pub fn due(mut self, due: impl Into<Due>) -> Result<Self, SendError> {
        self.row = NewMessage { delay_ms: None, at_ms: None, ..self.row };
        self.row.queue.name = QueueId::SCHEDULED_PREFIX.to_owned();
        due.into().apply_to(&mut self.row).map_err(SendError::Invalid)?;
        Ok(self)
    }

    /// Sends it in a transaction of tokio-postgres or deadpool-postgres. It prepares no statement, so it works behind a pooler.
    ///
    /// # Errors
    /// That of the [statement](MessageStatement::sql), which aborts the transaction.
    #[cfg(feature = "postgres")]
    pub async fn send_in_postgres(
        &self,
        transaction: &deadpool_postgres::tokio_postgres::Transaction<'_>,
    ) -> Result<SentMessage, deadpool_postgres::tokio_postgres::Error> {
        use deadpool_postgres::tokio_postgres::types::{ToSql, Type};

        let MessageStatement { sql, parameters, sent } = self.postgres_statement();
        let typed = Vec::from_iter(parameters.iter().map(|text| (text as &(dyn ToSql + Sync), Type::TEXT)));
        transaction.query_typed(sql, &typed).await?;
        Ok(sent)
    }

    /// Sends it in a transaction of rusqlite.
    ///
    /// # Errors
    /// That of the [statement](MessageStatement::sql).
    #[cfg(feature = "sqlite")]
    pub fn send_in_sqlite(&self, transaction: &rusqlite::Transaction<'_>) -> rusqlite::Result<SentMessage> {
        let MessageStatement { sql, parameters, sent } = self.sqlite_statement();
        transaction.prepare_cached(sql)?.execute(rusqlite::params_from_iter(parameters))?;
        Ok(sent)
    }

    /// Returns a statement that sends it in PostgreSQL.
    #[must_use = "run it in your transaction"]
    pub fn postgres_statement(&self) -> MessageStatement {
        self.statement(POSTGRES)
    }

    /// Returns a statement that sends it in SQLite 3.42 or later.
    #[must_use = "run it in your transaction"]
    pub fn sqlite_statement(&self) -> MessageStatement {
        self.statement(SQLITE)
    }

    /// Returns its row, for the stores in memory and in the simulator.
    #[doc(hidden)]
    #[must_use]
    pub fn to_row(&self, id: MessageId) -> (NewMessage, SentMessage) {
        let mut row = NewMessage { id, ..self.row.clone() };
        row.queue.name += &id.to_string();
        let sent = SentMessage { protocol: self.protocol, key: self.key.clone(), queue: row.queue.name.clone(), id };
        (row, sent)
    }

    fn statement(&self, sql: &'static str) -> MessageStatement {
        let (row, sent) = self.to_row(random_id(&Machine::default()));
        let due = row.delay_ms.map_or_else(|| row.due_ms(0).to_string(), |delay_ms| format!("+{delay_ms}"));
        let QueueId { actor, id, name } = row.queue;
        let parameters = vec![actor.to_owned(), id, name, row.id.to_string(), due, hex::encode(&row.body)];
        MessageStatement { sql, parameters, sent }
    }
}

impl SentMessage {
    /// Returns the id that its handler sees, and by which it can be [discarded](super::DurableHandle::discard).
    #[must_use]
    pub fn id(&self) -> MessageId {
        self.id
    }
}

/// # Messages from transactions
impl Client {
    /// Tells the receiver's host that the transaction of `message` has committed, which saves the wait for its next poll.
    /// It does not wait, and does no harm if it is lost or wrong.
    pub fn hint(&self, message: &SentMessage) {
        let SentMessage { protocol, key, queue, .. } = message;
        self.wake_receivers(&group(protocol, self), &protocol.service_id(), queue, [key.clone()]);
    }
}

impl fmt::Debug for PreparedMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PreparedMessage")
            .field("actor", &self.protocol.name())
            .field("key", &self.key)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for SentMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SentMessage").field("key", &self.key).field("id", &self.id).finish_non_exhaustive()
    }
}
