//! A response that many clients read while it is written: recent chunks from memory, older ones from a file.
//!
//! The file is unlinked, so a crash leaves nothing behind. If the disk is full, chunks stay in memory until all readers
//! have them, and the slowest reader applies backpressure.

use std::{
    io,
    ops::Range,
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, stream};
use http::Response;
use http_body::Frame;
use http_body_util::StreamBody;
use tokio::sync::{Notify, watch};

use crate::{
    fs::{Durable, FileReader, FileStream},
    provider::{Body, BoxError, ServeError, body},
};

/// The memory buffer for the slowest reader when the disk is full.
const HELD_BYTES_MAX: u64 = 1 << 20;
/// The file is flushed when this multiple of the in-memory limit is pending.
const FLUSH_FACTOR: u64 = 4;
/// How often a blocked writer checks whether a reader has left.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Where a chunk is stored.
#[derive(Debug, Clone)]
enum Location {
    Memory(Bytes),
    Disk,
    /// Discarded after all readers had it.
    Gone,
}

#[derive(Debug, Clone)]
struct Chunk {
    location: Location,
    /// The offset of its end.
    end: u64,
    checksum: u32,
}

#[derive(Debug, Default)]
struct State {
    head: Option<Result<Response<()>, ServeError>>,
    chunks: Vec<Chunk>,
    file: Option<FileReader>,
    /// Whether any chunk was discarded.
    is_partial: bool,
    end: Option<Result<(), String>>,
}

impl State {
    fn length(&self) -> u64 {
        self.chunks.last().map_or(0, |chunk| chunk.end)
    }
}

/// The disk budget of responses in progress.
#[derive(Debug)]
pub(super) struct Space {
    pub(super) limit: AtomicU64,
    taken: AtomicU64,
}

impl Space {
    pub(super) fn new(limit: u64) -> Self {
        Self { limit: limit.into(), taken: AtomicU64::new(0) }
    }

    fn take(&self, bytes: u64) -> io::Result<()> {
        if self.taken.fetch_add(bytes, Ordering::Relaxed) + bytes <= self.limit.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.taken.fetch_sub(bytes, Ordering::Relaxed);
        Err(io::ErrorKind::QuotaExceeded.into())
    }
}

/// The state of a response's spool file.
#[derive(Debug)]
enum Disk {
    /// No file yet: small responses stay in memory.
    Unused,
    /// The file, and the number of chunks written to it.
    File(FileStream, usize),
    /// No further writes are possible.
    Full,
}

/// The writing end.
#[derive(Debug)]
pub(super) struct Writer {
    state: watch::Sender<State>,
    /// Set by a reader that finds a corrupt chunk.
    is_damaged: Arc<AtomicBool>,
    /// The index of each reader's next chunk.
    positions: Mutex<Vec<Weak<AtomicUsize>>>,
    /// Signals that a reader has advanced.
    moved: Arc<Notify>,
    durable: Durable,
    path: PathBuf,
    /// The size above which a response goes to a file.
    in_memory_max: u64,
    disk: tokio::sync::Mutex<Disk>,
    space: Arc<Space>,
    /// This writer's share of that budget.
    taken: AtomicU64,
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.space.taken.fetch_sub(*self.taken.get_mut(), Ordering::Relaxed);
    }
}

impl Writer {
    /// Creates a writer that spools to `path` once the response exceeds `in_memory_max`.
    pub(super) fn new(durable: &Durable, path: PathBuf, in_memory_max: u64, space: Arc<Space>) -> Self {
        let (state, positions, is_damaged, moved) = Default::default();
        let disk = Disk::Unused.into();
        let taken = AtomicU64::new(0);
        Self { state, is_damaged, positions, moved, durable: durable.clone(), path, in_memory_max, disk, space, taken }
    }

    /// Returns a new reader, if the whole response is still available.
    pub(super) fn reader(&self) -> Option<Reader> {
        let mut positions = self.positions();
        if self.state.borrow().is_partial || self.is_damaged.load(Ordering::Acquire) {
            return None;
        }
        let next = Arc::new(AtomicUsize::new(0));
        positions.push(Arc::downgrade(&next));
        let state = self.state.subscribe();
        let is_damaged = self.is_damaged.clone();
        let moved = self.moved.clone();
        Some(Reader { state, next, is_damaged, moved })
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.state.is_closed()
    }

    /// Waits until there is no reader. Cancel safe.
    pub(super) async fn abandoned(&self) {
        self.state.closed().await;
    }

    /// Publishes the response head or an error.
    pub(super) fn begin(&self, head: Result<Response<()>, ServeError>) {
        self.state.send_modify(|state| state.head = Some(head));
    }

