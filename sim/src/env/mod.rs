//! What surrounds an application in a run.
//!
//! | file | concern |
//! | --- | --- |
//! | `handle` | `Env`, one process's view of the run |
//! | `store`, `durable` | the database, also for durable actors |
//! | `program` | the application's code |
//! | `disturbances` | when each kind of fault was last present |
//! | `logs` | log lines for the timeline |

mod disturbances;
mod durable;
mod handle;
pub(crate) mod logs;
mod program;
mod store;

pub(crate) use self::{
    disturbances::Disturbance,
    handle::Surroundings,
    program::{Application, Release, job},
};
pub use self::{
    handle::Env,
    store::{Row, Store, StoreError},
};
