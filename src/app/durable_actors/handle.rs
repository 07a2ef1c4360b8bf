//! Calls a durable actor.

use std::{fmt, marker::PhantomData};

use futures::future::BoxFuture;

use super::{
    definition::{Durable, DurableError, Response, protocol},
    id_check::{Address, IdCheck},
    listing::{InspectError, PendingMessage},
    outbox::check_name,
    queries::{Cursor, Page},
    state::WOULD_CHANGE,
};
use crate::{
    app::key_actors::{Payload, Protocol, ReplyKind, Route, Unanswered},
    client::{Client, HandlerRun},
    core::app::change::MessageId,
    key::Key,
};

/// A handle to a [`Durable`] actor, which need not exist yet. Cheap to clone.
pub struct DurableHandle<D> {
    pub(crate) client: Client,
    pub(crate) key: Result<Key, String>,
    /// Set if its id has fields.
    pub(super) id_check: Option<IdCheck>,
    actor: PhantomData<fn() -> D>,
}

/// What happens if a call is made again, as it is by a handler that runs again.
#[derive(Debug, Default)]
pub enum Repetition {
    /// It takes effect again. So the handler of a durable actor may use such a call only to read.
    #[default]
    Unsafe,
    /// The application says that this does no harm.
    Safe,
    /// It gets the outcome of this idempotency key.
    Once(String),
}

/// # Durable actors
impl Client {
    /// Returns a handle to the durable actor of type `D` with this id.
    #[must_use]
    pub fn durable<D: Durable>(&self, id: &D::Id) -> DurableHandle<D> {
        let (key, id_check) = match Address::new(self, D::NAME, D::FORMER_ID_FIELDS, id) {
            Ok(Address { key, check }) => (Ok(key), check),
            Err(reason) => (Err(reason), None),
        };
        DurableHandle { client: self.clone(), key, id_check, actor: PhantomData }
    }
}

impl<D: Durable> DurableHandle<D> {
    /// Sends `request`, and returns the reply once the state that it reflects is saved. If the future is dropped, the outcome is unknown.
    /// In the handler of a durable actor, it is `NotApplied` if it would change anything.
    ///
    /// # Errors
    /// See [`DurableError`].
    pub async fn ask(&self, request: D::Request) -> Result<D::Reply, DurableError> {
        self.call(Repetition::Unsafe, request).await
    }

    /// Like [`ask`](Self::ask), but the call may change this actor even if the handler of a durable actor makes it. See
    /// [`Call::repeatable`](crate::methods::Call::repeatable).
    ///
    /// # Errors
    /// See [`DurableError`].
    pub async fn ask_repeatable(&self, request: D::Request) -> Result<D::Reply, DurableError> {
        self.call(Repetition::Safe, request).await
    }

    /// Like [`ask`](Self::ask), but all calls to this actor with the same `key` have one effect and one outcome, for
    /// [`Durable::KEY_RETENTION`]. An error of the handler is an outcome too, unless it is
    /// [temporary](super::Context::temporary). Unknown outcomes are retried until the request timeout.
    ///
    /// A repetition counts as a waiting call, so it cancels a handler that has exceeded [`Durable::HANDLER_TIMEOUT`], and runs it again.
    /// A handler that a shutdown cancels runs again on the next host.
    ///
    /// # Errors
    /// See [`DurableError`]. After `NotApplied` or `Unknown`, repeat the call with the same key, which has 1 to 512 bytes.
    pub async fn ask_once(&self, key: impl AsRef<str>, request: D::Request) -> Result<D::Reply, DurableError> {
        self.call(Repetition::Once(key.as_ref().to_owned()), request).await
    }

    /// Lists up to 100 messages and timers that wait for this actor. Start with `None`, and continue with [`Page::next`].
    ///
    /// # Errors
    /// See [`InspectError`].
    pub async fn pending(&self, after: Option<Cursor>) -> Result<Page<PendingMessage>, InspectError> {
        let actors = self.client.durable_actors::<D>();
        let key = self.key.as_ref().map_err(|reason| actors.invalid(reason))?;
        actors.pending_at(key, after).await
    }

    /// Deletes a message or a timer that waits for this actor, so that it never takes effect. Returns false if there is none.
    ///
    /// # Errors
    /// See [`InspectError`]. It may have been deleted all the same.
    pub async fn discard(&self, message: MessageId) -> Result<bool, InspectError> {
        let actors = self.client.durable_actors::<D>();
        let key = self.key.clone().map_err(|reason| actors.invalid(reason))?;
        actors.discard_at(key, message).await
    }

    /// Deletes all messages and timers that wait for this actor, and returns their number. Those that arrive meanwhile may stay.
    ///
    /// # Errors
    /// See [`InspectError`]. Some may have been deleted; repeat the call for the others.
    pub async fn discard_all(&self) -> Result<u64, InspectError> {
        let actors = self.client.durable_actors::<D>();
        let key = self.key.as_ref().map_err(|reason| actors.invalid(reason))?;
        actors.discard_all_at(key).await
    }

