//! The key actor that runs a [`Durable`] type: it loads the state, runs the handler, and passes the result to its saver.

use std::{
    cmp::Ordering,
    marker::PhantomData,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use ractor::{Actor, ActorRef, RpcReplyPort};

use super::{
    definition::{Context, Durable, DurableError},
    record::{self, OldState},
    saver::{Call, Effect, Response, Saver},
    store::{StateId, Store},
};
use crate::{
    app::{
        encoding::value,
        key_actors::{Activation, KeyActor},
        services::isolated,
    },
    core::services::commits::{Change, Epoch},
    key::Key,
    provider::BoxError,
};

pub(crate) struct Ask<D: Durable>(D::Request, RpcReplyPort<Response<D::Reply>>);

impl<D: Durable> ractor::Message for Ask<D> {}

pub(crate) struct DurableActor<D> {
    store: Arc<dyn Store>,
    state: PhantomData<fn() -> D>,
}

pub(crate) struct State<D: Durable> {
    key: Key,
    saver: Arc<Saver>,
    loaded: Option<Loaded<D>>,
}

/// The state after all calls so far, whether or not they are saved yet.
struct Loaded<D> {
    value: D,
    /// Shows whether a call has changed the value, and undoes one that fails.
    encoded: Bytes,
    epoch: Epoch,
}

impl<D> DurableActor<D> {
    pub(crate) fn new(store: Arc<dyn Store>) -> Self {
        Self { store, state: PhantomData }
    }
}

impl<D: Durable> Actor for DurableActor<D> {
    type Msg = Ask<D>;
    type State = State<D>;
    type Arguments = Activation<()>;

    async fn pre_start(&self, _: ActorRef<Ask<D>>, start: Activation<()>) -> Result<State<D>, BoxError> {
        let id = StateId { actor: D::NAME, id: start.key.unescape().into_owned() };
        Ok(State { saver: Arc::new(Saver::new(start.client(), self.store.clone(), id)), key: start.key, loaded: None })
    }

    async fn handle(&self, _: ActorRef<Ask<D>>, ask: Ask<D>, state: &mut State<D>) -> Result<(), BoxError> {
        state.answer(ask).await
    }

    async fn post_stop(&self, _: ActorRef<Ask<D>>, state: &mut State<D>) -> Result<(), BoxError> {
        state.saver.finish().await;
        Ok(())
    }
}

/// All versions of a durable type are one actor type, so that calls reach any host during a deployment.
impl<D: Durable> KeyActor for DurableActor<D> {
    type Request = D::Request;
    type Reply = Response<D::Reply>;
    type Memory = ();
    const NAME: &'static str = D::NAME;
    const IDLE: Duration = D::IDLE;

    fn message(request: D::Request, reply: RpcReplyPort<Self::Reply>) -> Ask<D> {
        Ask(request, reply)
    }
}

impl<D: Durable> State<D> {
    async fn answer(&mut self, Ask(request, port): Ask<D>) -> Result<(), BoxError> {
        let mut loaded = match isolated(self.take_or_load()).await {
            Ok(loaded) => loaded,
            Err(error) => {
                tracing::warn!(
                    actor = D::NAME,
                    id = self.saver.id.id,
                    error,
                    "cannot load the state of a durable actor"
                );
                let result = Err(DurableError::NotApplied(format!("cannot load the state: {error}")));
                Call::new(port, result, Effect::None).reply();
                return Ok(());
            }
        };
        let context = Context::new(self.saver.client.clone(), self.key.clone());
        let (result, change) = match isolated(loaded.apply(request, &context)).await {
            Ok((reply, change)) => (Ok(reply), change),
            Err(error) => {
                loaded = Loaded::new(value::decode(&loaded.encoded)?, loaded.epoch)?;
                (Err(DurableError::Handler(error)), None)
            }
        };
        let effect = match change {
            Some(_) => Effect::Change,
            None if context.has_used_client.load(Relaxed) => Effect::Elsewhere,
            None => Effect::None,
        };
        let call = Call::new(port, result, effect);
        if !D::CONFIRM_READS && change.is_none() && self.saver.commits().is_saved(loaded.epoch) {
            call.reply();
        } else {
            self.saver.submit(loaded.epoch, call, change);
        }
        self.loaded = Some(loaded);
        Ok(())
    }

    async fn take_or_load(&mut self) -> Result<Loaded<D>, BoxError> {
        if let Some(loaded) = self.loaded.take().filter(|loaded| loaded.epoch == self.saver.commits().epoch()) {
            return Ok(loaded);
        }
        let stored = self.saver.load().await?;
        let value = stored.state.as_deref().map(decode::<D>).transpose()?.unwrap_or_default();
        let epoch = self.saver.commits().loaded(stored.version);
        Loaded::new(value, epoch)
    }
}

impl<D: Durable> Loaded<D> {
    fn new(value: D, epoch: Epoch) -> Result<Self, BoxError> {
        Ok(Self { encoded: value::encode(&value)?, value, epoch })
    }

    /// Runs the handler. After an error, only `encoded` is still valid.
    async fn apply(&mut self, request: D::Request, context: &Context) -> Result<(D::Reply, Option<Change>), BoxError> {
        let reply = self.value.handle(request, context).await?;
        if context.is_deleted.load(Relaxed) {
            *self = Self::new(D::default(), self.epoch)?;
            return Ok((reply, Some(Change::Delete)));
        }
        let encoded = value::encode(&self.value).map_err(|error| format!("the state cannot be encoded: {error}"))?;
        if encoded == self.encoded {
            return Ok((reply, None));
        }
        let record = record::encode::<D>(D::VERSION, encoded.clone())?;
        self.encoded = encoded;
        Ok((reply, Some(Change::Save(record))))
    }
}

fn decode<D: Durable>(record: &[u8]) -> anyhow::Result<D> {
    let old = OldState::parse(record)?;
    match old.version().cmp(&D::VERSION) {
        Ordering::Less => D::migrate(&old),
        Ordering::Equal => old.decode(),
        Ordering::Greater => anyhow::bail!("it has version {}, but this node knows only {}", old.version(), D::VERSION),
    }
}
