//! The trait that an application implements for a durable actor, and what its handler and callers see.

use std::{
    fmt,
    ops::Deref,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

use bytes::Bytes;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

use super::{
    due::Due,
    id_check::Address,
    message_run::MessageRun,
    outbox::{IfPending, Outbox, SendError},
    record::{OldState, encode_message},
};
use crate::{
    app::key_actors::{ActorContext, IdType, Protocol},
    client::{Client, HandlerRun},
    core::app::{change::MessageId, summary::Summary},
    encoding::plain::Plain,
};

/// The state of an actor that survives crashes. A new one starts as its `Default`. Encoded, it has at most 16 MiB.
///
/// Register it with [`NodeBuilder::durable`](crate::NodeBuilder::durable), and call it through [`Client::durable`]. The attribute
/// [`durable`](crate::durable) implements this trait from the type's methods. Implement it yourself for a generic type, or to choose the
/// stored form of requests:
///
/// ```
/// use datad_gossip::{
///     Durable,
///     durable_actors::{Context, OnErr},
/// };
///
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Account(i64);
///
/// impl Durable for Account {
///     const NAME: &str = "account";
///     const ON_ERR: OnErr<Self::Reply> = OnErr::UNDO;
///     type Id = u64;
///     type Request = i64;
///     type Reply = Result<i64, String>;
///
///     async fn handle(&mut self, amount: i64, _: &Context) -> anyhow::Result<Self::Reply> {
///         self.0 += amount;
///         if self.0 < 0 {
///             return Ok(Err("not covered".to_owned()));
///         }
///         Ok(Ok(self.0))
///     }
/// }
/// ```
///
/// A type whose `Reply` is a `Result` declares `ON_ERR`, or its node does not start. With `OnErr::UNDO`, an `Err` undoes its call. With
/// `OnErr::KEEP`, the changes are saved. `context.refuse()` undoes a call whatever it replies.
///
/// Call it with `client.durable::<Account>(&7).ask(5)`, `ask_once(key, 5)` or `ask_repeatable(5)`, whose [`DurableError`] has
/// the cases of `CallError` except `Refused`.
/// Its messages and timers are `context.send`, `set_timer`, `set_timer_at` and `set_timer_unless_pending`.
pub trait Durable: Default + Serialize + DeserializeOwned + Send + 'static {
    /// The type's name on all nodes and in the store: letters, digits, `.`, `-` and `_`. Other actors and messages need other names.
    const NAME: &'static str;
    /// The version that is stored with the state. A node refuses calls to a state of a later version.
    const VERSION: u16 = 1;
    /// Whether a call that changes nothing, or fails, is confirmed against the store. Without that, it needs no round trip, but
    /// may see an outdated state after a partition, a pause or a save with an unknown outcome.
    const CONFIRM_READS: bool = true;
    /// How long an unused state stays in memory.
    const IDLE: Duration = Duration::from_secs(600);
    /// How much memory the unused states of this type may take on each node. The least recently used ones are dropped first.
    const IDLE_BYTES_MAX: u64 = 128 << 20;
    /// How long a handler may run while another call waits, before it is cancelled and undone. `None` stands for the request timeout.
    /// The handler of a message or a timer is cancelled even if nothing waits, so that it is retried.
    const HANDLER_TIMEOUT: Option<Duration> = None;
    /// How many handlers of messages and timers run at once on each node, such as for a pool of connections. Calls are exempt.
    /// The wait for a permit does not count towards [`HANDLER_TIMEOUT`](Durable::HANDLER_TIMEOUT). Actors whose last attempt has failed
    /// get at most half of the permits, or one.
    /// A receiver counts as healthy until it has failed once, so give the handler's requests a timeout.
    const CONCURRENT_HANDLERS_MAX: Option<usize> = None;
    /// How long the outcome of [`ask_once`](super::DurableHandle::ask_once) is kept, by the store's clock. Choose more than your clients
    /// keep retrying, and more than the request timeout.
    const KEY_RETENTION: Duration = Duration::from_secs(24 * 3_600);
    /// Whether an `Err` reply undoes or keeps the changes of its call. A type whose [`Reply`](Durable::Reply) is a `Result` must set this.
    const ON_ERR: OnErr<Self::Reply> = OnErr::UNDECLARED;
    /// The fields that the ids had before an intended change, such as `"{tenant,number}"`. Copy the text from the error of a refused call.
    /// Actors with the former ids stay in the store, and actors with the new ids start empty.
    ///
    /// The check compares only the names and the order of fields, and skips flattened ones and those of untagged and internally tagged
    /// enums. An id that has a row always passes. A message from a transaction that is refused stays pending.
    const FORMER_ID_FIELDS: &'static [&'static str] = &[];
    /// Returns what SQL queries see of a state in the view `datad_summaries`, as in `Some(|state| Summary::of(&state.status))`.
    /// It is called for each change. In a [`durable`](crate::durable) block, put `#[summary]` on a method instead.
    ///
    /// The summary is `NULL` if this function panics, if it exceeds 1 MiB, or if the database refuses it, as for a constraint of yours or
    /// a NUL character in `jsonb`. Fix the cause, and call [`refresh_summaries`](super::DurableActors::refresh_summaries).
    ///
    /// `datad_actors` gets the columns `summary` and `summary_version`, and in SQLite the generated column `current_summary`.
    /// `MemoryStore`, wrappers and stores of your own have no summaries. To test one, call its function on a state from `watch()`.
    const SUMMARY: Option<fn(&Self) -> Summary> = None;
    /// Tells the actors of this type apart. Equal ids must have the same JSON, of at most 512 bytes when [escaped](crate::key::Key::escape).
    type Id: IdType + ?Sized;
    /// At most 256 KiB when encoded.
    type Request: Serialize + DeserializeOwned + Send + 'static;
    /// At most 4 MiB when encoded. If it is a `Result`, declare [`ON_ERR`](Durable::ON_ERR).
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// Handles one call at a time. An error, a panic or a [timeout](Durable::HANDLER_TIMEOUT) undoes this call's changes of `self`,
    /// its messages and its timers.
    ///
    /// Other effects are not undone, and the save may still fail, so make them idempotent. If a call has changed nothing, has not
    /// used [`Context::client`] or [`Context::saved`], and has seen an outdated state, it is handled again. So is a message, a timer or
    /// a call with an idempotency key whose save has failed.
    fn handle(
        &mut self,
        request: Self::Request,
        context: &Context,
    ) -> impl Future<Output = anyhow::Result<Self::Reply>> + Send;

    /// Converts the state of an earlier [version](Durable::VERSION). The result is saved with the next change, so it must be
    /// deterministic, as must the defaults of the state and its fields. [`OldState::decode_renamed`] renames fields.
    ///
    /// # Errors
    /// Calls to this actor fail, and the stored state stays.
    fn migrate(old: &OldState) -> anyhow::Result<Self> {
        old.decode()
    }

    #[doc(hidden)]
    fn plain_request(request: &Self::Request) -> Option<Plain> {
        Plain::of(request)
    }

    #[doc(hidden)]
    fn plain_reply(reply: &Self::Reply) -> Option<Plain> {
        Plain::of(reply)
    }
}