    pub(crate) async fn call(&self, repetition: Repetition, request: D::Request) -> Result<D::Reply, DurableError> {
        let key = self.key.as_ref().map_err(|reason| DurableError::NotApplied(reason.clone()))?;
        let run = self.client.handler_run();
        let caller = Caller::new(run.as_deref(), &repetition)?;
        let route = Route {
            protocol: protocol::<D>(),
            client: &self.client,
            key,
            idempotency_key: repetition.key(),
            reader: caller.reader(),
            classify: kind_of::<D::Reply>,
        };
        if run.is_some() || self.id_check.is_some() {
            caller.prepare(&route, self.id_check.as_ref()).await?;
        }
        let result = match route.ask(Payload::new(request)).await {
            Ok(response) => {
                response.downcast::<Response<D::Reply>>().result.map_err(|error| with_actor(error, route.protocol, key))
            }
            Err(unanswered) => Err(classify(unanswered)),
        };
        result.inspect_err(|error| caller.failed(error))
    }
}

impl Repetition {
    fn key(&self) -> Option<&str> {
        let Self::Once(key) = self else { return None };
        Some(key)
    }
}

/// Who makes a call.
#[derive(Clone, Copy)]
enum Caller<'a> {
    Application,
    /// The handler of a durable actor, whose call must not change anything.
    Reader(&'a HandlerRun),
    Writer(&'a HandlerRun),
}

impl<'a> Caller<'a> {
    fn new(run: Option<&'a HandlerRun>, repetition: &Repetition) -> Result<Self, DurableError> {
        if let Some(key) = repetition.key() {
            check_name("an idempotency key", key).map_err(DurableError::NotApplied)?;
        }
        let Some(run) = run else { return Ok(Self::Application) };
        match repetition {
            Repetition::Once(_) if run.is_read => Err(DurableError::NotApplied(WOULD_CHANGE.to_owned())),
            Repetition::Safe | Repetition::Once(_) if !run.is_read => Ok(Self::Writer(run)),
            _ => Ok(Self::Reader(run)),
        }
    }

    fn reader(self) -> Option<&'a HandlerRun> {
        let Self::Reader(run) = self else { return None };
        Some(run)
    }

    /// Checks the id before the call. For a handler, it also waits until the state that the handler sees is saved.
    fn prepare(self, route: &'a Route<'_>, id_check: Option<&'a IdCheck>) -> BoxFuture<'a, Result<(), DurableError>> {
        Box::pin(async move {
            let checked = match id_check {
                Some(check) => check.at_host(route.client, route.protocol, route.key).await,
                None => Ok(()),
            };
            let checked = checked
                .map_err(|error| with_actor(DurableError::NotApplied(error.to_string()), route.protocol, route.key));
            let (Self::Reader(run) | Self::Writer(run)) = self else { return checked };
            checked.inspect_err(|error| run.note_temporary(error))?;
            run.barrier.pass().await.map_err(|error| DurableError::NotApplied(error.to_string()))?;
            if matches!(self, Self::Writer(_)) {
                run.begin_change();
            }
            Ok(())
        })
    }

    fn failed(self, error: &DurableError) {
        let (Self::Reader(run) | Self::Writer(run)) = self else { return };
        if let DurableError::NotApplied(reason) | DurableError::Unknown(reason) = error {
            run.note_temporary(reason);
        }
        if matches!((self, error), (Self::Writer(_), DurableError::NotApplied(_))) {
            run.cancel_change();
        }
    }
}

/// Makes an error of the host name the actor. That of a handler stays as the application has written it.
fn with_actor(mut error: DurableError, protocol: &Protocol, key: &Key) -> DurableError {
    if let DurableError::NotApplied(reason) | DurableError::Unknown(reason) = &mut error {
        protocol.name_actor(key, reason);
    }
    error
}

fn classify(unanswered: Unanswered) -> DurableError {
    let reason = unanswered.error.to_string();
    if unanswered.may_have_acted { DurableError::Unknown(reason) } else { DurableError::NotApplied(reason) }
}

fn kind_of<R: 'static>(response: &Payload) -> ReplyKind {
    let response = response.downcast_ref::<Response<R>>();
    match &response.result {
        Err(DurableError::Unknown(reason)) if response.should_repeat => ReplyKind::Unknown(reason.clone()),
        _ if response.should_repeat => ReplyKind::Repeat,
        Err(DurableError::NotApplied(reason)) => ReplyKind::NotApplied(reason.clone()),
        _ => ReplyKind::Final,
    }
}

impl<D> Clone for DurableHandle<D> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), key: self.key.clone(), id_check: self.id_check.clone(), actor: PhantomData }
    }
}

impl<D> fmt::Debug for DurableHandle<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("DurableHandle").field(&self.key).finish()
    }
}
