//! What surrounds an application in a run.
//!
//! | file | concern |
//! | --- | --- |
//! | `handle` | `Env`, one process's view of the run |
//! | `surroundings` | what outlives the processes |
//! | `store`, `transaction`, `durable`, `summaries` | the database, also for durable actors |
//! | `service` | the application's own outside services |
//! | `connection` | the faults on the way to both |
//! | `triggers` | faults that wait for an event |
//! | `program` | the application's code |
//! | `disturbances` | when each kind of fault was last present |
//! | `logs` | log lines for the timeline |

mod connection;
mod disturbances;
mod durable;
mod handle;
pub(crate) mod logs;
mod program;
mod service;
mod store;
mod summaries;
mod surroundings;
mod transaction;
mod triggers;

pub use self::{
    connection::StoreError,
    disturbances::FaultClass,
    handle::Env,
    service::Service,
    store::Store,
    transaction::{Row, Transaction},
};
pub(crate) use self::{
    disturbances::Disturbance,
    handle::before_step,
    program::{Application, Release, job},
    surroundings::Surroundings,
    triggers::Triggers,
};
