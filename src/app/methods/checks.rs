//! Compile-time checks of types, for the code that the attribute macros generate. A macro sees how a type is spelled, but not what it is.

use std::{error::Error, marker::PhantomData};

use serde::{Serialize, de::DeserializeOwned};

use super::error::CallError;

/// An argument, a reply or a refusal.
#[diagnostic::on_unimplemented(
    message = "`{Self}` travels between nodes, so it must implement `Serialize`, `Deserialize` and `Send`",
    label = "an argument, a reply or a refusal of an actor's method",
    note = "add `#[derive(serde::Serialize, serde::Deserialize)]` to it; give a connection or a client to `NodeBuilder::resource` instead"
)]
pub trait Travels {}

#[diagnostic::do_not_recommend]
impl<T: Serialize + DeserializeOwned + Send + 'static> Travels for T {}

/// Compiles only if `T` travels.
pub const fn assert_travels<T: Travels>() {}

/// The return type of a method that can fail.
#[diagnostic::on_unimplemented(
    message = "a `Result` with one parameter must be `anyhow::Result`, but this is `{Self}`",
    label = "an alias of another `Result`",
    note = "write `Result<T, E>` for a refusal, or `anyhow::Result<T>` for a failure"
)]
pub trait CanFail {
    /// What it has unless it fails.
    type Value;

    /// Returns `self`.
    ///
    /// # Errors
    /// The method has failed.
    fn into_anyhow(self) -> anyhow::Result<Self::Value>;
}

#[diagnostic::do_not_recommend]
impl<T> CanFail for anyhow::Result<T> {
    type Value = T;

    fn into_anyhow(self) -> Self {
        self
    }
}

/// Nothing implements this.
#[diagnostic::on_unimplemented(
    message = "this method can refuse with `{Self}`, so it cannot be sent as a message or set as a timer",
    label = "nobody would get its refusal",
    note = "send a method that cannot refuse, and let that send a message back"
)]
pub trait NoRefusal<'a> {}

/// Has an item of its own for the types that it concerns, and otherwise that of [`OtherType`].
#[derive(Debug)]
pub struct TypeOf<T>(PhantomData<T>);

impl<T, E> TypeOf<Result<T, E>> {
    /// It is one.
    pub const IS_RESULT: bool = true;
}

impl<E: Error + Send + Sync + 'static> TypeOf<E> {
    /// Returns the refusal that a method has passed on with `?`: its own, or that of an actor which it has called.
    ///
    /// # Errors
    /// `error` has another cause. An `E` that is only its context does not count.
    pub fn refusal_in(error: anyhow::Error) -> anyhow::Result<E> {
        if error.chain().any(<dyn Error>::is::<E>) {
            return error.downcast();
        }
        if !error.chain().any(|cause| matches!(cause.downcast_ref(), Some(CallError::<E>::Refused(_)))) {
            return Err(error);
        }
        match error.downcast()? {
            CallError::Refused(refusal) => Ok(refusal),
            other => Err(other.into()),
        }
    }
}

/// See [`TypeOf`].
pub trait OtherType {
    /// It is none.
    const IS_RESULT: bool = false;

    /// Returns `error`, because `?` cannot pass on this type.
    ///
    /// # Errors
    /// Always.
    fn refusal_in<E>(error: anyhow::Error) -> anyhow::Result<E> {
        Err(error)
    }
}

impl<T> OtherType for TypeOf<T> {}
