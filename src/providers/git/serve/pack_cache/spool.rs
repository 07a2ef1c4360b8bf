//! An answer that many read while it is written: the last pieces from memory, the others from a file.
//!
//! The file has no name, so nothing is left of it after a crash. If the disk takes no more, the rest stays in
//! memory until all readers have it, and the writer waits for the slowest one.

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
    durable::{Durable, FileReader, FileStream},
    provider::{Body, BoxError, ServeError, body},
};

/// Bytes that wait in memory for the slowest reader if the disk takes no more.
const HELD_BYTES_MAX: u64 = 1 << 20;
/// How many times the length of an answer that needs no file is written to one at once.
const PART: u64 = 4;
/// How long the writer waits for a reader that may have gone, before it looks again.
const LOOK: Duration = Duration::from_millis(20);

/// Where a piece is.
#[derive(Debug, Clone)]
enum Place {
    Memory(Bytes),
    Disk,
    /// All readers have it.
    Gone,
}

#[derive(Debug, Clone)]
struct Piece {
    place: Place,
    /// The number of bytes up to its end.
    end: u64,
    checksum: u32,
}

#[derive(Debug, Default)]
struct State {
    head: Option<Result<Response<()>, ServeError>>,
    pieces: Vec<Piece>,
    file: Option<FileReader>,
    /// Whether any piece is gone.
    is_part: bool,
    end: Option<Result<(), String>>,
}

impl State {
    fn length(&self) -> u64 {
        self.pieces.last().map_or(0, |piece| piece.end)
    }
}

/// The disk space for answers that are being written.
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

/// What the disk has of an answer.
#[derive(Debug)]
enum Disk {
    /// Nothing yet: small answers stay in memory.
    Unused,
    /// A file, and the number of pieces that it was given.
    File(FileStream, usize),
    /// It takes no more.
    Full,
}

/// The writing end.
#[derive(Debug)]
pub(super) struct Writer {
    state: watch::Sender<State>,
    /// Whether the disk has lost a part; all readers know.
    is_damaged: Arc<AtomicBool>,
    /// The number of the next piece of each reader.
    places: Mutex<Vec<Weak<AtomicUsize>>>,
    /// A reader has got a piece.
    moved: Arc<Notify>,
    durable: Durable,
    path: PathBuf,
    /// The most bytes of an answer that needs no file.
    in_memory_max: u64,
    disk: tokio::sync::Mutex<Disk>,
    space: Arc<Space>,
    /// Bytes of that space.
    taken: AtomicU64,
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.space.taken.fetch_sub(*self.taken.get_mut(), Ordering::Relaxed);
    }
}

impl Writer {
    /// A writer that uses `path` for a moment, if the answer gets longer than `in_memory_max`.
    pub(super) fn new(durable: &Durable, path: PathBuf, in_memory_max: u64, space: Arc<Space>) -> Self {
        let (state, places, is_damaged, moved) = Default::default();
        let (disk, taken) = (Disk::Unused.into(), AtomicU64::new(0));
        Self { state, is_damaged, places, moved, durable: durable.clone(), path, in_memory_max, disk, space, taken }
    }

    /// A reader of the whole answer, if all of it can still be read.
    pub(super) fn reader(&self) -> Option<Reader> {
        let mut places = self.places();
        if self.state.borrow().is_part || self.is_damaged.load(Ordering::Acquire) {
            return None;
        }
        let next = Arc::new(AtomicUsize::new(0));
        places.push(Arc::downgrade(&next));
        let (state, is_damaged, moved) = (self.state.subscribe(), self.is_damaged.clone(), self.moved.clone());
        Some(Reader { state, next, is_damaged, moved })
    }

    pub(super) fn is_abandoned(&self) -> bool {
        self.state.is_closed()
    }

    /// Waits until there is no reader. Cancel safe.
    pub(super) async fn abandoned(&self) {
        self.state.closed().await;
    }

    /// Sets the head of the answer, or why there is none.
    pub(super) fn begin(&self, head: Result<Response<()>, ServeError>) {
        self.state.send_modify(|state| state.head = Some(head));
    }

    /// Adds `bytes`, which readers get at once.
    pub(super) async fn write(&self, bytes: Bytes) {
        if bytes.is_empty() {
            return;
        }
        self.state.send_modify(|state| {
            let (end, checksum) = (state.length() + bytes.len() as u64, crc32fast::hash(&bytes));
            state.pieces.push(Piece { place: Place::Memory(bytes), end, checksum });
        });
        let mut disk = self.disk.lock().await;
        if self.state.borrow().length() > self.in_memory_max {
            self.store(&mut disk, false).await;
        }
        while matches!(*disk, Disk::Full) && self.in_memory() > HELD_BYTES_MAX {
            let _ = tokio::time::timeout(LOOK, self.moved.notified()).await;
        }
    }

