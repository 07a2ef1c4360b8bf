//! Keeps large metadata out of memory while it arrives or waits, and parses it within the process's memory budget.
//!
//! ```text
//!   download -> spool: memory, or an unnamed file -> reservation -> load and parse -> result
//! ```
//!
//! **Memory is reserved only once all bytes are here.** Their number is then known, and a slow origin delays no other index.
//! No task holds two reservations, so they cannot deadlock.

use std::{
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture, stream, stream::BoxStream};
use http_body::Frame;
use http_body_util::StreamBody;
use tokio::{sync::Semaphore, time::timeout};
use tracing::debug;

use crate::{
    fs::{FileReader, FileStream},
    provider::{Body, UpdateError, body, full},
    providers::{key_store::KeyStore, parts::ByteStream},
    util::memory::{self, Reservation},
};

/// Up to this size, metadata stays in memory and needs no reservation. Its slot in the small lane accounts for it.
const SMALL_BYTES: usize = 1 << 20;
const WRITE_BYTES: usize = 256 << 10;
/// Parsing holds the text, its rewritten form, and the links or releases.
pub(super) const PARSE_FACTOR: usize = 3;
/// Bounds the CPU time that one mirror spends on parsing.
const PARSERS_MAX: usize = 2;
/// How often a download that waits for its turn reports progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Spools and parses the metadata of one mirror. Clones share their state.
#[derive(Clone)]
pub(super) struct Spooler {
    store: Arc<OnceLock<Arc<KeyStore>>>,
    parsers: Arc<Semaphore>,
}

/// Bytes whose start may be in a file. Clones share them.
#[derive(Clone, Default)]
pub(super) struct Spool {
    file: Option<FileReader>,
    file_bytes: usize,
    tail: Bytes,
}

/// Appends to a spool. If the disk fails or is full, the rest stays in memory.
pub(super) struct SpoolWriter {
    /// `None` after a failure.
    store: Option<Arc<KeyStore>>,
    file: Option<(FileStream, FileReader)>,
    file_bytes: usize,
    tail: Vec<u8>,
}

impl Default for Spooler {
    fn default() -> Self {
        Self { store: Arc::default(), parsers: Semaphore::new(PARSERS_MAX).into() }
    }
}

impl Spooler {
    /// Lets spools use the disk, once the mirror's folder is open.
    pub(super) fn attach(&self, store: Arc<KeyStore>) {
        let _ = self.store.set(store);
    }

    pub(super) fn writer(&self) -> SpoolWriter {
        SpoolWriter { store: self.store.get().cloned(), file: None, file_bytes: 0, tail: Vec::new() }
    }

    /// Spools at most `bytes_max` of a download, and yields what `process` makes of them. `refuse` reports a larger one.
    /// Until then it yields empty chunks, as a sign of progress.
    pub(super) fn process<P>(
        &self,
        download: ByteStream<'static>,
        bytes_max: usize,
        refuse: impl Fn(String) -> UpdateError + Send + 'static,
        process: P,
    ) -> ByteStream<'static>
    where
        P: FnOnce(Spool) -> BoxFuture<'static, Result<ByteStream<'static>, UpdateError>> + Send + 'static,
    {
        let steps = stream::try_unfold(Some((refuse, download, self.writer(), process)), move |state| async move {
            let Some((refuse, mut download, mut writer, process)) = state else { return Ok::<_, UpdateError>(None) };
            let Some(chunk) = download.try_next().await? else {
                return Ok(Some((with_progress(process(writer.finish())), None)));
            };
            check_size(writer.len() + chunk.len(), bytes_max).map_err(&refuse)?;
            writer.write(&chunk).await;
            Ok(Some((progress(), Some((refuse, download, writer, process)))))
        });
        steps.try_flatten().boxed()
    }

    /// Calls `work` with the bytes of `input`, which it may unpack to `expansion` times their size.
    /// Keep the reservation for as long as a large result is in memory.
    pub(super) async fn parse<T: Send + 'static>(
        &self,
        input: Spool,
        expansion: usize,
        work: impl FnOnce(Vec<u8>) -> T + Send + 'static,
    ) -> io::Result<(T, Option<Reservation>)> {
        let size = input.len().saturating_mul(expansion);
        let mut reservation = None;
        if size > SMALL_BYTES {
            reservation = Some(memory::reserve(size.saturating_mul(PARSE_FACTOR)).await);
        }
        let parser = self.parsers.clone().acquire_owned().await;
        let bytes = input.load().await?;
        // Even a few compressed bytes may take long.
        let task = compute(if expansion > 1 { usize::MAX } else { size }, move || {
            let _parser = parser;
            (work(bytes), reservation)
        });
        task.await.map_err(io::Error::other)
    }
}

impl SpoolWriter {
    fn len(&self) -> usize {
        self.file_bytes + self.tail.len()
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) {
        for piece in bytes.chunks(WRITE_BYTES) {
            self.tail.extend_from_slice(piece);
            if self.len() > SMALL_BYTES
                && self.tail.len() >= WRITE_BYTES
                && let Err(error) = self.flush().await
            {
                debug!(%error, "cannot spool metadata to the disk; keeping it in memory");
                self.store = None;
            }
        }
    }

    async fn flush(&mut self) -> io::Result<()> {
        let Some(store) = &self.store else { return Ok(()) };
        let (stream, _) = match &mut self.file {
            Some(file) => file,
            none => none.insert(store.durable.unnamed(store.unused("tmp")).await?),
        };
        for piece in self.tail.chunks(WRITE_BYTES) {
            stream.write(piece).await?;
        }
        stream.flush().await?;
        self.file_bytes += std::mem::take(&mut self.tail).len();
        Ok(())
    }

