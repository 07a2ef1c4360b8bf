//! Limits what the running deliveries of one type use: their handlers, and the memory of what they have read.

use tokio::sync::{Mutex, Semaphore, SemaphorePermit};

use crate::core::app::deliveries::{Lane, failing_share};

/// Each read may return the largest message, so this bounds the memory of the replies.
const READS_MAX: usize = 256;
/// The bodies that the deliveries hold, beside those that are too small to count.
const BODY_BYTES_MAX: usize = 64 << 20;

pub(super) struct Quotas {
    /// `None` unless the type has a limit.
    pub(super) handlers: Option<Quota>,
    pub(super) reads: Quota,
    pub(super) body_bytes: Quota,
}

/// A semaphore at which the lanes take turns, and of which failing actors get only their share.
pub(super) struct Quota {
    all: Semaphore,
    failing: Semaphore,
    /// Each lets one delivery of its lane wait for `all`.
    gates: [Mutex<()>; 3],
    /// A larger amount would never be granted.
    amount_max: usize,
}

/// Returns its amount when it is dropped.
pub(super) struct Permit<'a> {
    _all: SemaphorePermit<'a>,
    _failing: SemaphorePermit<'a>,
}

impl Quotas {
    pub(super) fn new(handlers_max: Option<usize>) -> Self {
        Self {
            handlers: handlers_max.map(Quota::new),
            reads: Quota::new(READS_MAX),
            body_bytes: Quota::new(BODY_BYTES_MAX),
        }
    }
}

impl Quota {
    fn new(limit: usize) -> Self {
        let limit = limit.min(Semaphore::MAX_PERMITS).min(u32::MAX as usize);
        let share = failing_share(limit);
        Self {
            all: Semaphore::new(limit),
            failing: Semaphore::new(share),
            gates: Default::default(),
            amount_max: share,
        }
    }

    /// Waits for `amount`. Cancel safe.
    pub(super) async fn acquire(&self, lane: Lane, amount: usize) -> Permit<'_> {
        const OPEN: &str = "the semaphore is never closed";
        if let Some(permit) = self.try_acquire(lane, amount) {
            return permit;
        }
        let (all, failing) = self.amounts(lane, amount);
        let failing = self.failing.acquire_many(failing).await.expect(OPEN);
        let _gate = self.gates[lane as usize].lock().await;
        Permit { _all: self.all.acquire_many(all).await.expect(OPEN), _failing: failing }
    }

    /// Takes `amount` if it is free, and no other delivery waits.
    pub(super) fn try_acquire(&self, lane: Lane, amount: usize) -> Option<Permit<'_>> {
        let (all, failing) = self.amounts(lane, amount);
        let failing = self.failing.try_acquire_many(failing).ok()?;
        let _gate = self.gates[lane as usize].try_lock().ok()?;
        Some(Permit { _all: self.all.try_acquire_many(all).ok()?, _failing: failing })
    }

    pub(super) fn is_used_up(&self) -> bool {
        self.all.available_permits() == 0
    }

    fn amounts(&self, lane: Lane, amount: usize) -> (u32, u32) {
        let amount = amount.min(self.amount_max) as u32;
        (amount, if lane == Lane::Retries { amount } else { 0 })
    }
}