    /// Gives the disk what it does not have yet; with `all`, so that all of it can be read there.
    async fn store(&self, disk: &mut Disk, all: bool) {
        if let Err(error) = self.try_to_store(disk, all).await {
            tracing::debug!(%error, "the rest of an answer of git stays in memory");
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
        let new: Vec<Piece> = self.state.borrow().pieces[*given..].to_vec();
        for piece in new {
            if let Place::Memory(bytes) = piece.place {
                self.space.take(bytes.len() as u64)?;
                self.taken.fetch_add(bytes.len() as u64, Ordering::Relaxed);
                stream.write(&bytes).await?;
            }
            *given += 1;
        }
        if all || self.state.borrow().length() - stream.readable() > PART * self.in_memory_max {
            stream.flush().await?;
        }
        let readable = stream.readable();
        self.state.send_if_modified(|state| {
            let written = state.pieces.iter_mut().rev().skip_while(|piece| piece.end > readable);
            let new = written.take_while(|piece| matches!(piece.place, Place::Memory(_)));
            new.for_each(|piece| piece.place = Place::Disk);
            false
        });
        Ok(())
    }

    /// The bytes that wait for readers, after those were dropped that all have read.
    fn in_memory(&self) -> u64 {
        let mut places = self.places();
        places.retain(|next| next.strong_count() > 0);
        let slowest = places.iter().filter_map(Weak::upgrade).map(|next| next.load(Ordering::Acquire)).min();
        let mut bytes = 0;
        self.state.send_if_modified(|state| {
            let slowest = slowest.unwrap_or(state.pieces.len());
            for (number, piece) in state.pieces.iter_mut().enumerate().rev() {
                match &piece.place {
                    Place::Memory(_) if number < slowest => {
                        piece.place = Place::Gone;
                        state.is_part = true;
                    }
                    Place::Memory(held) => bytes += held.len() as u64,
                    Place::Disk | Place::Gone => break,
                }
            }
            false
        });
        bytes
    }

    /// The answer is complete. Returns whether the disk has all of it, or it is small.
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

    /// Nothing follows.
    pub(super) fn end(&self, outcome: Result<(), String>) {
        self.state.send_modify(|state| state.end = Some(outcome));
    }

    fn places(&self) -> MutexGuard<'_, Vec<Weak<AtomicUsize>>> {
        self.places.lock().expect("no panic under this lock")
    }
}

/// A reading end. A clone begins where this one is.
#[derive(Debug)]
pub(super) struct Reader {
    state: watch::Receiver<State>,
    next: Arc<AtomicUsize>,
    /// As in the writer.
    is_damaged: Arc<AtomicBool>,
    moved: Arc<Notify>,
}

impl Clone for Reader {
    fn clone(&self) -> Self {
        let next = Arc::new(AtomicUsize::new(self.next.load(Ordering::Acquire)));
        let (is_damaged, moved) = (self.is_damaged.clone(), self.moved.clone());
        Self { state: self.state.clone(), next, is_damaged, moved }
    }
}

impl Reader {
    /// Whether a reader found that a part is not what was written.
    pub(super) fn is_damaged(&self) -> bool {
        self.is_damaged.load(Ordering::Acquire)
    }

    /// The bytes so far.
    pub(super) fn length(&self) -> u64 {
        self.state.borrow().length()
    }

    /// The answer, as soon as it begins.
    ///
    /// # Errors
    /// There is none.
    pub(super) async fn response(mut self) -> Result<Response<Body>, ServeError> {
        let head = match self.state.wait_for(|state| state.head.is_some()).await {
            Ok(state) => state.head.as_ref().expect("it was waited for").as_ref().cloned().map_err(again),
            Err(_) => Err(ServeError::shortage("git was stopped")),
        };
        Ok(head?.map(|()| body(StreamBody::new(self.frames()))))
    }

    fn frames(self) -> impl Stream<Item = Result<Frame<Bytes>, BoxError>> + Send {
        stream::try_unfold(self, |mut reader| async move {
            Ok(reader.piece().await?.map(|bytes| (Frame::data(bytes), reader)))
        })
    }

    async fn piece(&mut self) -> Result<Option<Bytes>, BoxError> {
        let number = self.next.load(Ordering::Acquire);
        let (piece, file, start) = {
            let state = self.state.wait_for(|state| state.pieces.len() > number || state.end.is_some()).await;
            let state = state.map_err(|_| "git was stopped")?;
            let Some(piece) = state.pieces.get(number) else {
                return state.end.clone().transpose().map(|_| None).map_err(Into::into);
            };
            let start = number.checked_sub(1).map_or(0, |before| state.pieces[before].end);
            (piece.clone(), state.file.clone(), start)
        };
        let bytes = match piece.place {
            Place::Memory(bytes) => bytes,
            Place::Disk => {
                let file = file.ok_or("an answer has no file")?;
                let read = read(&file, start..piece.end).await;
                let sound = read.ok().filter(|bytes| crc32fast::hash(bytes) == piece.checksum);
                sound.ok_or_else(|| {
                    self.is_damaged.store(true, Ordering::Release);
                    "the disk has damaged an answer of git"
                })?
            }
            Place::Gone => return Err("an answer was not kept".into()),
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

/// The same error for another client.
fn again(error: &ServeError) -> ServeError {
    match error {
        ServeError::NotHeld => ServeError::NotHeld,
        ServeError::Suspect(reason) => ServeError::Suspect(reason.clone()),
        ServeError::Failed(error) => ServeError::Failed(error.to_string().into()),
        ServeError::Overloaded { reason, retry_after } => {
            ServeError::Overloaded { reason: reason.clone(), retry_after: *retry_after }
        }
    }
}
