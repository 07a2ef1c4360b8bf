//! The call of one method.

use std::{
    convert::Infallible,
    fmt,
    pin::Pin,
    task::{Context, Poll, ready},
};

use futures::future::BoxFuture;

use super::{
    error::CallError,
    reply::{MethodError, Refusal, Reply},
};
use crate::app::durable_actors::{DurableHandle, Repetition};

/// The handle of either kind of actor.
pub trait Callee: Clone + Send + 'static {
    /// An enum with the arguments of each method.
    type Request: Send + 'static;
    /// An enum with the reply of each method.
    type Reply: Reply;

    /// Sends `request`. Only a durable actor regards `repetition`.
    fn send(self, request: Self::Request, repetition: Repetition) -> PendingReply<Self::Reply>;
}

pub(super) type PendingReply<R> = BoxFuture<'static, Result<R, CallError>>;

/// The call of a method that replies with `T`, or refuses with `E`. It is sent when it is awaited, and borrows nothing.
///
/// If it is dropped after that, its outcome is unknown.
#[must_use = "a call is sent only when it is awaited"]
pub struct Call<Handle: Callee, T, E = Infallible> {
    unsent: Option<(Handle, Handle::Request)>,
    repetition: Repetition,
    pending: Option<PendingReply<Handle::Reply>>,
    decode_refusal: fn(&Refusal) -> Result<E, String>,
    /// Returns `None` for the reply of another method.
    unwrap_value: fn(Handle::Reply) -> Option<T>,
}

/// Prepares a call.
pub fn call<Handle: Callee, T, E>(
    handle: &Handle,
    request: Handle::Request,
    decode_refusal: fn(&Refusal) -> Result<E, String>,
    unwrap_value: fn(Handle::Reply) -> Option<T>,
) -> Call<Handle, T, E> {
    Call {
        unsent: Some((handle.clone(), request)),
        repetition: Repetition::Unsafe,
        pending: None,
        decode_refusal,
        unwrap_value,
    }
}

impl<D, T, E> Call<DurableHandle<D>, T, E>
where
    DurableHandle<D>: Callee,
{
    /// Gives the call an idempotency key of 1 to 512 bytes. All calls to this actor with that key have one effect and one outcome,
    /// which may be a refusal. See [`DurableHandle::ask_once`].
    ///
    /// # Panics
    /// The call has been polled.
    pub fn once(mut self, key: impl AsRef<str>) -> Self {
        assert!(self.unsent.is_some(), "a call gets its idempotency key before it is sent");
        self.repetition = Repetition::Once(key.as_ref().to_owned());
        self
    }

    /// Lets the handler of a durable actor change the called actor, for example to stream words into a chat room. The change stays if the
    /// handler's own call is undone, and is made again if the handler runs again. A call with an idempotency key does not need this.
    ///
    /// # Panics
    /// The call has been polled.
    pub fn repeatable(mut self) -> Self {
        assert!(self.unsent.is_some(), "a call is marked before it is sent");
        if matches!(self.repetition, Repetition::Unsafe) {
            self.repetition = Repetition::Safe;
        }
        self
    }
}

impl<Handle: Callee, T, E> Future for Call<Handle, T, E> {
    type Output = Result<T, CallError<E>>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let call = self.get_mut();
        if let Some((handle, request)) = call.unsent.take() {
            call.pending = Some(handle.send(request, std::mem::take(&mut call.repetition)));
        }
        let pending = call.pending.as_mut().expect("it has just been sent");
        let reply = ready!(pending.as_mut().poll(cx)).map_err(CallError::widen)?;
        Poll::Ready(match reply.error() {
            Some(error) => Err(call_error(error, call.decode_refusal)),
            None => (call.unwrap_value)(reply).ok_or_else(|| of_another_method().widen()),
        })
    }
}

fn call_error<E>(error: &MethodError, decode_refusal: fn(&Refusal) -> Result<E, String>) -> CallError<E> {
    match error {
        MethodError::Refused(refusal) => decode_refusal(refusal).map_or_else(CallError::Handler, CallError::Refused),
        MethodError::Failed(error) => CallError::Handler(error.clone()),
    }
}

fn of_another_method() -> CallError {
    CallError::Unknown("the reply belongs to another method; do two actor types have the same name?".to_owned())
}

/// Only the boxed future is pinned.
impl<Handle: Callee, T, E> Unpin for Call<Handle, T, E> {}

impl<Handle: Callee, T, E> fmt::Debug for Call<Handle, T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Call").field("is_sent", &self.unsent.is_none()).finish_non_exhaustive()
    }
}
