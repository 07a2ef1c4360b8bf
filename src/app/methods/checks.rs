//! Traits whose only job is a clear compiler error. The attributes see how a type is spelled, but not what it is.

use std::marker::PhantomData;

use serde::{Serialize, de::DeserializeOwned};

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

/// `TypeOf::<T>::IS_RESULT` is this type's own constant for a `Result`, and otherwise that of [`OtherType`].
#[derive(Debug)]
pub struct TypeOf<T>(PhantomData<T>);

impl<T, E> TypeOf<Result<T, E>> {
    /// It is one.
    pub const IS_RESULT: bool = true;
}

/// See [`TypeOf`].
pub trait OtherType {
    /// It is none.
    const IS_RESULT: bool = false;
}

impl<T> OtherType for TypeOf<T> {}
