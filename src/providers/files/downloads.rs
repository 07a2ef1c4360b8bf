//! Tracks how far running downloads have come, to decide which ranges are requested ahead of them.

use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::{StreamExt, TryStreamExt};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout},
};

use super::content::Content;
use crate::{key::Key, provider::Block};

/// A range that starts within this distance of the download waits for it.
const NEAR_BYTES: u64 = 64 << 10;
/// Concurrent late ranges. Further ones wait for their downloads.
const LATE_RANGES_MAX: usize = 32;
/// The origin sends late ranges twice. Further ones wait once they add up to 1/N of a download.
const LATE_SHARE: u64 = 8;
/// How long a range waits for the headers of a download before it is requested in parallel.
const HEADERS_WAIT: Duration = Duration::from_millis(100);
/// How long a stub waits for such a range.
const FIRST_RANGE_WAIT: Duration = Duration::from_secs(1);

/// The running downloads whose origin serves ranges, by object name.
pub(super) struct Downloads {
    running: Mutex<BTreeMap<Key, Weak<Download>>>,
    opening: Mutex<BTreeMap<Key, Weak<Opening>>>,
    permits: Arc<Semaphore>,
}

/// A download that is waiting for the origin's headers. One range may be requested meanwhile.
pub(super) struct Opening {
    since: Instant,
    /// Has one permit, which that range holds.
    range: Arc<Semaphore>,
}

pub(super) struct Download {
    /// What is downloaded, which may be the whole file.
    pub(super) extent: Block,
    pub(super) has_digest: bool,
    received: AtomicU64,
    late_bytes: AtomicU64,
    /// Set when a range request has failed, so that the origin gets no more.
    has_failed: AtomicBool,
}

impl Default for Downloads {
    fn default() -> Self {
        Self {
            running: Mutex::default(),
            opening: Mutex::default(),
            permits: Arc::new(Semaphore::new(LATE_RANGES_MAX)),
        }
    }
}

impl Downloads {
    /// Registers a request for `name` until the result is dropped.
    pub(super) fn open(&self, name: &Key) -> Arc<Opening> {
        let opening = Arc::new(Opening { since: Instant::now(), range: Arc::new(Semaphore::new(1)) });
        register(&self.opening, name, &opening);
        opening
    }

    /// Takes the only permit for a range of `name`, if its headers are slow to arrive.
    pub(super) fn try_acquire_first(&self, name: &Key) -> Option<OwnedSemaphorePermit> {
        let mut all = lock(&self.opening);
        let opening = all.get(name)?.upgrade().filter(|opening| opening.since.elapsed() >= HEADERS_WAIT)?;
        all.remove(name);
        opening.range.clone().try_acquire_owned().ok()
    }

    /// Tracks the progress of `content` until it is dropped.
    pub(super) fn track(&self, name: &Key, extent: Block, content: Content) -> Content {
        if extent.range.end - extent.range.start <= NEAR_BYTES {
            return content;
        }
        let download = Arc::new(Download {
            extent,
            has_digest: content.representation.digest.is_some(),
            received: 0.into(),
            late_bytes: 0.into(),
            has_failed: false.into(),
        });
        register(&self.running, name, &download);
        let bytes = content.bytes.inspect_ok(move |chunk| {
            download.received.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        });
        Content { bytes: bytes.boxed(), ..content }
    }

    pub(super) fn find(&self, name: &Key) -> Option<Arc<Download>> {
        lock(&self.running).get(name)?.upgrade()
    }

    /// Takes the permit for one late range.
    pub(super) fn try_acquire(&self) -> Option<OwnedSemaphorePermit> {
        self.permits.clone().try_acquire_owned().ok()
    }
}

impl Opening {
    /// Waits until the parallel range, if any, has been sent. The end of the update would cancel it.
    pub(super) async fn finish_range(&self) {
        let _ = timeout(FIRST_RANGE_WAIT, self.range.acquire()).await;
    }
}

impl Download {
    /// Returns whether `range` should be requested by itself, and if so counts it.
    pub(super) fn try_overtake(&self, range: &Range<u64>) -> bool {
        let budget = (self.extent.range.end - self.extent.range.start) / LATE_SHARE;
        let spend = |spent: u64| (spent < budget).then(|| spent + (range.end - range.start));
        range.start > self.received.load(Ordering::Relaxed) + NEAR_BYTES
            && !self.has_failed.load(Ordering::Relaxed)
            && self.late_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, spend).is_ok()
    }

    pub(super) fn record_failed_range(&self) {
        self.has_failed.store(true, Ordering::Relaxed);
    }
}

fn register<T>(all: &Mutex<BTreeMap<Key, Weak<T>>>, name: &Key, entry: &Arc<T>) {
    let mut all = lock(all);
    all.retain(|_, other| other.strong_count() > 0);
    all.insert(name.clone(), Arc::downgrade(entry));
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("no panic under this lock")
}
