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
use futures::{FutureExt, StreamExt, TryStreamExt, future::BoxFuture, stream};
use tokio::{sync::Semaphore, time::timeout};

use crate::{
    provider::UpdateError,
    providers::{
        key_store::KeyStore,
        parts::{ByteStream, Spool, SpoolWriter},
    },
    util::memory::{self, Reservation},
};

/// Up to this size, metadata stays in memory and needs no reservation. The limited slots of the small lane bound that memory.
const SMALL_BYTES: usize = 1 << 20;
/// Parsing holds the text, its rewritten form, and the links or releases.
pub(super) const PARSE_FACTOR: usize = 3;
/// Bounds the CPU time that one mirror spends on parsing.
const PARSERS_MAX: usize = 2;
/// How often a download that waits to be parsed reports progress.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Spools and parses the metadata of one mirror. Clones share their state.
#[derive(Clone)]
pub(super) struct Spooler {
    store: Arc<OnceLock<Arc<KeyStore>>>,
    parsers: Arc<Semaphore>,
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
        SpoolWriter::new(self.store.get().cloned(), SMALL_BYTES)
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
    use crate::fs::Durable;

    fn spooler_in(folder: &tempfile::TempDir, durable: Durable) -> Spooler {
        let spooler = Spooler::default();
        spooler.attach(Arc::new(KeyStore::open_on(folder.path(), durable).unwrap()));
        spooler
    }

    fn content(length: usize) -> Vec<u8> {
        b"0123456".repeat(length / 7)
    }

    #[tokio::test]
    async fn only_a_large_spool_needs_a_reservation() {
        let folder = tempfile::tempdir().unwrap();
        let spooler = spooler_in(&folder, Durable::default());
        for (length, is_large) in [(0, false), (SMALL_BYTES, false), (3 * SMALL_BYTES, true)] {
            let mut writer = spooler.writer();
            writer.write(&content(length)).await;
            let spool = writer.finish();
            let (bytes, reservation) = spooler.parse(spool, 1, |bytes| bytes).await.unwrap();
            assert!(bytes == content(length), "{length}");
            assert_eq!(reservation.is_some(), is_large);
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