/// The value of [`Durable::ON_ERR`]: [`OnErr::UNDO`] or [`OnErr::KEEP`].
pub struct OnErr<Reply> {
    /// Returns whether a reply undoes its call. It is `None` unless that is declared.
    pub(super) undoes: Option<fn(&Reply) -> bool>,
}

impl<Reply> OnErr<Reply> {
    const UNDECLARED: Self = Self { undoes: None };
}

impl<T, E> OnErr<Result<T, E>> {
    /// An `Err` is a [refusal](Context::refuse), so nothing of its call is saved.
    pub const UNDO: Self = Self { undoes: Some(Result::is_err) };
    /// The changes are saved, such as a count of failed logins, unless the handler calls [`Context::refuse`].
    pub const KEEP: Self = Self { undoes: Some(|_| false) };
}

impl<Reply> fmt::Debug for OnErr<Reply> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OnErr").finish_non_exhaustive()
    }
}

/// The surroundings of one call to a [`Durable`] actor.
pub struct Context {
    actor: ActorContext,
    pub(super) run: Arc<HandlerRun>,
    message: Option<Arc<MessageRun>>,
    /// Identifies the request, and stays the same when it is handled again. A call without an idempotency key runs
    /// once, and gets a random id.
    request_id: OnceLock<String>,
    outbox: Mutex<Outbox>,
    is_refused: AtomicBool,
    pub(super) is_deleted: AtomicBool,
}

