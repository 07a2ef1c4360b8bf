//! Actors whose state is saved in the application's database before each reply. See the [guide](crate::guide#durable-actors).
//!
//! Each is a [key actor](crate::KeyActor), so there usually is one instance. Correctness does not depend on that, or on any clock:
//! every reply follows a comparison of the state's version in the [`Store`].

mod actor;
mod definition;
mod handle;
mod memory;
#[cfg(feature = "postgres")]
mod postgres;
mod record;
mod saver;
#[cfg(feature = "sqlite")]
mod sqlite;
mod store;

#[cfg(feature = "postgres")]
pub use deadpool_postgres;

pub(crate) use self::actor::DurableActor;
#[cfg(feature = "postgres")]
pub use self::postgres::PostgresStore;
#[cfg(feature = "sqlite")]
pub use self::sqlite::SqliteStore;
pub use self::{
    definition::{Context, Durable, DurableError},
    handle::DurableHandle,
    memory::MemoryStore,
    record::OldState,
    store::{SaveError, StateId, Store, Stored},
};
