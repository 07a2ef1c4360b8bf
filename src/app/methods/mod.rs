//! Actors that are written as methods, with the attributes [`actor`](crate::actor) and [`durable`](crate::durable). See the guides to
//! [actors](crate::guide::actors) and to [durable actors](crate::guide::durable_actors).
//!
//! They have the protocols and the guarantees of [`KeyActor`](crate::KeyActor) and [`Durable`](crate::Durable).

// | file | concern |
// | --- | --- |
// | `call`, `error` | a call of either kind of actor, and why it has no reply |
// | `reply` | the form in which a reply or a refusal travels and is recorded |
// | `durable` | undoes a refused call, and sends methods as messages and timers |
// | `in_memory` | describes a type to the host of actors in memory |
// | `checks` | turns mistakes in a signature into compiler errors |
//
// The attributes are in `macros/`.

mod call;
mod checks;
mod durable;
mod error;
mod in_memory;
mod reply;

pub(crate) use self::in_memory::actor_type;
pub use self::{
    call::Call,
    durable::Receiver,
    error::CallError,
    in_memory::{InMemory, InMemoryHandle},
};

/// What the attributes' output needs. It may change in any release, because they are released with this crate.
#[doc(hidden)]
pub mod __private {
    pub use anyhow;
    pub use serde;

    pub use crate::encoding::plain::Plain;

    pub use super::{
        call::{Callee, call},
        checks::{CanFail, NoRefusal, OtherType, Travels, TypeOf, assert_travels},
        durable::{Destination, InCall, InTransaction, settle},
        in_memory::{Handoff, WithState, WithoutState},
        reply::{MethodError, Refusal, Reply, reply_of},
    };
}
