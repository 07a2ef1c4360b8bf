//! A write-ahead log with group commit, so that all records of a moment share one sync.
//!
//! ```text
//!   put:         queue --> the first waiter commits the whole queue to the active segment
//!   checkpoint:  seal the active segment --> sync the records' own files --> delete the segment
//! ```
//!
//! Invariants:
//! - Each acknowledged record is in a synced segment, or its own file is synced.
//! - A record is deleted only while no segment has it. So there are no tombstones, and deletion works on a full disk.
//! - Nothing is appended after a failed commit, because recovery stops at a torn frame.
//! - After a failed checkpoint the files are rewritten from memory, because the kernel may have dropped their pages.

use std::{
    io, mem,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use tokio::sync::{Mutex as AsyncMutex, oneshot};

use super::{
    record,
    segment::{self, Records},
};
use crate::{fs::ignore_missing, key::Key, providers::key_store::KeyStore, util::memory};

/// A checkpoint starts in the background when a segment reaches this age or size.
const CHECKPOINT_AGE: Duration = Duration::from_secs(5);
const CHECKPOINT_BYTES: usize = 24 << 20;
/// At this size, commits wait for the checkpoint. Two segments can be in memory and on disk.
const SEGMENT_BYTES_MAX: usize = 32 << 20;

/// Writes and deletes records. Callers must lock the key, and must not be cancelled.
#[derive(Debug)]
pub(super) struct Journal {
    store: Arc<KeyStore>,
    state: Mutex<State>,
    /// Held during a checkpoint. Taken before `committing`.
    checkpointing: AsyncMutex<()>,
    /// Held while the active segment is written or sealed.
    committing: AsyncMutex<()>,
}

#[derive(Debug, Default)]
struct State {
    is_enabled: bool,
    queue: Vec<Put>,
    active: Segment,
    /// The segment of a running or failed checkpoint.
    sealed: Option<Arc<Segment>>,
}

/// A record with its path, and where to send the result.
type Put = ((PathBuf, Bytes), oneshot::Sender<io::Result<()>>);

#[derive(Debug, Default)]
struct Segment {
    number: u64,
    /// The acknowledged records.
    records: Records,
    bytes: u64,
    /// Whether a commit failed. The file may then have a torn frame, or records that were not acknowledged.
    has_failed: bool,
}

impl Segment {
    fn is_closed(&self) -> bool {
        self.has_failed || self.bytes >= memory::scaled(SEGMENT_BYTES_MAX) as u64
    }

    fn may_contain(&self, path: &Path) -> bool {
        self.has_failed || self.records.contains_key(path)
    }
}

impl State {
    fn segments(&self) -> impl Iterator<Item = &Segment> {
        self.sealed.as_deref().into_iter().chain([&self.active])
    }
}

impl Journal {
    /// Opens the journal and replays it. In a store of an earlier release it stays disabled, to allow a rollback. Blocks.
    pub(super) fn open(store: Arc<KeyStore>) -> io::Result<Self> {
        let folder = segment::folder(&store);
        let is_enabled = store.durable.exists(&folder)? || store.is_new()?;
        if is_enabled {
            store.durable.create_folder(&folder)?;
            segment::recover(&store)?;
        }
        let state = Mutex::new(State { is_enabled, ..State::default() });
        Ok(Self { store, state, checkpointing: AsyncMutex::default(), committing: AsyncMutex::default() })
    }

    /// Returns whether records may be written.
    pub(super) fn is_enabled(&self) -> bool {
        self.state().is_enabled
    }

    /// Allows records from now on, also after a restart.
    pub(super) async fn enable(&self) -> io::Result<()> {
        if !self.is_enabled() {
            let folder = segment::folder(&self.store);
            self.store.durable.run(move |durable| durable.create_folder(&folder)).await?;
            self.state().is_enabled = true;
        }
        Ok(())
    }

    /// Returns the space that a checkpoint would free.
    pub(super) fn bytes(&self) -> u64 {
        self.state().segments().map(|segment| segment.bytes).sum()
    }

    /// Frees the journal's space now.
    pub(super) async fn reclaim(&self) -> io::Result<()> {
        self.checkpoint(|segment| segment.bytes > 0).await
    }

    /// Atomically and durably creates or replaces the record of `key`.
    pub(super) async fn put(self: &Arc<Self>, key: &Key, record: Bytes) -> io::Result<()> {
        let result = match self.try_put(key, record.clone()).await {
            // The failure closed the segment, so the retry first reclaims its space.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => self.try_put(key, record).await,
            result => result,
        };
        if result.is_err() {
            // The record may be logged, and a restart should not apply it. If this fails too, the background task retries.
            let _ = self.checkpoint(|segment| segment.has_failed).await;
        }
        result
    }

    async fn try_put(self: &Arc<Self>, key: &Key, record: Bytes) -> io::Result<()> {
        let path = record::path_of(&self.store, key);
        let (reply, mut result) = oneshot::channel();
        self.state().queue.push(((path, record), reply));
        loop {
            let committing = tokio::select! {
                biased;
                result = &mut result => return result.map_err(io::Error::other)?,
                committing = self.committing.lock() => committing,
            };
            if !self.state().active.is_closed() {
                self.commit_queue().await;
                continue;
            }
            drop(committing);
            if let Err(error) = self.checkpoint(Segment::is_closed).await {
                for (_, reply) in self.state().queue.drain(..) {
                    let _ = reply.send(Err(segment::duplicate(&error)));
                }
            }
        }
    }

    /// Requires `committing`.
    async fn commit_queue(self: &Arc<Self>) {
        let (records, replies): (Vec<_>, Vec<_>) = self.state().queue.drain(..).unzip();
        if records.is_empty() {
            return;
        }
        let store = self.store.clone();
        let file = self.path_of(&self.state().active);
        let committed = self.store.durable.run(move |_| Ok((segment::commit(&store, &file, &records), records))).await;
        let active = &mut self.state().active;
        let before = active.bytes;
        active.has_failed |= committed.is_err();
        let (results, records) = committed.unwrap_or_default();
        for ((result, (path, record)), reply) in results.into_iter().zip(records).zip(replies) {
            active.has_failed |= result.is_err();
            if result.is_ok() {
                active.bytes += record.len() as u64;
                active.records.insert(path, record);
            }
            let _ = reply.send(result);
        }
        let checkpoint_bytes = memory::scaled(CHECKPOINT_BYTES) as u64;
        if before < checkpoint_bytes && active.bytes >= checkpoint_bytes {
            self.schedule_checkpoint(active.number, Duration::ZERO);
        } else if before == 0 {
            self.schedule_checkpoint(active.number, CHECKPOINT_AGE);
        }
    }

    /// Durably deletes the record of `key`, if there is one.
    pub(super) async fn remove(&self, key: &Key) -> io::Result<()> {
        let path = record::path_of(&self.store, key);
        self.checkpoint(|segment| segment.may_contain(&path)).await?;
        let removed = self.store.durable.run(move |durable| {
            // An earlier attempt may have ended between these two steps.
            ignore_missing(durable.system().remove_file(&path))?;
            durable.sync(path.parent().expect("a record is in a shard"))
        });
        ignore_missing(removed.await)
    }

    /// Retires segment `number` after `delay`, and retries until that succeeds or the journal is dropped.
    fn schedule_checkpoint(self: &Arc<Self>, number: u64, mut delay: Duration) {
        let journal = Arc::downgrade(self);
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(mem::replace(&mut delay, CHECKPOINT_AGE)).await;
                let Some(journal) = journal.upgrade() else { return };
                let Err(error) = journal.checkpoint(|segment| segment.number == number).await else { return };
                tracing::warn!(%error, "cannot sync recently cached files; they stay in the journal");
            }
        });
    }

    /// Retires the current segments for which `is_due` holds, and any older one.
    async fn checkpoint(&self, is_due: impl Fn(&Segment) -> bool) -> io::Result<()> {
        if !self.state().segments().any(&is_due) {
            return Ok(());
        }
        let _checkpointing = self.checkpointing.lock().await;
        let failed = self.state().sealed.clone();
        if let Some(failed) = failed {
            self.restore(&failed).await?;
            self.retire(failed).await?;
        }
        if is_due(&self.state().active) {
            self.retire(self.seal().await).await?;
        }
        Ok(())
    }

    async fn seal(&self) -> Arc<Segment> {
        let _committing = self.committing.lock().await;
        let mut state = self.state();
        let next = Segment { number: state.active.number + 1, ..Segment::default() };
        let sealed = Arc::new(mem::replace(&mut state.active, next));
        state.sealed.insert(sealed).clone()
    }

    async fn retire(&self, sealed: Arc<Segment>) -> io::Result<()> {
        let store = self.store.clone();
        let file = self.path_of(&sealed);
        self.store.durable.run(move |_| segment::retire(&store, &[file], &sealed.records)).await?;
        self.state().sealed = None;
        Ok(())
    }

    /// Rewrites the records of `failed` that have not been replaced since.
    async fn restore(&self, failed: &Segment) -> io::Result<()> {
        let _committing = self.committing.lock().await;
        let store = self.store.clone();
        let mut records = failed.records.clone();
        records.retain(|path, _| !self.state().active.records.contains_key(path));
        let restore = move |_: &_| records.iter().try_for_each(|(path, record)| segment::restore(&store, path, record));
        self.store.durable.run(restore).await
    }

    fn path_of(&self, segment: &Segment) -> PathBuf {
        segment::folder(&self.store).join(format!("{:016x}-{}", segment.number, self.store.run_id()))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no panic under this lock")
    }
}
