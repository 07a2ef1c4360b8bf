//! The state that all requests share while they are routed.

use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use tokio::sync::Semaphore;

use super::{
    batched_exports::BatchedExports,
    blocks::BlockWork,
    coalescer::RequestCoalescer,
    context::Context,
    counts::Counts,
    fallbacks::Fallbacks,
    missed_updates::MissedUpdates,
    origins::{Origins, tiers::Tiers},
    pending_fetches::SavedFetches,
    running_updates::RunningUpdates,
    suspicions::Suspicions,
    validations::Validations,
    wanted_parts::WantedParts,
};
use crate::{
    core::router::{CopyRateLimiter, PeerStats, RetryBudget, SeenVersions},
    key::Key,
    provider::tier::NodeId,
    util::{fair_semaphore::FairSemaphore, memory, published::Published, ttl_map::TtlMap},
};

/// Requests that wait while a fetch makes progress. Further ones wait for `request_timeout` only:
/// each takes a stream to the node that fetches, and a connection has 1,024.
const LONG_WAITS_MAX: usize = 256;
/// Concurrent relayed downloads, each with a spool file and perhaps a connection. Further ones wait.
const RELAYS_MAX: usize = 128;
const DERIVED_BYTES_MAX: usize = 32 << 20;
/// Concurrent HEAD requests to origins, as many as one origin gets of the small lane. Further ones fetch their key.
const ORIGIN_HEADS_MAX: usize = 128;

/// The statistics and the limits of routing.
#[derive(Debug)]
pub(crate) struct Routing {
    /// The latency and failures of each peer.
    pub(crate) peer_stats: Published<PeerStats>,
    pub(crate) retry_budget: RetryBudget,
    /// The rate limit for copies that no client waits for.
    pub(crate) copy_rate: Arc<CopyRateLimiter>,
    pub(crate) batched_exports: BatchedExports,
    pub(crate) origins: Origins,
    /// Limits concurrent HEAD requests to origins.
    pub(crate) origin_heads: Arc<Semaphore>,
    pub(crate) suspicions: Suspicions,
    /// Requests that wait while a fetch makes progress. No key has all of them.
    pub(crate) long_waits: FairSemaphore<Key>,
    /// The updates that run here, and their progress.
    pub(crate) running_updates: RunningUpdates,
    /// The parts of keys that requests are waiting for.
    pub(crate) wanted_parts: WantedParts,
    pub(crate) blocks: BlockWork,
    /// The versions that clients got last.
    pub(crate) seen: SeenVersions,
    /// Equal requests of clients for what other nodes have.
    pub(crate) coalescer: RequestCoalescer,
    /// What happened to requests and fetches, in numbers.
    pub(crate) counts: Counts,
    pub(crate) validations: Validations,
    pub(crate) fallbacks: Fallbacks,
    pub(crate) tiers: Tiers,
    pub(crate) missed_updates: MissedUpdates,
    pub(crate) pending_fetches: Arc<SavedFetches>,
    /// The downloads that are relayed from origins. No key has all of them.
    pub(crate) relays: FairSemaphore<Key>,
    derived: Mutex<TtlMap<Key, Bytes>>,
}

impl Routing {
    /// Returns the derived objects that wait for the job that stores them.
    pub(crate) fn derived(&self) -> MutexGuard<'_, TtlMap<Key, Bytes>> {
        self.derived.lock().expect("no panic under this lock")
    }

    pub(crate) fn new(context: &Arc<Context>) -> Self {
        Self {
            peer_stats: Published::new(PeerStats::default()),
            retry_budget: RetryBudget::default(),
            copy_rate: Arc::new(CopyRateLimiter::new(context.config.repair_bytes_per_second)),
            batched_exports: BatchedExports::default(),
            origins: Origins::new(context.clone()),
            origin_heads: Semaphore::new(ORIGIN_HEADS_MAX).into(),
            suspicions: Suspicions::default(),
            long_waits: FairSemaphore::new(LONG_WAITS_MAX),
            running_updates: RunningUpdates::default(),
            wanted_parts: WantedParts::default(),
            blocks: BlockWork::default(),
            seen: SeenVersions::default(),
            coalescer: RequestCoalescer::default(),
            counts: Counts::default(),
            validations: Validations::default(),
            fallbacks: Fallbacks::default(),
            derived: TtlMap::new(memory::scaled(DERIVED_BYTES_MAX)).into(),
            missed_updates: MissedUpdates::new(context.clone()),
            pending_fetches: Arc::new(SavedFetches::new(context.clone())),
            relays: FairSemaphore::new(RELAYS_MAX),
            tiers: Tiers::new(NodeId(context.world.seed())),
        }
    }
}
