//! Lists the stored actors of a type and their pending messages, from any node.

use std::{fmt, time::SystemTime};

use bytes::Bytes;
use futures::future::BoxFuture;
use serde::{Serialize, de::DeserializeOwned};
use tokio::time::Instant;

use super::{
    definition::Durable,
    due::time_of,
    queries::{Cursor, DISCARD_ROWS_MAX, Discard, DiscardMany, ListIds, ListPending, Page, ReadState, StateRow},
    record::{OldState, decode_message},
    summarize::{RefreshSummaries, RefreshedSummaries},
};
use crate::{
    app::common::{
        Retry,
        calls::{self, Address, Call, WhenFull},
    },
    client::Client,
    core::{
        app::{
            Group,
            change::{MessageId, QueueId},
            message_tables::StoredMessage,
            reach::Unreachable,
        },
        membership::ServiceId,
    },
    encoding::json,
    key::Key,
};

/// All actors of one [`Durable`] type. Cheap to clone. None of its calls starts an actor.
#[derive(Debug, Clone)]
pub struct DurableActors {
    client: Client,
    name: String,
}

/// The id of an actor. That of a durable one prints as its JSON, and that of a key actor as its [unescaped](Key::unescape) key.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ActorId(String);

/// A message or a timer that has not taken effect.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct PendingMessage {
    /// The id that its handler sees.
    pub id: MessageId,
    /// Its receiver.
    pub to: ActorId,
    /// Its sender, or the timer's name.
    pub from: MessageSource,
    /// When it was saved, by the store's clock.
    pub created: SystemTime,
    /// When it is tried next, unless it waits for an earlier message of its sender.
    pub due: SystemTime,
    /// How often it has failed.
    /// A running attempt counts too if the message was already due when its host took over, so that a crash is counted.
    pub failures: u32,
    /// The start of its latest error.
    pub error: Option<String>,
    body: Bytes,
}

/// Where a [`PendingMessage`] comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum MessageSource {
    /// An actor has sent it.
    Actor {
        /// The name of its type.
        actor: String,
        /// Its id.
        id: ActorId,
    },
    /// It is the receiver's timer of this name.
    Timer(String),
    /// The application has sent it [in a transaction](super::PreparedMessage).
    Transaction,
}

/// No host has answered a request of [`DurableActors`], its store has failed or lacks the tables, or the request is
/// invalid. It can be repeated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot access the actors of {actor}: {reason}")]
#[non_exhaustive]
pub struct InspectError {
    /// The name of the type.
    pub actor: String,
    /// What has failed.
    pub reason: String,
    /// Whether the request itself is wrong, so that repeating it does not help.
    pub is_invalid: bool,
}

/// # All durable actors of a type
impl Client {
    /// Returns a handle that lists the actors of type `D` and their pending messages.
    #[must_use]
    pub fn durable_actors<D: Durable>(&self) -> DurableActors {
        DurableActors::named(self.clone(), D::NAME.to_owned())
    }
}

impl DurableActors {
    /// Lists up to 1,000 ids of actors with a stored state. Start with `None`, and continue with [`Page::next`].
    ///
    /// # Errors
    /// See [`InspectError`].
    pub async fn ids(&self, after: Option<Cursor>) -> Result<Page<ActorId>, InspectError> {
        let page = self.call(any_key(), ListIds(after.unwrap_or_default())).await?;
        Ok(Page { items: page.items.into_iter().map(ActorId).collect(), next: page.next })
    }

    /// Lists up to 100 messages and timers that wait for actors of this type, by receiver and sender, the oldest first.
    ///
    /// # Errors
    /// See [`InspectError`].
    pub async fn pending(&self, after: Option<Cursor>) -> Result<Page<PendingMessage>, InspectError> {
        self.list(ListPending { after: after.unwrap_or_default(), is_of_one_actor: false }).await
    }

    /// Deletes a message or a timer, so that it never takes effect. Returns false if it was no longer pending.
    ///
    /// # Errors
    /// See [`InspectError`]. It may have been deleted all the same.
    pub async fn discard(&self, message: &PendingMessage) -> Result<bool, InspectError> {
        let key = Key::escape(&message.to.0).map_err(|error| self.error(error))?;
        self.discard_at(key, message.id).await
    }

    /// Rewrites the [summary](Durable::SUMMARY) of each stored actor, while calls keep running. It changes no state and no version.
    ///
    /// If this node hosts the type, it computes the summaries with its own code. Call it once all hosts run that code, because a host with
    /// older code writes an old summary with each save.
    ///
    /// # Errors
    /// See [`InspectError`]. Some summaries may have been written.
    pub async fn refresh_summaries(&self) -> Result<RefreshedSummaries, InspectError> {
        let mut total = RefreshedSummaries::default();
        let mut after = Some(Cursor::default());
        while let Some(cursor) = after {
            let (page, next) = self.call(any_key(), RefreshSummaries(cursor)).await?;
            total += page;
            after = next;
        }
        Ok(total)
    }

    pub(crate) fn named(client: Client, name: String) -> Self {
        Self { client, name }
    }

    pub(crate) async fn read_state(&self, key: Key) -> Result<StateRow, InspectError> {
        self.call(key, ReadState).await
    }

    pub(crate) async fn discard_at(&self, key: Key, message: MessageId) -> Result<bool, InspectError> {
        self.call(key, Discard(message)).await
    }

