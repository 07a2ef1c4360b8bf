//! Routes one request to a holder. `core/router` decides each step, and this module performs it.
//!
//! | file | part |
//! | --- | --- |
//! | `state` | the request and its history |
//! | `steps` | the direct local path, and the loop over all other steps |
//! | `affinity` | one holder for expensive responses |
//! | `freshness` | validation before holders are tried |
//! | `hedge` | trying holders, with failover and hedging |
//! | `miss` | fetching a key, or a part of it, that no holder has |
//!
//! Invariants: a request is never at one node twice concurrently. It ends by its deadline, whatever its body does. A provider's
//! response is forwarded whatever its status.

mod affinity;
mod freshness;
mod hedge;
mod miss;
mod state;
mod steps;

pub(super) use self::state::{Router, Waiting};
#[cfg(test)]
pub(super) use self::steps::refetch;
