//! Carries an application's values through code that does not know their types.

use std::{
    any::Any,
    task::{Context, Poll},
};

use futures::FutureExt;
use ractor::RpcReplyPort;
use tokio::sync::oneshot;

const ONE_TYPE: &str = "a payload returns to the actor type that has made it";

/// A request, reply, message or state. It never passes from a caller to a host, whose types may differ even on one node.
pub(crate) struct Payload(Box<dyn Any + Send>);

impl Payload {
    pub(crate) fn new<T: Any + Send>(value: T) -> Self {
        Self(Box::new(value))
    }

    pub(crate) fn downcast<T: Any>(self) -> T {
        *self.0.downcast().expect(ONE_TYPE)
    }

    pub(crate) fn downcast_ref<T: Any>(&self) -> &T {
        self.0.downcast_ref().expect(ONE_TYPE)
    }

    pub(crate) fn downcast_mut<T: Any>(&mut self) -> &mut T {
        self.0.downcast_mut().expect(ONE_TYPE)
    }
}

/// The receiving end of a reply port.
pub(crate) trait PendingReply: Send {
    /// Returns the reply, or `None` if the port was dropped.
    fn poll_reply(&mut self, cx: &mut Context<'_>) -> Poll<Option<Payload>>;
    fn has_arrived(&self) -> bool;
}

impl<T: Any + Send> PendingReply for oneshot::Receiver<T> {
    fn poll_reply(&mut self, cx: &mut Context<'_>) -> Poll<Option<Payload>> {
        self.poll_unpin(cx).map(|reply| reply.ok().map(Payload::new))
    }

    fn has_arrived(&self) -> bool {
        !self.is_empty()
    }
}

pub(super) fn reply_channel<T: Any + Send>() -> (RpcReplyPort<T>, Box<dyn PendingReply>) {
    let (port, reply) = oneshot::channel::<T>();
    (port.into(), Box::new(reply))
}
