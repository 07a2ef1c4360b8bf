//! Actors whose state is saved in the application's database before each reply. See the [guide](crate::guide::durable_actors).
//!
//! Calls are routed as those to a [key actor](crate::KeyActor), so there usually is one instance. Correctness does not depend on that,
//! or on any clock: every reply follows a comparison of the state's version in the [`Store`].

// | file | concern |
// | --- | --- |
// | `definition`, `due`, `message_run`, `handle`, `store`, `record` | the public API, and the stored form of a state |
// | `behavior` | hides the actor's types from the host |
// | `registration`, `host` | registers a type, and keeps the table of its actors |
// | `instance`, `state` | one actor in memory |
// | `admit`, `withdrawals`, `run`, `reply` | a call: its wait, its withdrawal by the caller, its handler and save, and its reply |
// | `outbox`, `wake`, `poll`, `deliver` | a message or a timer: its sender, how its host finds it, and its receiver |
// | `prepared` | a message in the application's transaction |
// | `summaries`, `summarize` | whether the store takes summaries; counting and refreshing them |
// | `quota`, `handler_permit`, `attempts` | the limits that deliveries share, and the records that count their crashes |
// | `id_check` | refuses an id whose fields have changed |
// | `listing`, `queries` | lists actors and messages: at the caller, and at a host |
// | `watch` | streams of saved states |
// | `report` | what operators see |
// | `moves` | who runs an actor while the hosts change |
// | `monitor` | requests to the store, and whether that works |
// | `neighbours` | who else uses the store, and which cluster hosts |
// | `memory`, `sqlite`, `postgres` | our stores |

mod admit;
mod attempts;
mod behavior;
mod definition;
mod deliver;
mod due;
mod handle;
mod handler_permit;
mod host;
mod id_check;
mod instance;
mod listing;
mod memory;
mod message_run;
mod monitor;
mod moves;
mod neighbours;
mod outbox;
mod poll;
#[cfg(feature = "postgres")]
mod postgres;
mod prepared;
mod queries;
mod quota;
mod record;
mod registration;
mod reply;
mod report;
mod run;
#[cfg(feature = "sqlite")]
mod sqlite;
mod state;
mod store;
mod summaries;
mod summarize;
mod wake;
mod watch;
mod withdrawals;

#[cfg(feature = "postgres")]
pub use deadpool_postgres;

#[cfg(feature = "postgres")]
pub use self::postgres::PostgresStore;
#[cfg(feature = "sqlite")]
pub use self::sqlite::SqliteStore;
pub use self::{
    definition::{Context, Durable, DurableError, OnErr},
    due::Due,
    handle::DurableHandle,
    listing::{ActorId, DurableActors, InspectError, MessageSource, PendingMessage},
    memory::MemoryStore,
    outbox::SendError,
    prepared::{MessageStatement, PreparedMessage, SentMessage},
    queries::{Cursor, Page},
    record::OldState,
    store::{Committed, MessageStore, MessageSupport, SaveError, StateId, Store, Stored, SummarySetup, SummaryStore},
    summarize::RefreshedSummaries,
    watch::{Watch, WatchError},
};
pub(crate) use self::{
    due::{time_of, unix_ms},
    handle::Repetition,
    outbox::random_id,
    registration::DurableType,
};
pub use crate::core::app::{
    change::{Change, InvalidMessageId, MessageId, NewMessage, NewOutcome, QueueId, StateChange},
    message_tables::{Attempt, DueQueue, MessageTables, QueueHead, StoredMessage},
    summary::Summary,
};
