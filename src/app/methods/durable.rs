//! The methods of a durable actor: their refusals, and how they are called, sent and set as timers.

use std::{
    fmt,
    time::{Duration, SystemTime},
};

use anyhow::{bail, ensure};

use super::{
    call::{Callee, PendingReply},
    reply::{MethodError, Reply},
};
use crate::app::durable_actors::{Context, Due, Durable, DurableHandle, PreparedMessage, Repetition, SendError};

/// A durable type whose methods can be messages and timers. The attribute [`durable`](crate::durable) implements it.
#[diagnostic::on_unimplemented(
    message = "`{Self}` has no `#[durable]` block, so its methods cannot be sent",
    note = "an actor in memory gets no messages or timers; for an `impl Durable`, use `send` or `set_timer`"
)]
pub trait Receiver: Durable {
    /// Has the type's methods. Each returns a `Result<(), SendError>`.
    type Sender<'a>;
    /// Has the type's methods. Each returns a `Result<PreparedMessage, SendError>`.
    type Preparer<'a>;

    #[doc(hidden)]
    fn sender(destination: InCall<'_, Self>) -> Self::Sender<'_>;

    #[doc(hidden)]
    fn preparer(destination: InTransaction<'_, Self>) -> Self::Preparer<'_>;
}

/// Where a method is sent.
pub trait Destination<D: Durable> {
    /// What the sender's methods return.
    type Sent;

    /// Sends `request`.
    ///
    /// # Errors
    /// See [`SendError`].
    fn send(self, request: D::Request) -> Result<Self::Sent, SendError>;
}

/// A message or a timer of the running call.
pub struct InCall<'a, D: Durable> {
    context: &'a Context,
    target: Target<'a, D::Id>,
}

/// A message for the application's transaction.
pub struct InTransaction<'a, D: Durable>(&'a D::Id);

enum Target<'a, Id: ?Sized> {
    Actor(&'a Id),
    Timer(&'a str, Duration),
    TimerAt(&'a str, SystemTime),
    TimerUnlessPending(&'a str, Due),
}

impl PreparedMessage {
    /// Encodes a method for the actor `id`, as in `PreparedMessage::to::<Account>(&7).deposit(5)?`. See [`PreparedMessage::new`] for the
    /// errors. A method that can refuse cannot be sent.
    #[must_use = "call one of the receiver's methods on it"]
    pub fn to<D: Receiver>(id: &D::Id) -> D::Preparer<'_> {
        D::preparer(InTransaction(id))
    }
}

impl Context {
    /// Sends a method to the actor `id`, as in `context.to::<Account>(&7).deposit(5)?`. See [`Context::send`] for the guarantees and
    /// the errors. A method that can refuse cannot be sent.
    #[must_use = "call one of the receiver's methods on it"]
    pub fn to<'a, D: Receiver>(&'a self, id: &'a D::Id) -> D::Sender<'a> {
        D::sender(InCall { context: self, target: Target::Actor(id) })
    }

    /// Sets a method of this actor as the timer `name`, as in `context.timer::<Self>("expire", delay).release()?`. See
    /// [`Context::set_timer`] for the guarantees and the errors. A method that can refuse cannot be a timer.
    #[must_use = "call one of the actor's methods on it"]
    pub fn timer<'a, D: Receiver>(&'a self, name: &'a str, delay: Duration) -> D::Sender<'a> {
        D::sender(InCall { context: self, target: Target::Timer(name, delay) })
    }

    /// Like [`Context::timer`], at a `time` by the store's clock. See [`Context::set_timer_at`].
    #[must_use = "call one of the actor's methods on it"]
    pub fn timer_at<'a, D: Receiver>(&'a self, name: &'a str, time: SystemTime) -> D::Sender<'a> {
        D::sender(InCall { context: self, target: Target::TimerAt(name, time) })
    }

    /// Like [`Context::timer`] or [`Context::timer_at`], but a pending timer of this name stays. See [`Context::set_timer_unless_pending`].
    #[must_use = "call one of the actor's methods on it"]
    pub fn timer_unless_pending<'a, D: Receiver>(&'a self, name: &'a str, due: impl Into<Due>) -> D::Sender<'a> {
        D::sender(InCall { context: self, target: Target::TimerUnlessPending(name, due.into()) })
    }
}

impl<D: Durable> Destination<D> for InCall<'_, D> {
    type Sent = ();

    fn send(self, request: D::Request) -> Result<(), SendError> {
        match self.target {
            Target::Actor(id) => self.context.send::<D>(id, request),
            Target::Timer(name, delay) => self.context.set_timer::<D>(name, delay, request),
            Target::TimerAt(name, time) => self.context.set_timer_at::<D>(name, time, request),
            Target::TimerUnlessPending(name, due) => self.context.set_timer_unless_pending::<D>(name, due, request),
        }
    }
}

impl<D: Durable> Destination<D> for InTransaction<'_, D> {
    type Sent = PreparedMessage;

    fn send(self, request: D::Request) -> Result<PreparedMessage, SendError> {
        PreparedMessage::new::<D>(self.0, request)
    }
}

impl<D: Durable> fmt::Debug for InCall<'_, D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InCall").field("actor", &D::NAME).finish_non_exhaustive()
    }
}

impl<D: Durable> fmt::Debug for InTransaction<'_, D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("InTransaction").field("actor", &D::NAME).finish_non_exhaustive()
    }
}

impl<D: Durable<Reply: Reply>> Callee for DurableHandle<D> {
    type Request = D::Request;
    type Reply = D::Reply;

    fn send(self, request: D::Request, repetition: Repetition) -> PendingReply<D::Reply> {
        Box::pin(async move { Ok(self.call(repetition, request).await?) })
    }
}

/// Has the call undone if its method has refused.
///
/// # Errors
/// Nobody would learn of the refusal.
pub fn settle(error: Option<&MethodError>, context: &Context) -> anyhow::Result<()> {
    let Some(MethodError::Refused(refusal)) = error else {
        // The caller would take an undone call for a saved one.
        ensure!(
            !context.is_refused(),
            "the method has called Context::refuse; return the `Err` of a `Result<T, E>` instead"
        );
        return Ok(());
    };
    if context.message_id().is_some() {
        bail!("the method has refused with {refusal}, but a message or a timer cannot be refused");
    }
    context.refuse();
    Ok(())
}