impl Context {
    pub(super) fn new(
        actor: ActorContext,
        run: Arc<HandlerRun>,
        outbox: Outbox,
        message: Option<Arc<MessageRun>>,
        idempotency_key: Option<&str>,
    ) -> Self {
        Self {
            actor,
            run,
            message,
            request_id: idempotency_key.map_or_else(OnceLock::new, |key| format!("key {key}").into()),
            outbox: Mutex::new(outbox),
            is_refused: AtomicBool::new(false),
            is_deleted: AtomicBool::new(false),
        }
    }

    /// Returns the actor's id.
    ///
    /// # Errors
    /// `Id` is another type than [`Durable::Id`].
    pub fn id<Id: DeserializeOwned>(&self) -> anyhow::Result<Id> {
        self.actor.id()
    }

    /// Returns the client of the actor's node, for calls to other actors and caches. Its calls to actors and providers first wait for
    /// [`Context::saved`], and fail if that does. So do those of its clones.
    ///
    /// A call that would change a durable actor fails, unless it has an [idempotency key](Context::idempotency_key) or is
    /// [repeatable](crate::methods::Call::repeatable). Send a [message](Context::to) instead.
    #[must_use]
    pub fn client(&self) -> &Client {
        self.actor.client()
    }

    /// Waits until the changes of earlier calls are saved. Await this before you pass on any of the state, such as to an HTTP API. The
    /// changes of this call are saved only after it has returned.
    ///
    /// # Errors
    /// The store has not confirmed those changes. This call then fails too, whatever its handler returns.
    pub async fn saved(&self) -> Result<(), DurableError> {
        self.has_other_effects.store(true, Relaxed);
        self.run.barrier.pass().await.map_err(|error| DurableError::NotApplied(error.to_string()))
    }

    /// Returns an idempotency key for another actor or an outside service. It is the same whenever this request is handled again, and
    /// differs for each `step`, request and actor.
    #[must_use]
    pub fn idempotency_key(&self, step: &str) -> String {
        let request_id = self.request_id.get_or_init(|| match self.message_id() {
            Some(message) => format!("message {message}"),
            None => {
                let world = &self.actor.client.shared().context.world;
                format!("call {:x} {:x}", world.seed(), world.seed())
            }
        });
        // Only the last part can have a NUL character.
        let parts = [self.outbox().type_name(), self.key.as_str(), request_id, step];
        hex::encode(&digest(&SHA256, parts.join("\0").as_bytes()).as_ref()[..16])
    }

    /// Marks `error` as one that a retry can cure, as in `.map_err(|error| context.temporary(error))?`. If the call then fails with it,
    /// or is refused, its idempotency key records no outcome, and the caller gets [`DurableError::NotApplied`].
    pub fn temporary(&self, error: impl Into<anyhow::Error>) -> anyhow::Error {
        let error = error.into();
        self.run.note_temporary(&error);
        error
    }