    /// Appends a chunk, which readers see immediately.
    pub(super) async fn write(&self, bytes: Bytes) {
        if bytes.is_empty() {
            return;
        }
        self.state.send_modify(|state| {
            let end = state.length() + bytes.len() as u64;
            let checksum = crc32fast::hash(&bytes);
            state.chunks.push(Chunk { location: Location::Memory(bytes), end, checksum });
        });
        let mut disk = self.disk.lock().await;
        if self.state.borrow().length() > self.in_memory_max {
            self.store(&mut disk, false).await;
        }
        while matches!(*disk, Disk::Full) && self.in_memory() > HELD_BYTES_MAX {
            let _ = tokio::time::timeout(POLL_INTERVAL, self.moved.notified()).await;
        }
    }

    /// Writes pending chunks to the file, and flushes it if `all` is set.
    async fn store(&self, disk: &mut Disk, all: bool) {
        if let Err(error) = self.try_to_store(disk, all).await {
            tracing::debug!(%error, "cannot spool a git response to disk; buffering in memory");
            *disk = Disk::Full;
        }
    }

    async fn try_to_store(&self, disk: &mut Disk, all: bool) -> io::Result<()> {
        if matches!(disk, Disk::Unused) {
            let (stream, file) = self.durable.unnamed(self.path.clone()).await?;
            self.state.send_modify(|state| state.file = Some(file));
            *disk = Disk::File(stream, 0);
        }
        let Disk::File(stream, given) = disk else { return Ok(()) };
        let new: Vec<Chunk> = self.state.borrow().chunks[*given..].to_vec();
        for chunk in new {
            if let Location::Memory(bytes) = chunk.location {
                self.space.take(bytes.len() as u64)?;
                self.taken.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                stream.write(&bytes).await?;
            }
            *given += 1;
        }
        if all || self.state.borrow().length() - stream.readable() > FLUSH_FACTOR * self.in_memory_max {
            stream.flush().await?;
        }
        let readable = stream.readable();
        self.state.send_if_modified(|state| {
            let written = state.chunks.iter_mut().rev().skip_while(|chunk| chunk.end > readable);
            let new = written.take_while(|chunk| matches!(chunk.location, Location::Memory(_)));
            for chunk in new {
                chunk.location = Location::Disk;
            }
            false
        });
        Ok(())
    }

    /// Discards the chunks that all readers have, and returns the bytes that remain in memory.
    fn in_memory(&self) -> u64 {
        let mut positions = self.positions();
        positions.retain(|next| next.strong_count() > 0);
        let slowest = positions.iter().filter_map(Weak::upgrade).map(|next| next.load(Ordering::Acquire)).min();
        let mut bytes = 0;
        self.state.send_if_modified(|state| {
            let slowest = slowest.unwrap_or(state.chunks.len());
            for (number, chunk) in state.chunks.iter_mut().enumerate().rev() {
                match &chunk.location {
                    Location::Memory(_) if number < slowest => {
                        chunk.location = Location::Gone;
                        state.is_partial = true;
                    }
                    Location::Memory(held) => bytes += held.len() as u64,
                    Location::Disk | Location::Gone => break,
                }
            }
            false
        });
        bytes
    }

    /// Completes the response. Returns whether all of it is stored.
    pub(super) async fn finish(&self) -> bool {
        let mut disk = self.disk.lock().await;
        let is_small = matches!(*disk, Disk::Unused);
        if !is_small {
            self.store(&mut disk, true).await;
        }
        let is_whole = is_small || matches!(*disk, Disk::File(..));
        *disk = Disk::Full;
        self.end(Ok(()));
        is_whole
    }

    /// Ends the body.
    pub(super) fn end(&self, outcome: Result<(), String>) {
        self.state.send_modify(|state| state.end = Some(outcome));
    }

    fn positions(&self) -> MutexGuard<'_, Vec<Weak<AtomicUsize>>> {
        self.positions.lock().expect("no panic under this lock")
    }
}

/// The reading end. A clone starts at the same position.
#[derive(Debug)]
pub(crate) struct Reader {
    state: watch::Receiver<State>,
    next: Arc<AtomicUsize>,
    /// Shared with the writer.
    is_damaged: Arc<AtomicBool>,
    moved: Arc<Notify>,
}

impl Clone for Reader {
    fn clone(&self) -> Self {
        let next = Arc::new(AtomicUsize::new(self.next.load(Ordering::Acquire)));
        let is_damaged = self.is_damaged.clone();
        let moved = self.moved.clone();
        Self { state: self.state.clone(), next, is_damaged, moved }
    }
}

