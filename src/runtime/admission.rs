//! Concurrency limits for the work that peers request. No single peer can exhaust them.

use tokio::sync::Semaphore;

use crate::{key::NodeName, util::fair_semaphore::FairSemaphore};

/// Concurrent client requests from peers, and concurrent exports. Further ones are refused and go to another holder.
const PEER_REQUESTS_MAX: usize = 1024;
const PEER_EXPORTS_MAX: usize = 256;
/// Concurrent requests that are served from a running fetch. Each lasts as long as the origin takes.
const PEER_PARTS_MAX: usize = 256;
/// Concurrent calls to actors and caches. They may wait for each other, so this is far above the limit for calls to actors.
const PEER_SERVICE_CALLS_MAX: usize = 1 << 19;
/// Intents of peers that wait for the disk; further ones are refused, and pulled later.
const PEER_INTENTS_MAX: usize = 256;
/// Concurrent calls of `Provider::describe`, each of which may run a program.
pub(crate) const DESCRIBING_MAX: usize = 4;

/// The semaphores for peers' requests. A permit is held until the response body ends.
#[derive(Debug)]
pub(crate) struct Admission {
    pub(crate) requests: FairSemaphore<NodeName>,
    /// For peers that copy a key.
    pub(crate) exports: FairSemaphore<NodeName>,
    /// For requests that are served from a running fetch.
    pub(crate) parts: FairSemaphore<NodeName>,
    /// For calls to actors and caches.
    pub(crate) services: FairSemaphore<NodeName>,
    pub(crate) describing: Semaphore,
    /// For writes of intents.
    pub(crate) intents: Semaphore,
}

impl Default for Admission {
    fn default() -> Self {
        Self {
            requests: FairSemaphore::new(PEER_REQUESTS_MAX),
            exports: FairSemaphore::new(PEER_EXPORTS_MAX),
            parts: FairSemaphore::new(PEER_PARTS_MAX),
            services: FairSemaphore::new(PEER_SERVICE_CALLS_MAX),
            describing: Semaphore::new(DESCRIBING_MAX),
            intents: Semaphore::new(PEER_INTENTS_MAX),
        }
    }
}

impl Admission {
    /// Returns the number of peers' requests in progress.
    pub(crate) fn taken(&self) -> usize {
        [&self.requests, &self.exports, &self.parts, &self.services].iter().map(|places| places.taken()).sum()
    }
}