    /// Returns the value of this type that the application has given to [`NodeBuilder::resource`](crate::NodeBuilder::resource).
    ///
    /// # Errors
    /// The node has none.
    pub fn resource<T: Send + Sync + 'static>(&self) -> anyhow::Result<&T> {
        self.actor.resource()
    }

    /// Sends `request` to the actor `to`, if this call is saved. It takes effect once, and after this actor's earlier messages to `to`.
    /// Its reply is dropped. If its handler fails, it is retried until it succeeds or is discarded.
    ///
    /// # Errors
    /// See [`SendError`]. A call may have 10,000 messages and timers with 16 MiB in all, and 100,000 messages may wait for one receiver.
    pub fn send<D: Durable>(&self, to: &D::Id, request: D::Request) -> Result<(), SendError> {
        let to = Address::new(&self.actor.client, D::NAME, D::FORMER_ID_FIELDS, to).map_err(SendError::Invalid)?;
        let body = encode_message(D::VERSION, &request).map_err(unencodable)?;
        let sent = self.outbox().send(protocol::<D>(), to, body);
        sent.inspect_err(|error| error.note_in(&self.run))
    }

    /// Makes this actor handle `request` once, `delay` after this call is saved. It replaces a timer of the same name. `D` is `Self`.
    ///
    /// # Errors
    /// See [`SendError`]. A name has 1 to 512 bytes, and a delay at most 100 years.
    pub fn set_timer<D: Durable>(&self, name: &str, delay: Duration, request: D::Request) -> Result<(), SendError> {
        self.schedule::<D>(name, delay.into(), IfPending::Replace, request)
    }

    /// Like [`Context::set_timer`], at a `time` by the store's clock. A past time is due at once.
    ///
    /// # Errors
    /// See [`SendError`].
    pub fn set_timer_at<D: Durable>(&self, name: &str, time: SystemTime, request: D::Request) -> Result<(), SendError> {
        self.schedule::<D>(name, time.into(), IfPending::Replace, request)
    }

    /// Like [`Context::set_timer`] or [`Context::set_timer_at`], but a pending timer of this name stays as it is. The timer that is being
    /// handled is not pending, while one that waits for its retry is.
    ///
    /// # Errors
    /// See [`SendError`].
    pub fn set_timer_unless_pending<D: Durable>(
        &self,
        name: &str,
        due: impl Into<Due>,
        request: D::Request,
    ) -> Result<(), SendError> {
        self.schedule::<D>(name, due.into(), IfPending::Keep, request)
    }

    fn schedule<D: Durable>(
        &self,
        name: &str,
        due: Due,
        if_pending: IfPending,
        request: D::Request,
    ) -> Result<(), SendError> {
        let body = encode_message(D::VERSION, &request).map_err(unencodable)?;
        let set = self.outbox().set_timer(D::NAME, name, due, if_pending, body);
        set.inspect_err(|error| error.note_in(&self.run))
    }

    /// Asks the store for the time, in whole milliseconds. Timers follow that clock, so a timer's handler never sees a time before its own.
    ///
    /// # Errors
    /// The store has failed, or has no clock. The error is [temporary](Context::temporary).
    pub async fn now(&self) -> Result<SystemTime, DurableError> {
        let sender = self.outbox().sender.clone();
        let now =
            sender.now().await.map_err(|error| DurableError::NotApplied(format!("cannot read the time: {error}")));
        now.inspect_err(|error| self.run.note_temporary(error))
    }

    /// Cancels the timer of this name, if there is one and this call is saved. The call fails if the store has no timers.
    pub fn cancel_timer(&self, name: &str) {
        self.outbox().cancel_timer(name);
    }

    /// Returns the id of the message or the timer that is being handled, or `None` in a call. It is the same in each retry, so pass it
    /// to an outside service as the idempotency key.
    #[must_use]
    pub fn message_id(&self) -> Option<MessageId> {
        self.message.as_ref().map(|message| message.id)
    }

    /// Returns how often the message or the timer that is being handled has failed before. It is 0 in a call.
    #[must_use]
    pub fn message_failures(&self) -> u32 {
        self.message.as_ref().map_or(0, |message| message.failures)
    }

    /// Returns when the message was saved or the timer was set, by the store's clock. It is `None` in a call.
    #[must_use]
    pub fn message_created(&self) -> Option<SystemTime> {
        self.message.as_ref().map(|message| message.created)
    }

    /// Sets when the message or the timer is retried if this attempt fails, as for a `Retry-After` header. The delay is raised to 250 ms,
    /// or cut to a day. It has no effect in a call.
    ///
    /// This webhook gives up after three days. It makes its attempt first, so that an outage of your own drops nothing untried:
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use datad_gossip::{durable, durable_actors::Context};
    /// use serde::{Deserialize, Serialize};
    ///
    /// const THREE_DAYS: Duration = Duration::from_secs(3 * 86_400);
    /// # struct Rejected { status: u16, retry_after: Option<Duration> }
    /// # async fn post(_: &str, _: &str) -> Result<(), Rejected> { Ok(()) }
    ///
    /// #[derive(Default, Serialize, Deserialize)]
    /// struct Endpoint {
    ///     given_up: u64,
    /// }
    ///
    /// #[durable(name = "endpoint", id = String)]
    /// impl Endpoint {
    ///     const CONCURRENT_HANDLERS_MAX: Option<usize> = Some(200);
    ///
    ///     async fn deliver(&mut self, context: &Context, event: String) -> anyhow::Result<()> {
    ///         let Err(rejected) = post(&context.id::<String>()?, &event).await else { return Ok(()) };
    ///         let now = context.now().await?;
    ///         let age = context.message_created().and_then(|created| now.duration_since(created).ok());
    ///         if age > Some(THREE_DAYS) {
    ///             self.given_up += 1;
    ///             return Ok(());
    ///         }
    ///         if let Some(delay) = rejected.retry_after {
    ///             context.retry_after(delay);
    ///         }
    ///         anyhow::bail!("the endpoint has returned {}", rejected.status)
    ///     }
    /// }
    /// ```
    pub fn retry_after(&self, delay: Duration) {
        if let Some(message) = &self.message {
            *message.retry_delay() = Some(delay);
        }
    }

    /// Deletes the state if this call succeeds, and cancels all timers that were set so far. The next call gets the default. Messages
    /// and idempotency keys stay.
    pub fn delete(&self) {
        self.is_deleted.store(true, Relaxed);
        self.outbox().cancel_all_timers();
    }

    /// Makes the reply of [`Durable::handle`] a refusal. The caller gets that reply, and an idempotency key records it. The call's
    /// changes of the state, its messages, its timers and its deletion are dropped, also those that follow.
    ///
    /// A message or a timer has no caller, so it fails instead and is retried. A method of a [`durable`](crate::durable) block does
    /// not call this, but returns the `Err` of a `Result<T, E>`.
    pub fn refuse(&self) {
        self.is_refused.store(true, Relaxed);
    }

    pub(crate) fn is_refused(&self) -> bool {
        self.is_refused.load(Relaxed)
    }

    pub(super) fn outbox(&self) -> MutexGuard<'_, Outbox> {
        self.outbox.lock().expect("no panic under this lock")
    }
}