impl Reader {
    /// Returns whether a reader has found a corrupt chunk.
    pub(super) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Acquire)
    }

    /// Returns the bytes written so far.
    pub(super) fn length(&self) -> u64 {
        self.state.borrow().length()
    }

    /// Waits for the response head.
    ///
    /// # Errors
    /// git failed or was cancelled.
    pub(crate) async fn response(mut self) -> Result<Response<Body>, ServeError> {
        Ok(self.head().await?.map(|()| body(StreamBody::new(self.frames()))))
    }

    /// Like [`Self::response`], but a successful response has only `range` of its body. The head is unchanged.
    pub(crate) async fn range(mut self, range: Range<u64>) -> Result<Response<Body>, ServeError> {
        let head = self.head().await?;
        if !head.status().is_success() {
            return self.response().await;
        }
        let frames = stream::try_unfold((self, range), |(mut reader, range)| async move {
            if range.is_empty() {
                return Ok::<_, BoxError>(None);
            }
            let start = reader.skip_to(range.start).await;
            let chunk = reader.chunk().await?.ok_or("the response ends before the requested range")?;
            let end = range.end.min(start + chunk.len() as u64);
            // A client leaves after its last byte. If the writer had not finished by then, nothing would be cached.
            reader.skip_to(end).await;
            let bytes = chunk.slice((range.start - start) as usize..(end - start) as usize);
            Ok(Some((Frame::data(bytes), (reader, end..range.end))))
        });
        Ok(head.map(|()| body(StreamBody::new(frames))))
    }

    /// Waits for the end of a successful response, and returns its length. If the disk is full, the writer may in turn
    /// wait for this reader, so use a timeout. Cancel safe.
    pub(crate) async fn final_length(&mut self) -> Result<Option<u64>, ServeError> {
        let is_success = self.head().await?.status().is_success();
        let state = self.state.wait_for(|state| state.end.is_some()).await.map_err(ServeError::shortage)?;
        state.end.clone().transpose().map_err(ServeError::Suspect)?;
        Ok(is_success.then(|| state.length()))
    }

    /// Like [`Self::final_length`], but skips the body, and so never blocks the writer.
    pub(crate) async fn measure(mut self) -> Result<Option<u64>, ServeError> {
        self.skip_to(u64::MAX).await;
        self.final_length().await
    }

    /// Advances to the chunk that contains `offset`, or to the end. Returns the new position.
    pub(crate) async fn skip_to(&mut self, offset: u64) -> u64 {
        loop {
            let is_stopped = self.state.has_changed().is_err();
            {
                let state = self.state.borrow_and_update();
                let number = state.chunks.partition_point(|chunk| chunk.end <= offset);
                self.next.fetch_max(number, Ordering::AcqRel);
                self.moved.notify_one();
                if number < state.chunks.len() || state.end.is_some() || is_stopped {
                    return state.chunks[..number].last().map_or(0, |chunk| chunk.end);
                }
            }
            let _ = self.state.changed().await;
        }
    }

    /// Waits for the response head.
    pub(crate) async fn head(&mut self) -> Result<Response<()>, ServeError> {
        match self.state.wait_for(|state| state.head.is_some()).await {
            Ok(state) => state.head.as_ref().expect("it was waited for").as_ref().cloned().map_err(clone_error),
            Err(_) => Err(ServeError::shortage("git was stopped")),
        }
    }

    fn frames(self) -> impl Stream<Item = Result<Frame<Bytes>, BoxError>> + Send {
        stream::try_unfold(self, |mut reader| async move {
            Ok(reader.chunk().await?.map(|bytes| (Frame::data(bytes), reader)))
        })
    }

    /// Returns the next chunk, exactly as it was written.
    pub(crate) async fn chunk(&mut self) -> Result<Option<Bytes>, BoxError> {
        let number = self.next.load(Ordering::Acquire);
        let (chunk, file, start) = {
            let state = self.state.wait_for(|state| state.chunks.len() > number || state.end.is_some()).await;
            let state = state.map_err(|_| "git was stopped")?;
            let Some(chunk) = state.chunks.get(number) else {
                return state.end.clone().transpose().map(|_| None).map_err(Into::into);
            };
            let start = number.checked_sub(1).map_or(0, |before| state.chunks[before].end);
            (chunk.clone(), state.file.clone(), start)
        };
        let bytes = match chunk.location {
            Location::Memory(bytes) => bytes,
            Location::Disk => {
                let file = file.ok_or("the cached response has no spool file")?;
                let read = read(&file, start..chunk.end).await;
                let sound = read.ok().filter(|bytes| crc32fast::hash(bytes) == chunk.checksum);
                sound.ok_or_else(|| {
                    self.is_damaged.store(true, Ordering::Release);
                    "the cached git response is damaged on disk"
                })?
            }
            Location::Gone => return Err("a chunk of the response was already discarded".into()),
        };
        self.next.store(number + 1, Ordering::Release);
        self.moved.notify_one();
        Ok(Some(bytes))
    }
}

async fn read(file: &FileReader, range: Range<u64>) -> io::Result<Bytes> {
    let mut bytes = file.read(range.clone()).await?;
    while (bytes.len() as u64) < range.end - range.start {
        let more = file.read(range.start + bytes.len() as u64..range.end).await?;
        bytes = [bytes, more].concat().into();
    }
    Ok(bytes)
}

/// Copies an error for another waiter.
pub(crate) fn clone_error(error: &ServeError) -> ServeError {
    match error {
        ServeError::NotHeld => ServeError::NotHeld,
        ServeError::Suspect(reason) => ServeError::Suspect(reason.clone()),
        ServeError::Failed(error) => ServeError::Failed(error.to_string().into()),
        ServeError::Overloaded { reason, retry_after } => {
            ServeError::Overloaded { reason: reason.clone(), retry_after: *retry_after }
        }
    }
}
