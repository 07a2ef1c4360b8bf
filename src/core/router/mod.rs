//! The routing decisions for a request. Pure.
//!
//! | file | decision |
//! | --- | --- |
//! | `attempts` | the next step: try holders, fetch, wait or give up |
//! | `choose`, `peer_stats`, `latencies` | the order of the holders, and when to hedge |
//! | `verdict`, `versions` | whether a response is good enough |
//! | `validation`, `circuit_breaker` | the outcome of a validation, and whether an origin is slow or down |
//! | `retries` | which request is a client's retry |
//! | `budget`, `copy_rate` | the rate of retries, and of background copies |

mod attempts;
mod budget;
mod choose;
mod circuit_breaker;
mod copy_rate;
mod freshness;
mod latencies;
mod peer_stats;
mod retries;
mod validation;
mod verdict;
mod versions;

pub use self::peer_stats::AvoidedPeer;
pub(crate) use self::{
    attempts::{Attempts, Nature, Step},
    budget::RetryBudget,
    circuit_breaker::{CircuitBreaker, RECOVERY_WAIT, SUSPECT_AFTER, Subject},
    copy_rate::CopyRateLimiter,
    freshness::{CopyAge, JUST_FETCHED, Joining, choose_check, needs_validation},
    peer_stats::{PeerHealth, PeerStats},
    retries::{CLIENT_TIMEOUT_MIN, ClientRequest, Retries},
    validation::{Awaits, StaleReason, Validated, Wait},
    verdict::{Requirement, Selection, Verdict},
    versions::SeenVersions,
};
