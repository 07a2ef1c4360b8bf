//! Background work on the blocks of large files.

use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard},
};

use bytes::Bytes;
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::{
    key::Key,
    provider::BlockMap,
    util::{single_flight::SingleFlight, ttl_map::TtlMap},
};

/// Concurrent prefetches. Each takes one of the 1,024 streams to the block's leader.
const PREFETCHES_MAX: usize = 256;
const BUFFERS_MAX: usize = 16;
const COMPLETE_FILES_MAX: usize = 1_024;
const CHECKSUM_LISTS_MAX: usize = 256;
/// The backlog of changes at which updates wait.
const CHANGES_MAX: usize = 1_024;

/// An update that affects the blocks of a file.
#[derive(Debug)]
pub(crate) enum FileChange {
    /// A file is pinned or awaits a refill, and may lack blocks.
    NeedsBlocks(Key),
    /// A file that was stored whole has a new version in blocks.
    Split(Key),
    /// The origin has replaced this version, so its blocks are garbage.
    Replaced(BlockMap),
    /// These blocks are corrupt. `forgotten` is dropped when no node serves them any more.
    Corrupt { file: Key, blocks: Vec<Key>, forgotten: oneshot::Sender<()> },
}

/// The running prefetches, and the changes that await `operations::blocks`.
#[derive(Debug)]
pub(crate) struct BlockWork {
    /// The running verifications, by file.
    pub(crate) verifications: SingleFlight<Key, Result<(), String>>,
    /// Limits the blocks that are being read into memory, to be compared with their checksums.
    pub(crate) buffers: Semaphore,
    checksums: Mutex<TtlMap<Key, Bytes>>,
    complete: Mutex<TtlMap<Key, BlockMap>>,
    prefetches: Mutex<BTreeSet<Key>>,
    sender: mpsc::Sender<FileChange>,
    receiver: tokio::sync::Mutex<mpsc::Receiver<FileChange>>,
}

impl Default for BlockWork {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(CHANGES_MAX);
        Self {
            verifications: SingleFlight::default(),
            buffers: Semaphore::new(BUFFERS_MAX),
            checksums: TtlMap::new(CHECKSUM_LISTS_MAX).into(),
            complete: TtlMap::new(COMPLETE_FILES_MAX).into(),
            prefetches: Mutex::default(),
            sender,
            receiver: receiver.into(),
        }
    }
}

impl BlockWork {
    /// Registers a prefetch. Returns false if `block` has one already, or if too many are running.
    pub(crate) fn start_prefetch(&self, block: &Key) -> bool {
        let mut running = self.prefetches();
        running.len() < PREFETCHES_MAX && running.insert(block.clone())
    }

    pub(crate) fn is_prefetching(&self, block: &Key) -> bool {
        self.prefetches().contains(block)
    }

    pub(crate) fn finish_prefetch(&self, block: &Key) {
        self.prefetches().remove(block);
    }

    pub(crate) async fn report(&self, change: FileChange) {
        self.sender.send(change).await.expect("the receiver lives as long as the sender");
    }

    /// Reports a change that will be noticed again if the backlog is full.
    pub(crate) fn try_report(&self, change: FileChange) {
        let _ = self.sender.try_send(change);
    }

    /// Returns the files that had all their blocks a moment ago.
    pub(crate) fn complete(&self) -> MutexGuard<'_, TtlMap<Key, BlockMap>> {
        self.complete.lock().expect("no panic under this lock")
    }

    /// Waits for the next change. Cancel safe.
    pub(crate) async fn next_change(&self) -> FileChange {
        self.receiver.lock().await.recv().await.expect("the sender lives as long as the receiver")
    }

    /// Returns the checksums of the files that were read recently.
    pub(crate) fn checksums(&self) -> MutexGuard<'_, TtlMap<Key, Bytes>> {
        self.checksums.lock().expect("no panic under this lock")
    }

    /// Forgets corrupt blocks, and waits for that.
    pub(crate) async fn discard(&self, file: Key, blocks: Vec<Key>) {
        let (forgotten, done) = oneshot::channel();
        self.report(FileChange::Corrupt { file, blocks, forgotten }).await;
        let _ = done.await;
    }

    fn prefetches(&self) -> MutexGuard<'_, BTreeSet<Key>> {
        self.prefetches.lock().expect("no panic under this lock")
    }
}
