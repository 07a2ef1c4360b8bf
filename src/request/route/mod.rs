//! Routes one request to a holder. `core/router` decides each step, and this module performs it.
//!
//! | file | part |
//! | --- | --- |
//! | `state` | the request and its history |
//! | `steps` | the direct local path, and the loop over all other steps |
//! | `affinity` | one holder for expensive responses |
//! | `freshness` | validation before holders are tried |
//! | `slow_listing` | more time for a git listing whose check is still running |
//! | `hedge` | trying holders, with failover and hedging |
//! | `miss` | fetching a key, or a part of it, that no holder has |
//! | `wants` | a git fetch that no holder can serve yet |
//!
//! Invariants: a request is never at one node twice concurrently. It ends by its deadline, whatever its body does. A provider's
//! response is forwarded whatever its status.
//!
//! - **Idempotence is the provider's decision**, because `git-upload-pack` is a POST that only reads.
//! - **Slow reads are hedged**, unless their holder reports progress.
//!   Measured latencies can only shorten the delay. A peer's circuit breaker only reorders
//!   holders, because one node's view may be wrong. Retries that sent nothing cost no budget.
//! - **The first 256 KiB of a remote response are buffered**, so that a holder's death costs a retry. Longer bodies are
//!   resumed only with a strong ETag, so versions never mix.
//! - **A response can start during the fetch** (`request/early_response.rs`). Routing continues, so it survives the
//!   fetcher's death. It is repeated and compared rather than resumed, because its unverified start may be why the
//!   fetch failed.
//! - **Ring disagreements are retried**, because they are brief. Of two leaders, the later one sees the other's claim
//!   and waits. An owner that cannot reach the leader fetches the key itself, because gossip may keep that leader alive
//!   over other links.
//! - **Archives go to one holder in each zone** (`request/route/affinity.rs`), so they are built once without being
//!   keys of their own.
//! - **Messages to keys use the request path**, and inherit its failover and limits. They are JSON because applications
//!   add fields.

mod affinity;
mod freshness;
mod hedge;
mod miss;
mod slow_listing;
mod state;
mod steps;
mod wants;

pub(super) use self::state::{Router, Waiting};
#[cfg(test)]
pub(super) use self::steps::refetch;
