//! The common types of the simulator: events, observations, violations. It imports nothing else of
//! the simulator.

pub(crate) mod address;
mod answer;
mod clock;
mod decision;
mod event;
mod left;
mod link;
mod moment;
mod request;
mod snapshot;
mod violation;

pub use answer::Answer;
pub use clock::{BEGAN_UNIX_MS, Clock};
pub use decision::Decision;
pub use event::{Event, What, first_difference};
pub use left::Left;
pub use link::Link;
pub use moment::Moment;
pub use request::{Intended, RequestKind, covers, of_prefix};
pub use snapshot::{Begun, CoreSeen, MachineSeen, NodeSeen, Read, Running, Said, Snapshot};
pub use violation::{Class, Onset, Violation};

/// Name of a machine: `n1`, `n2`, ... with a provider, `c1`, `c2`, ... of clients that only
/// consume.
pub type Name = String;

/// The most machines of one run: addresses and handshakes of every pair have to fit.
pub const MACHINES_MAX: usize = 1_024;
