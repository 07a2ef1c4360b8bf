//! Why the call of a method has no reply.

use std::convert::Infallible;

use crate::{
    app::{durable_actors::DurableError, key_actors::Unanswered},
    client::MessageError,
};

/// Why the call of an actor's method has no reply. `E` is the method's refusal.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CallError<E = Infallible> {
    /// The method has returned this refusal. A durable actor has undone the call. One in memory keeps what the method has changed.
    #[error("the call was refused: {0:?}")]
    Refused(E),
    /// The method has failed, panicked or been cancelled, or has a refusal that this caller cannot decode. A durable actor has undone
    /// the call. One in memory keeps what the method has changed, unless a panic has ended it.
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

impl CallError {
    /// Converts the error of a method that cannot refuse, so that one function can return it beside the refusals of another.
    #[must_use]
    pub fn widen<E>(self) -> CallError<E> {
        match self {
            Self::Handler(reason) => CallError::Handler(reason),
            Self::NotApplied(reason) => CallError::NotApplied(reason),
            Self::Unknown(reason) => CallError::Unknown(reason),
            Self::KeyReused(key) => CallError::KeyReused(key),
        }
    }

    pub(super) fn of_key_actor(unanswered: Unanswered) -> Self {
        let reason = unanswered.error.to_string();
        match unanswered.error {
            _ if !unanswered.may_have_acted => Self::NotApplied(reason),
            MessageError::Handler { .. } => Self::Handler(reason),
            _ => Self::Unknown(reason),
        }
    }
}

impl<E> From<DurableError> for CallError<E> {
    fn from(error: DurableError) -> Self {
        match error {
            DurableError::Handler(reason) => Self::Handler(reason),
            DurableError::NotApplied(reason) => Self::NotApplied(reason),
            DurableError::Unknown(reason) => Self::Unknown(reason),
            DurableError::KeyReused(key) => Self::KeyReused(key),
        }
    }
}
