//! The state that all requests share while they are routed.

use std::sync::Arc;

use super::{
    coalescer::RequestCoalescer, counts::Counts, origin_heads::OriginHeads, running_updates::RunningUpdates,
    validations::Validations,
};
use crate::{
    config::NodeConfig,
    core::router::{CopyRateLimiter, PeerStats, RetryBudget, SeenVersions, Sought},
    key::Key,
    util::{fair_semaphore::FairSemaphore, published::Published},
};

/// Requests that wait while a fetch makes progress. Further ones wait for `request_patience` only:
/// each takes a stream to the node that fetches, and a connection has 1,024.
const LONG_WAITS_MAX: usize = 256;

/// The statistics and the limits of routing.
#[derive(Debug)]
pub(crate) struct Routing {
    /// The latency and failures of each peer.
    pub(crate) peer_stats: Published<PeerStats>,
    pub(crate) retry_budget: RetryBudget,
    /// The rate limit for copies that no client waits for.
    pub(crate) copy_rate: Arc<CopyRateLimiter>,
    /// HEAD requests to origins.
    pub(crate) origin_heads: OriginHeads,
    /// Requests that wait while a fetch makes progress. No key has all of them.
    pub(crate) long_waits: FairSemaphore<Key>,
    /// The updates that run here, and their progress.
    pub(crate) running_updates: RunningUpdates,
    /// The versions that clients got last.
    pub(crate) seen: SeenVersions,
    /// What origins lack.
    pub(crate) sought: Sought,
    /// Equal requests of clients for what other nodes have.
    pub(crate) coalescer: RequestCoalescer,
    /// What happened to requests and fetches, in numbers.
    pub(crate) counts: Counts,
    pub(crate) validations: Validations,
}

impl Routing {
    pub(crate) fn new(config: &NodeConfig) -> Self {
        Self {
            peer_stats: Published::new(PeerStats::default()),
            retry_budget: RetryBudget::default(),
            copy_rate: Arc::new(CopyRateLimiter::new(config.repair_bytes_per_second)),
            origin_heads: OriginHeads::default(),
            long_waits: FairSemaphore::new(LONG_WAITS_MAX),
            running_updates: RunningUpdates::default(),
            seen: SeenVersions::default(),
            sought: Sought::default(),
            coalescer: RequestCoalescer::default(),
            counts: Counts::default(),
            validations: Validations::default(),
        }
    }
}
