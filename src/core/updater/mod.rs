//! Scheduling of updates (pure): a few at a time, urgent ones first, one per key.
//!
//! | file | decides |
//! | --- | --- |
//! | `flights` | which callers share an update |
//! | `fair_scheduler` | which key a free updater takes |
//! | `origin_limits` | when the operator's limits allow a request to an origin |
//! | `origin_backoff` | when earlier errors rule out such a request |
//! | `origin_health` | whether an origin fails for this node or for all |
//! | `fetch_plan` | whether a key comes from a peer or from the origin |
//! | `failing_keys` | which errors need an operator's attention |

mod ensured;
mod failing_keys;
mod fair_scheduler;
pub(crate) mod fetch_plan;
mod flights;
mod origin_backoff;
mod origin_health;
mod origin_limits;

pub(crate) use self::{
    ensured::Ensured,
    failing_keys::{FailingKeys, truncate},
    fair_scheduler::FairScheduler,
    flights::{Admission, Backlog, FETCH_MAX, Flights, OriginAccess, Work},
    origin_backoff::{OriginBackoff, Query, clamp_retry_after},
    origin_health::{Elsewhere, NodeFault, OriginHealth},
    origin_limits::OriginLimits,
};