    pub(super) fn finish(self) -> Spool {
        Spool { file: self.file.map(|(_, reader)| reader), file_bytes: self.file_bytes, tail: self.tail.into() }
    }
}

impl Spool {
    pub(super) fn in_memory(bytes: Vec<u8>) -> Self {
        Self { tail: bytes.into(), ..Self::default() }
    }

    pub(super) fn len(&self) -> usize {
        self.file_bytes + self.tail.len()
    }

    pub(super) fn into_chunks(self) -> BoxStream<'static, io::Result<Bytes>> {
        let tail = stream::iter([Ok(self.tail)]);
        match self.file {
            Some(file) => file.bytes(0..self.file_bytes as u64).chain(tail).boxed(),
            None => tail.boxed(),
        }
    }

    pub(super) fn into_body(self) -> Body {
        if self.file.is_none() {
            full(self.tail)
        } else {
            body(StreamBody::new(self.into_chunks().map_ok(Frame::data)))
        }
    }

    async fn load(self) -> io::Result<Vec<u8>> {
        if self.file.is_none() {
            return Ok(self.tail.into());
        }
        let mut bytes = Vec::with_capacity(self.len());
        let mut chunks = self.into_chunks();
        while let Some(chunk) = chunks.try_next().await? {
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes)
    }
}

pub(super) fn check_size(bytes: usize, limit: usize) -> Result<(), String> {
    if bytes > limit { Err(format!("it exceeds the limit of {} MiB", limit >> 20)) } else { Ok(()) }
}

/// Runs `work` on the blocking pool, unless it reads so few `bytes` that the change of threads would cost more.
async fn compute<T: Send + 'static>(
    bytes: usize,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, tokio::task::JoinError> {
    const INLINE_BYTES_MAX: usize = 16 << 10;
    if bytes <= INLINE_BYTES_MAX { Ok(work()) } else { tokio::task::spawn_blocking(work).await }
}

/// Reports a failure of this node, as opposed to one of the origin.
pub(super) fn unprocessed(error: io::Error) -> UpdateError {
    UpdateError::Failed(format!("cannot process the metadata: {error}"))
}

fn progress() -> ByteStream<'static> {
    stream::iter([Ok(Bytes::new())]).boxed()
}

/// Yields empty chunks while `task` runs, and then its result.
fn with_progress(task: BoxFuture<'static, Result<ByteStream<'static>, UpdateError>>) -> ByteStream<'static> {
    let steps = stream::try_unfold(Some(task), |task| {
        async move {
            let Some(mut task) = task else { return Ok::<_, UpdateError>(None) };
            match timeout(PROGRESS_INTERVAL, &mut task).await {
                Ok(result) => Ok(Some((result?, None))),
                Err(_) => Ok(Some((progress(), Some(task)))),
            }
        }
        .boxed()
    });
    steps.try_flatten().boxed()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::fs::{
        Durable,
        testing::{Fault, Faulty},
    };

    fn spooler_in(folder: &tempfile::TempDir, durable: Durable) -> Spooler {
        let spooler = Spooler::default();
        spooler.attach(Arc::new(KeyStore::open_on(folder.path(), durable).unwrap()));
        spooler
    }

    fn content(length: usize) -> Vec<u8> {
        b"0123456".repeat(length / 7)
    }

    #[tokio::test]
    async fn only_a_large_spool_leaves_memory_and_needs_a_reservation() {
        let folder = tempfile::tempdir().unwrap();
        let spooler = spooler_in(&folder, Durable::default());
        for (length, is_large) in [(0, false), (SMALL_BYTES, false), (3 * SMALL_BYTES, true)] {
            let mut writer = spooler.writer();
            writer.write(&content(length)).await;
            let spool = writer.finish();
            assert_eq!(spool.file.is_some(), is_large);
            assert!(!is_large || spool.tail.len() < WRITE_BYTES);
            let (bytes, reservation) = spooler.parse(spool, 1, |bytes| bytes).await.unwrap();
            assert!(bytes == content(length), "{length}");
            assert_eq!(reservation.is_some(), is_large);
        }
    }

    #[tokio::test]
    async fn a_failing_disk_loses_no_byte() {
        for fault in [Fault::Write, Fault::WriteHalf] {
            let folder = tempfile::tempdir().unwrap();
            let disk = Arc::new(Faulty::new(fault));
            let mut writer = spooler_in(&folder, Durable::on(disk.clone())).writer();
            let half = content(2 * SMALL_BYTES);
            writer.write(&half).await;
            disk.begin();
            writer.write(&half).await;
            let spool = writer.finish();
            assert!(spool.file_bytes > 0 && spool.tail.len() > SMALL_BYTES, "{fault:?}");
            assert!(spool.load().await.unwrap() == half.repeat(2), "{fault:?}");
        }
    }

    #[tokio::test]
    async fn an_endless_download_is_refused_at_the_limit() {
        let folder = tempfile::tempdir().unwrap();
        let read = Arc::new(AtomicUsize::new(0));
        let counter = read.clone();
        let download = stream::repeat(Bytes::from(vec![0; 1 << 20])).map(move |chunk| {
            counter.fetch_add(1, Ordering::Relaxed);
            Ok(chunk)
        });
        let spooler = spooler_in(&folder, Durable::default());
        let chunks =
            spooler.process(download.boxed(), 4 << 20, UpdateError::Unavailable, |_| panic!("it must not be loaded"));
        let error = chunks.try_collect::<Vec<_>>().await.unwrap_err();
        assert!(error.to_string().contains("exceeds the limit of 4 MiB"), "{error}");
        assert_eq!(read.load(Ordering::Relaxed), 5);
    }
}
