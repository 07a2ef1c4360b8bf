//! Scheduling of updates (pure): a few at a time, urgent ones first, one per key.
//!
//! | file | decides |
//! | --- | --- |
//! | `flights` | which callers share an update |
//! | `lanes` | which pool of slots an update uses |
//! | `shares` | how large a lane is, and how much of it one origin or client gets |
//! | `fair_scheduler` | which key gets a free slot |
//! | `ceiling` | how far an origin's refusals lower its concurrency |
//! | `origin_limits` | when the operator's limits allow a request to an origin |
//! | `origin_backoff` | when earlier errors rule out such a request |
//! | `origin_health` | whether an origin fails for this node or for all |
//! | `fetch_plan` | whether a key comes from a peer or from the origin |
//! | `pending_fetches` | when a copy catches up with what clients were served |
//! | `failing_keys` | which errors need an operator's attention |
//!
//! - **The node that failed drives the failover**, because only it knows the cause. The result tells it whether it or
//!   the origin is at fault (`core/updater/origin_health.rs`).
//! - **Limits and backoff are per node**, because a shared count would need coordination.
//! - **Slots are shared fairly among origins.** A rate-limited or stalled job yields. One that makes progress never
//!   does, or a large clone might never finish. For git, CPU time counts as progress, because resolving deltas writes
//!   nothing for minutes.
//! - **A stalled fetch ends with its last waiter**, or the queue of a hanging origin would take days to empty.

mod ceiling;
mod demand;
mod ensured;
mod failing_keys;
mod fair_scheduler;
pub(crate) mod fetch_plan;
mod flights;
mod lanes;
mod origin_backoff;
mod origin_health;
mod origin_limits;
mod pending_fetches;
mod shares;

pub use self::lanes::LaneStatus;
pub(crate) use self::{
    ceiling::Signal,
    demand::{Consumer, Demand},
    ensured::Ensured,
    failing_keys::{FailingKeys, truncate},
    fair_scheduler::{Priority, Requeue},
    flights::{Admission, Backlog, FETCH_MAX, Flights, OriginAccess, Work},
    lanes::{Bottleneck, Lanes, lane_for},
    origin_backoff::{OriginBackoff, Query, Source, clamp_retry_after},
    origin_health::{Elsewhere, NodeFault, OriginHealth},
    origin_limits::OriginLimits,
    pending_fetches::{Attempted, Due, PendingFetch, PendingFetches},
    shares::Limit,
};