impl Deref for Context {
    type Target = ActorContext;

    fn deref(&self) -> &ActorContext {
        &self.actor
    }
}

impl fmt::Debug for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context")
            .field("key", &self.key)
            .field("message_id", &self.message_id())
            .finish_non_exhaustive()
    }
}

/// Why a call to a [`Durable`] actor has no reply.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub enum DurableError {
    /// The handler returned this error, panicked, or was cancelled. The call was not applied.
    #[error("{0}")]
    Handler(String),
    /// The call has not changed the state, and never will. It is safe to repeat.
    #[error("the call was not applied: {0}")]
    NotApplied(String),
    /// The call may have changed the state, or may still do so. Repeat it only with the same idempotency key.
    #[error("the outcome of the call is unknown: {0}")]
    Unknown(String),
    /// This idempotency key has the outcome of another request. The call was not applied, and a retry does not help.
    #[error("the idempotency key {0:?} has been used for another request")]
    KeyReused(String),
}

/// The encoded reply to a successful call. It is encoded before the save, so that a reply which cannot be encoded undoes its call.
#[derive(Default)]
pub(super) struct ReplyLine(pub(super) Bytes);

/// What the caller's node gets.
#[derive(Serialize, Deserialize)]
pub(super) struct Response<R = ReplyLine> {
    pub(super) result: Result<R, DurableError>,
    /// Whether the call may be handled again, and that is likely to give a better result.
    pub(super) should_repeat: bool,
}

pub(super) fn protocol<D: Durable>() -> &'static Protocol {
    &const {
        Protocol::durable::<D::Request, Response<D::Reply>>(D::NAME, |request| D::plain_request(request.downcast_ref()))
    }
}

pub(super) fn unencodable(error: String) -> SendError {
    SendError::Invalid(format!("the message cannot be encoded: {error}"))
}
