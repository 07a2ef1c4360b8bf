//! Tracks how far running downloads have come, to decide which ranges are requested ahead of them.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
};

use futures::{StreamExt, TryStreamExt};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::content::Content;
use crate::{key::Key, provider::Block};

/// A range that starts within this distance of the download waits for it.
const NEAR_BYTES: u64 = 64 << 10;
/// Concurrent late ranges. Further ones wait for their downloads.
const LATE_RANGES_MAX: usize = 32;

/// The running downloads whose origin serves ranges, by object name.
pub(super) struct Downloads {
    running: Mutex<BTreeMap<Key, Weak<Download>>>,
    permits: Arc<Semaphore>,
}

pub(super) struct Download {
    /// What is downloaded, which may be the whole file.
    pub(super) extent: Block,
    received: AtomicU64,
    /// Set when a range request has failed, so that the origin gets no more.
    has_failed: AtomicBool,
}

impl Default for Downloads {
    fn default() -> Self {
        Self { running: Mutex::default(), permits: Arc::new(Semaphore::new(LATE_RANGES_MAX)) }
    }
}

impl Downloads {
    /// Tracks the progress of `content` until it is dropped.
    pub(super) fn track(&self, name: &Key, extent: Block, content: Content) -> Content {
        if extent.range.end - extent.range.start <= NEAR_BYTES {
            return content;
        }
        let download = Arc::new(Download { extent, received: 0.into(), has_failed: false.into() });
        let mut running = self.running();
        running.retain(|_, other| other.strong_count() > 0);
        running.insert(name.clone(), Arc::downgrade(&download));
        let bytes = content.bytes.inspect_ok(move |chunk| {
            download.received.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        });
        Content { bytes: bytes.boxed(), ..content }
    }

    pub(super) fn find(&self, name: &Key) -> Option<Arc<Download>> {
        self.running().get(name)?.upgrade()
    }

    /// Takes the permit for one late range.
    pub(super) fn try_acquire(&self) -> Option<OwnedSemaphorePermit> {
        self.permits.clone().try_acquire_owned().ok()
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<Key, Weak<Download>>> {
        self.running.lock().expect("no panic under this lock")
    }
}

impl Download {
    /// Returns whether a range that starts at `offset` should be requested by itself.
    pub(super) fn should_overtake(&self, offset: u64) -> bool {
        offset > self.received.load(Ordering::Relaxed) + NEAR_BYTES && !self.has_failed.load(Ordering::Relaxed)
    }

    pub(super) fn record_failed_range(&self) {
        self.has_failed.store(true, Ordering::Relaxed);
    }
}
