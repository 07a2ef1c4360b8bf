//! The address of an actor that may be replaced by its successor.
//!
//! Actors of one process must not find each other by name, for a process holds many nodes. So each
//! node has one mailbox for each of its actors. The supervisor fills it when the actor starts and
//! empties it when the actor fails.
//!
//! A mailbox takes the requests of one port ([`super::ports`]). An actor has further private
//! messages, which no other actor can send: its message type has one variant for each mailbox.

use std::{
    fmt,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwapOption;
use ractor::{ActorRef, Message};
use tokio::{sync::oneshot, time::Instant};

/// The actor does not run: it failed and is being replaced, or the node stops. A retry may help in
/// the former case.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this node is stopping or recovering")]
pub(crate) struct Gone;

/// Makes a type the message of an actor, with the variants that hold requests from its mailboxes.
macro_rules! receives {
    ($message:ty: $($variant:ident($request:ty)),+) => {
        impl ractor::Message for $message {}

        $(impl From<$crate::runtime::mailbox::Envelope<$request>> for $message {
            fn from(envelope: $crate::runtime::mailbox::Envelope<$request>) -> Self {
                Self::$variant(envelope)
            }
        })+
    };
}
pub(crate) use receives;

/// An item in a mailbox.
#[derive(Debug)]
pub(crate) enum Envelope<R> {
    /// A request of another actor, or of an operation.
    Request(R, Waits),
    /// The actor fails, for tests of the supervisor.
    Panic,
}

impl<R> Envelope<R> {
    /// The request inside.
    ///
    /// # Panics
    /// The actor was told to fail.
    pub(crate) fn open(self) -> R {
        match self {
            Self::Request(request, _waited) => request,
            Self::Panic => panic!("the actor was told to fail"),
        }
    }
}

/// Counts a request for as long as no actor has taken it.
#[derive(Debug)]
pub(crate) struct Waits(Arc<AtomicUsize>);

impl Waits {
    fn new(waiting: &Arc<AtomicUsize>) -> Self {
        waiting.fetch_add(1, Ordering::Relaxed);
        Self(waiting.clone())
    }
}

impl Drop for Waits {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

type Deliver<R> = Box<dyn Fn(Envelope<R>) -> Result<(), Gone> + Send + Sync>;

/// Sends requests to the current actor. The methods that send one are in [`super::ports`].
pub(crate) struct Mailbox<R> {
    actor: Arc<ArcSwapOption<Deliver<R>>>,
    waiting: Arc<AtomicUsize>,
}

impl<R> Default for Mailbox<R> {
    fn default() -> Self {
        Self { actor: Arc::new(ArcSwapOption::empty()), waiting: Arc::default() }
    }
}

impl<R> Clone for Mailbox<R> {
    fn clone(&self) -> Self {
        Self { actor: self.actor.clone(), waiting: self.waiting.clone() }
    }
}

impl<R> fmt::Debug for Mailbox<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mailbox").field("filled", &self.actor.load().is_some()).finish()
    }
}

impl<R: 'static> Mailbox<R> {
    /// A mailbox for this actor alone, without successors.
    pub(crate) fn of<M: Message + From<Envelope<R>>>(actor: &ActorRef<M>) -> Self {
        let mailbox = Self::default();
        mailbox.fill(actor);
        mailbox
    }

    /// Directs further requests to `actor`.
    pub(crate) fn fill<M: Message + From<Envelope<R>>>(&self, actor: &ActorRef<M>) {
        let actor = actor.clone();
        let deliver = move |envelope: Envelope<R>| actor.send_message(envelope.into()).map_err(|_| Gone);
        self.actor.store(Some(Arc::new(Box::new(deliver))));
    }

    /// Makes further sends fail.
    pub(crate) fn empty(&self) {
        self.actor.store(None);
    }

    /// Makes the actor panic, for tests of the supervisor: now, or in place of the next request that it gets within this
    /// time, which is lost.
    pub(crate) fn panic(&self, at_request_within: Option<Duration>) -> Result<(), Gone> {
        let Some(within) = at_request_within else { return self.deliver(Envelope::Panic) };
        let deliver = self.actor.load_full().ok_or(Gone)?;
        let end = Instant::now() + within;
        let trap = move |request| deliver(if Instant::now() < end { Envelope::Panic } else { request });
        // A successor gets all its requests, for the supervisor fills the mailbox anew.
        self.actor.store(Some(Arc::new(Box::new(trap))));
        Ok(())
    }

    fn deliver(&self, envelope: Envelope<R>) -> Result<(), Gone> {
        self.actor.load().as_ref().ok_or(Gone)?(envelope)
    }

    /// Sends a request without waiting for an answer.
    pub(super) fn send(&self, request: R) -> Result<(), Gone> {
        self.deliver(Envelope::Request(request, Waits::new(&self.waiting)))
    }

    /// The number of requests that the actor has not taken yet.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.load(Ordering::Relaxed)
    }

    /// Sends a request with a reply port and waits for the reply. Cancel safe; the actor may still
    /// act.
    pub(super) async fn ask<A>(&self, request: impl FnOnce(oneshot::Sender<A>) -> R) -> Result<A, Gone> {
        let (port, reply) = oneshot::channel();
        self.send(request(port))?;
        reply.await.map_err(|_| Gone)
    }
}
