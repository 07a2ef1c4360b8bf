//! The stream of an actor's saved states.

use std::{
    any::TypeId,
    cmp::Ordering,
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use futures::{
    Stream, StreamExt,
    stream::{self, BoxStream},
};
use tokio::time::Instant;

use super::{
    ask::Target,
    error::WatchError,
    subscription::{AnyState, Item, SILENCE_MAX, StateCodec, Subscriber},
};
use crate::{
    app::{
        common::{Retry, deadlock},
        durable_actors::{
            definition::{Durable, protocol},
            handle::DurableHandle,
            id_check::{IdCheck, IdError},
            record::OldState,
        },
        key_actors::Protocol,
    },
    client::Client,
    key::Key,
};

const IN_HANDLER: &str =
    "a handler or a loader cannot watch, since that could deadlock unseen; have the actor send a message instead";

/// The saved states of a durable actor, from [`DurableHandle::watch`]. See the [guide](crate::guide::watching) for the guarantees.
///
/// A slow consumer skips to the newest state. The stream goes on after an error, unless that is [`WatchError::Invalid`], and ends with
/// its node.
///
/// Fields that this node's type lacks are dropped. A node without a direct connection to the actor's host asks for the state every 2 s.
#[must_use = "a stream does nothing unless it is polled"]
pub struct Watch<D> {
    handle: DurableHandle<D>,
    items: BoxStream<'static, Item>,
    is_refused: bool,
}

impl<D: Durable + Sync> DurableHandle<D> {
    /// Returns a stream of the actor's saved states. Its first item reflects every call that has returned by now. It starts no actor.
    pub fn watch(&self) -> Watch<D> {
        let codec = StateCodec { type_id: TypeId::of::<D>(), decode: decode::<D> };
        Watch {
            items: subscribe(&self.client, protocol::<D>(), &self.key, self.id_check.clone(), codec),
            handle: self.clone(),
            is_refused: false,
        }
    }
}

impl<D: Durable + Sync> Watch<D> {
    /// Waits for a state that satisfies `predicate`, beginning with one that reflects every call that has returned by now. It waits on
    /// through errors that [can pass](WatchError::can_pass), so give it a timeout if you need one.
    ///
    /// # Errors
    /// Any other [`WatchError`].
    pub async fn wait_for(&mut self, mut predicate: impl FnMut(&D) -> bool) -> Result<Arc<D>, WatchError> {
        // The former stream keeps the node's subscription until the new one has joined it.
        let _former = std::mem::replace(self, self.handle.watch());
        loop {
            match self.next().await.ok_or(WatchError::Stopped)? {
                Ok(state) if predicate(&state) => return Ok(state),
                Err(error) if !error.can_pass() => return Err(error),
                _ => {}
            }
        }
    }
}

impl<D: Durable + Sync> Stream for Watch<D> {
    type Item = Result<Arc<D>, WatchError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if deadlock::is_in_task() && !std::mem::replace(&mut self.is_refused, true) {
            self.items = stream::iter([Err(WatchError::Invalid(IN_HANDLER.to_owned()))]).boxed();
        }
        let typed = |state: AnyState| state.downcast().expect("a subscription has one type");
        self.items.poll_next_unpin(context).map_ok(typed)
    }
}

impl<D> fmt::Debug for Watch<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Watch").field(&self.handle.key).finish()
    }
}

/// Returns a stream that subscribes when it is first polled.
fn subscribe(
    client: &Client,
    protocol: &'static Protocol,
    key: &Result<Key, String>,
    id_check: Option<IdCheck>,
    codec: StateCodec,
) -> BoxStream<'static, Item> {
    let key = match key {
        Ok(key) => key.clone(),
        Err(reason) => return stream::iter([Err(WatchError::Invalid(reason.clone()))]).boxed(),
    };
    let target = Target { client: client.clone(), protocol, key };
    stream::unfold(Stage::Unjoined(target, id_check), move |stage| stage.next(codec)).boxed()
}

/// How far a stream has come.
enum Stage {
    Unjoined(Target, Option<IdCheck>),
    Joined(Subscriber),
    Ended,
}

impl Stage {
    async fn next(self, codec: StateCodec) -> Option<(Item, Self)> {
        let mut subscriber = match self {
            Self::Unjoined(target, None) => Subscriber::join(target, codec),
            Self::Unjoined(target, Some(check)) => {
                let stop = &target.client.shared().context.stop;
                match stop.run_until_cancelled(check_id(&target, &check)).await? {
                    Ok(()) => Subscriber::join(target, codec),
                    Err(error) if error.can_pass() => return Some((Err(error), Self::Unjoined(target, Some(check)))),
                    Err(error) => return Some((Err(error), Self::Ended)),
                }
            }
            Self::Joined(subscriber) => subscriber,
            Self::Ended => return None,
        };
        Some((subscriber.next().await?, Self::Joined(subscriber)))
    }
}

/// Compares the id with the stored ones. It retries a failed check for up to `SILENCE_MAX`.
async fn check_id(target: &Target, check: &IdCheck) -> Result<(), WatchError> {
    let deadline = Instant::now() + SILENCE_MAX;
    let mut retry = Retry::default();
    loop {
        match check.at_host(&target.client, target.protocol, &target.key).await {
            Ok(()) => return Ok(()),
            Err(IdError::Unchecked(_)) if Instant::now() < deadline => retry.pause(target.client.shared()).await,
            Err(error @ IdError::Unchecked(_)) => return Err(WatchError::Unconfirmed(error.to_string())),
            Err(error @ IdError::Changed { .. }) => return Err(WatchError::Invalid(error.to_string())),
        }
    }
}

/// Decodes a state as a load does, but drops the fields that `D` lacks.
fn decode<D: Durable + Sync>(saved: Option<OldState>) -> anyhow::Result<AnyState> {
    let Some(saved) = saved else { return Ok(Arc::new(D::default())) };
    let state: D = match saved.version().cmp(&D::VERSION) {
        Ordering::Less => D::migrate(&saved)?,
        Ordering::Equal => saved.decode_lossy()?,
        Ordering::Greater => {
            anyhow::bail!("it has version {}, but this node knows only {}", saved.version(), D::VERSION)
        }
    };
    Ok(Arc::new(state))
}
