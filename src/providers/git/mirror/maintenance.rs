//! The queue of mirrors that wait for maintenance, and its limits.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use tokio::{sync::Semaphore, time::Instant};
use tokio_util::sync::CancellationToken;

use super::activity::lock;
use crate::{key::Key, util::ttl_map::TtlMap};

/// The backoff after indexing has failed. It is long because each attempt is expensive.
const FAILURE_BACKOFF: Duration = Duration::from_secs(24 * 60 * 60);
/// Mirrors whose failure is remembered.
const FAILURES_MAX: usize = 4_096;
/// Mirrors whose cheap steps run at once.
const LIGHT_MAX: usize = 4;

/// The running and queued maintenance of all mirrors.
pub(crate) struct Maintenance {
    /// The mirrors that have a task, each with the cause of its next run.
    scheduled: Mutex<BTreeMap<Key, Option<Cause>>>,
    pub(super) light: Semaphore,
    /// For steps that read a whole history.
    pub(super) heavy: Semaphore,
    failed: Mutex<TtlMap<Key, (), Instant>>,
    pub(super) stop: CancellationToken,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// The mirror was found on disk. Nothing is pruned, because the origin may be unable to send it again.
    Found,
    Updated,
}

impl Maintenance {
    pub(crate) fn new(stop: CancellationToken) -> Self {
        Self {
            scheduled: Mutex::default(),
            light: Semaphore::new(LIGHT_MAX),
            heavy: Semaphore::new(1),
            failed: TtlMap::new(FAILURES_MAX).into(),
            stop,
        }
    }

    pub(crate) fn is_running(&self, key: &Key) -> bool {
        lock(&self.scheduled).contains_key(key)
    }

    /// Returns the number of mirrors with running or queued maintenance.
    pub(crate) fn backlog(&self) -> usize {
        lock(&self.scheduled).len()
    }

    /// Queues a run. Returns whether `key` needs a task for it.
    pub(super) fn enqueue(&self, key: &Key, cause: Cause) -> bool {
        let mut scheduled = lock(&self.scheduled);
        let queued = scheduled.get(key).copied().flatten();
        scheduled.insert(key.clone(), queued.max(Some(cause))).is_none()
    }

    pub(super) fn has_failed(&self, key: &Key) -> bool {
        lock(&self.failed).get(key, Instant::now()).is_some()
    }

    pub(super) fn record_failure(&self, key: &Key) {
        lock(&self.failed).insert(key.clone(), (), Instant::now(), FAILURE_BACKOFF);
    }

    /// Returns the cause of the next run, or ends the task of `key`.
    pub(super) fn next(&self, key: &Key) -> Option<Cause> {
        let mut scheduled = lock(&self.scheduled);
        let cause = scheduled.get_mut(key)?.take();
        if cause.is_none() {
            scheduled.remove(key);
        }
        cause
    }
}