    pub(crate) async fn discard_all_at(&self, key: &Key) -> Result<u64, InspectError> {
        let mut total = 0;
        loop {
            let count = self.call(key.clone(), DiscardMany).await?;
            total += count as u64;
            if count < DISCARD_ROWS_MAX {
                return Ok(total);
            }
        }
    }

    pub(crate) async fn pending_at(
        &self,
        key: &Key,
        after: Option<Cursor>,
    ) -> Result<Page<PendingMessage>, InspectError> {
        let after = after.unwrap_or_else(|| Cursor::at(key.unescape().into_owned()));
        if after.id != key.unescape() {
            return Err(self.invalid("the cursor belongs to another listing"));
        }
        self.list(ListPending { after, is_of_one_actor: true }).await
    }

    pub(crate) fn error(&self, reason: impl fmt::Display) -> InspectError {
        InspectError { actor: self.name.clone(), reason: reason.to_string(), is_invalid: false }
    }

    pub(crate) fn invalid(&self, reason: impl fmt::Display) -> InspectError {
        InspectError { is_invalid: true, ..self.error(reason) }
    }

    async fn list(&self, call: ListPending) -> Result<Page<PendingMessage>, InspectError> {
        let page = self.call(any_key(), call).await?;
        let items = page.items.into_iter().map(|(place, row)| PendingMessage::new(place, row)).collect();
        Ok(Page { items, next: page.next })
    }

    /// Asks the host of `key`, and follows a change of the hosts.
    fn call<T: Send, C: Call<Reply = Result<T, String>>>(
        &self,
        key: Key,
        call: C,
    ) -> BoxFuture<'_, Result<T, InspectError>> {
        Box::pin(async move {
            let shared = self.client.shared();
            let service = ServiceId { name: format!("actor/{}", self.name), version: 1 };
            let limit = shared.context.config.request_timeout / 2;
            let began = Instant::now();
            let mut retry = Retry::default();
            loop {
                let group = Group::new(self.client.view(), &service);
                let own = (C::METHOD == RefreshSummaries::METHOD)
                    .then(|| group.hosts(&key).find(|node| *node == group.view.me()))
                    .flatten();
                let failure = match own.or_else(|| group.hosts(&key).next()) {
                    Some(node) => {
                        let to = Address { node, service: &service.name, version: service.version };
                        match calls::send(shared, to, &key, &call, limit, WhenFull::Wait).await {
                            Ok(reply) => return reply.map_err(|reason| self.error(reason)),
                            // A repetition could not tell whether this attempt has deleted anything.
                            Err(error) if [Discard::METHOD, DiscardMany::METHOD].contains(&C::METHOD) => {
                                return Err(self.error(format!("{node}: {error}")));
                            }
                            Err(error) => format!("{node}: {error}"),
                        }
                    }
                    None if group.participants.is_empty() && self.client.is_ready() => {
                        return Err(self.error(Unreachable::NoHost));
                    }
                    None => "no node hosts the type".to_owned(),
                };
                if began.elapsed() >= limit || shared.context.stop.is_cancelled() {
                    return Err(self.error(failure));
                }
                retry.pause(shared).await;
            }
        })
    }
}

fn any_key() -> Key {
    Key::new("all").expect("it is a valid key")
}

impl ActorId {
    pub(crate) fn of(key: &Key) -> Self {
        Self(key.unescape().into_owned())
    }

    /// Decodes it.
    ///
    /// # Errors
    /// `Id` is another type than the actor's.
    pub fn parse<Id: DeserializeOwned>(&self) -> anyhow::Result<Id> {
        Ok(serde_json::from_str(&self.0)?)
    }
}

impl fmt::Display for ActorId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl PendingMessage {
    /// Decodes its request.
    ///
    /// # Errors
    /// It is no `R`, or has a field that `R` lacks.
    pub fn request<R: Serialize + DeserializeOwned + Send>(&self) -> anyhow::Result<R> {
        decode_message(&self.body).map_err(anyhow::Error::msg)
    }

    /// Returns its request as JSON, whatever its type.
    /// A UUID or an IP address may be a list of bytes.
    ///
    /// # Errors
    /// The row is damaged.
    pub fn request_json(&self) -> anyhow::Result<serde_json::Value> {
        json::of(OldState::parse(&self.body)?.encoded()).map_err(anyhow::Error::msg)
    }

    fn new(place: Cursor, row: StoredMessage) -> Self {
        Self {
            id: row.id,
            to: ActorId(place.id),
            from: MessageSource::of(&place.queue),
            created: time_of(row.created_ms),
            due: time_of(row.due_ms.max(row.created_ms)),
            failures: row.failures,
            error: row.error,
            body: row.body,
        }
    }
}

impl MessageSource {
    fn of(queue: &str) -> Self {
        if let Some(name) = queue.strip_prefix(QueueId::TIMER_PREFIX) {
            return Self::Timer(name.to_owned());
        }
        if QueueId::is_of_transaction(queue) {
            return Self::Transaction;
        }
        let (actor, id) = queue.split_once('/').unwrap_or((queue, ""));
        Self::Actor { actor: actor.to_owned(), id: ActorId(id.to_owned()) }
    }
}

impl fmt::Display for MessageSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Actor { actor, id } => write!(f, "{actor} {id}"),
            Self::Timer(name) => write!(f, "timer {name:?}"),
            Self::Transaction => f.write_str("a transaction"),
        }
    }
}
