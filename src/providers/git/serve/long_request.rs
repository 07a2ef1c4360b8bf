//! Keeps a long fetch request in a file, so that it can be inspected, relayed and repeated as a short one is.
//!
//! Only its [outline](crate::providers::git::protocol::outline) stays in memory, and replaces its body. The [`LongRequest`] travels as
//! an extension of the request. The few steps that need all its object ids load them under a memory limit.

use std::{
    collections::BTreeSet,
    io::{self, Write},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use bytesize::ByteSize;
use flate2::write::GzDecoder;
use http::{HeaderValue, header, request::Parts};
use http_body_util::BodyExt;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, timeout_at},
};

use crate::{
    provider::{Body, ServeError, Spooled},
    providers::{
        git::protocol::{
            fetch::FetchRequest,
            object::ObjectId,
            outline::{Outline, Outliner},
            packets::{REQUEST_BYTES_MAX, ids_in},
        },
        key_store::KeyStore,
        parts::{Spool, SpoolWriter},
    },
    util::{body::guarded, memory},
};

/// The unit of the budgets.
const CHUNK_BYTES: usize = 128 << 10;
/// A client that takes longer for a chunk has stalled.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);
/// The disk limit for the files of all requests.
const DISK_BYTES: u64 = 8 << 30;
/// The memory limit for all requests that the disk cannot take.
const OVERFLOW_BYTES: usize = REQUEST_BYTES_MAX;
/// The limit for the requests that are loaded into memory at a time. With their ids, they take about four times as much.
const LOADED_BYTES: usize = 32 << 20;
/// The limit for the requests that are sent to origins at a time. It is separate, so that a slow origin delays no other step.
const RELAYED_BYTES: usize = 128 << 20;
/// How much of a refused request is read and discarded, because git reads the response only when it has sent its whole request.
const DISCARDED_BYTES_MAX: usize = 1 << 30;

/// Receives the long requests of a node.
pub(crate) struct LongRequests {
    store: Arc<KeyStore>,
    disk: Arc<Semaphore>,
    overflow: Arc<Semaphore>,
    loaded: Budget,
    relayed: Budget,
}

/// The body of a long request, without a content encoding.
pub(crate) struct LongRequest {
    pub(crate) outline: Outline,
    content: Spool,
    /// Its permits for disk space, or for memory if the disk could not take it.
    _permits: Vec<OwnedSemaphorePermit>,
    loaded: Budget,
    relayed: Budget,
}

/// A semaphore for memory. A request that is larger than the whole budget takes all permits, and so runs alone.
#[derive(Clone)]
struct Budget {
    chunks: Arc<Semaphore>,
    chunks_max: usize,
}

/// What was read of a request. Other long requests may wait for its memory, so do not load another while it exists.
pub(crate) struct Loaded<T> {
    pub(crate) value: T,
    _permit: Option<OwnedSemaphorePermit>,
}

/// A request while it arrives.
struct Receiver<'a> {
    requests: &'a LongRequests,
    writer: SpoolWriter,
    permits: Vec<OwnedSemaphorePermit>,
    outliner: Outliner,
    /// When the next chunk is due.
    deadline: Instant,
}

impl LongRequests {
    pub(crate) fn new(store: Arc<KeyStore>) -> Self {
        Self {
            store,
            disk: Semaphore::new((DISK_BYTES / CHUNK_BYTES as u64) as usize).into(),
            overflow: Semaphore::new(OVERFLOW_BYTES / CHUNK_BYTES).into(),
            loaded: Budget::new(LOADED_BYTES),
            relayed: Budget::new(RELAYED_BYTES),
        }
    }

    /// Reads `body` to its end, and makes `head` describe what is kept. See [`Scoped::spool`](crate::provider::Scoped::spool).
    pub(crate) async fn receive(&self, head: &mut Parts, mut body: Body) -> Result<Spooled, ServeError> {
        let mut receiver = Receiver::new(self);
        if let Err(error) = receiver.read(head.headers.get(header::CONTENT_ENCODING), &mut body).await {
            let deadline = receiver.deadline;
            drop(receiver);
            let _ = timeout_at(deadline, discard(body)).await;
            return Err(error);
        }
        let Receiver { writer, permits, outliner, .. } = receiver;
        head.headers.remove(header::CONTENT_ENCODING);
        head.headers.insert(header::CONTENT_LENGTH, writer.len().into());
        let request = Arc::new(LongRequest {
            outline: outliner.finish(),
            content: writer.finish(),
            _permits: permits,
            loaded: self.loaded.clone(),
            relayed: self.relayed.clone(),
        });
        head.extensions.insert(request.clone());
        let outline = request.outline.bytes.clone();
        let whole = move || guarded(request.content.clone().into_body(), request.clone());
        Ok(Spooled { outline, whole: Arc::new(whole) })
    }
}

impl<'a> Receiver<'a> {
    fn new(requests: &'a LongRequests) -> Self {
        let writer = SpoolWriter::new(Some(requests.store.clone()), 0);
        Self {
            requests,
            writer,
            permits: Vec::new(),
            outliner: Outliner::default(),
            deadline: Instant::now() + CHUNK_TIMEOUT,
        }
    }

    async fn read(&mut self, encoding: Option<&HeaderValue>, body: &mut Body) -> Result<(), ServeError> {
        let mut decoder = match encoding.map(HeaderValue::as_bytes) {
            None => None,
            Some(b"gzip" | b"x-gzip") => Some(GzDecoder::new(Vec::new())),
            Some(_) => return Err(invalid("only gzip is supported as its content encoding")),
        };
        let mut pending = Vec::new();
        while let Some(frame) = timeout_at(self.deadline, body.frame()).await.map_err(|_| invalid("it has stalled"))? {
            let mut data = frame.map_err(invalid)?.into_data().unwrap_or_default();
            while !data.is_empty() {
                // One write to the gzip decoder may consume only a part of its input.
                let taken = match &mut decoder {
                    Some(decoder) => decoder.write(&data).map_err(invalid)?,
                    None => pending.write(&data[..data.len().min(CHUNK_BYTES)])?,
                };
                if taken == 0 {
                    return Err(invalid("it continues after the end of its gzip stream"));
                }
                data = data.slice(taken..);
                pending.append(decoder.as_mut().map_or(&mut Vec::new(), GzDecoder::get_mut));
                self.store(&mut pending, CHUNK_BYTES).await?;
            }
        }
        pending.extend(decoder.map(GzDecoder::finish).transpose().map_err(invalid)?.unwrap_or_default());
        self.store(&mut pending, 1).await
    }

    /// Stores `pending` in chunks, until it has fewer than `bytes_min` bytes.
    async fn store(&mut self, pending: &mut Vec<u8>, bytes_min: usize) -> Result<(), ServeError> {
        while pending.len() >= bytes_min {
            let chunk = Vec::from_iter(pending.drain(..pending.len().min(CHUNK_BYTES)));
            self.deadline = Instant::now() + CHUNK_TIMEOUT;
            if self.writer.len() + chunk.len() > REQUEST_BYTES_MAX {
                let limit = ByteSize(REQUEST_BYTES_MAX as u64).display().iec();
                return Err(invalid(format!(
                    "it exceeds the limit of {limit:.0}; fetch fewer objects or references at a time"
                )));
            }
            self.outliner.feed(&chunk);
            self.writer.write(&chunk).await;
            let budget = if self.writer.has_disk() { &self.requests.disk } else { &self.requests.overflow };
            let permit = budget.clone().try_acquire_owned();
            self.permits.push(permit.map_err(|_| ServeError::shortage("there is no space for a long request"))?);
        }
        Ok(())
    }
}

impl LongRequest {
    /// Returns the whole of a request whose body is only an outline.
    pub(crate) fn of(head: &Parts) -> Option<&Arc<Self>> {
        head.extensions.get()
    }

    /// Encodes `fetch`, which was parsed from the outline, and restores the lines that the outline omits. The result
    /// counts against [`RELAYED_BYTES`] until it is dropped.
    pub(crate) async fn encode(self: Arc<Self>, fetch: FetchRequest) -> io::Result<Bytes> {
        let permit = self.relayed.take(self.content.len()).await;
        let encode = |whole: &[u8]| fetch.encode_with(self.outline.omitted.iter().map(|run| &whole[run.clone()]));
        Ok(Bytes::from_owner(Loaded { value: self.load(encode).await?.value, _permit: Some(permit) }))
    }

    async fn load<T>(&self, read: impl FnOnce(&[u8]) -> T) -> io::Result<Loaded<T>> {
        let permit = self.loaded.take(self.content.len()).await;
        let whole = self.content.clone().load().await?;
        Ok(Loaded { value: read(&whole), _permit: Some(permit) })
    }
}

impl AsRef<[u8]> for Loaded<Bytes> {
    fn as_ref(&self) -> &[u8] {
        &self.value
    }
}

impl Budget {
    fn new(bytes: usize) -> Self {
        let chunks_max = memory::scaled(bytes).div_ceil(CHUNK_BYTES);
        Self { chunks: Semaphore::new(chunks_max).into(), chunks_max }
    }

    async fn take(&self, bytes: usize) -> OwnedSemaphorePermit {
        let chunks = bytes.div_ceil(CHUNK_BYTES).min(self.chunks_max);
        self.chunks.clone().acquire_many_owned(chunks as u32).await.expect("the semaphore is never closed")
    }
}

/// Returns the objects that a request of any length has as its argument `name`, such as `want`.
///
/// # Errors
/// The file of a long request cannot be read.
pub(crate) async fn all_ids(head: &Parts, body: &[u8], name: &str) -> Result<Loaded<BTreeSet<ObjectId>>, ServeError> {
    let read = |body: &[u8]| ids_in(head, body, name);
    match LongRequest::of(head) {
        Some(request) => request.load(read).await.map_err(ServeError::shortage),
        None => Ok(Loaded { value: read(body), _permit: None }),
    }
}

async fn discard(mut body: Body) {
    let mut bytes = 0;
    while bytes < DISCARDED_BYTES_MAX
        && let Some(Ok(frame)) = body.frame().await
    {
        bytes += frame.data_ref().map_or(0, Bytes::len);
    }
}

fn invalid(reason: impl ToString) -> ServeError {
    ServeError::Failed(reason.to_string().into())
}

#[cfg(test)]
mod tests {
    use flate2::{Compression, write::GzEncoder};
    use http::Request;

    use super::*;
    use crate::{
        fs::{
            Durable,
            testing::{Fault, Faulty},
        },
        provider,
        providers::git::protocol::packets::packet,
    };

    fn wants(count: usize) -> Vec<u8> {
        (0..count).flat_map(|id| packet(format!("want {id:040x}\n").as_bytes())).collect()
    }

    fn requests_in(folder: &tempfile::TempDir, durable: Durable) -> LongRequests {
        LongRequests::new(Arc::new(KeyStore::open_on(folder.path(), durable).unwrap()))
    }

    fn gzip(plain: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
        encoder.write_all(plain).unwrap();
        encoder.finish().unwrap()
    }

    async fn receive(requests: &LongRequests, body: Vec<u8>, is_gzip: bool) -> Result<(Parts, Spooled), ServeError> {
        let (mut head, ()) = Request::new(()).into_parts();
        if is_gzip {
            head.headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        }
        let spooled = requests.receive(&mut head, provider::full(body)).await?;
        Ok((head, spooled))
    }

    #[tokio::test]
    async fn a_request_is_read_again_without_its_encoding() {
        let folder = tempfile::tempdir().unwrap();
        let plain = wants(10_000);
        let requests = requests_in(&folder, Durable::default());
        for is_gzip in [true, false] {
            let (head, spooled) =
                receive(&requests, if is_gzip { gzip(&plain) } else { plain.clone() }, is_gzip).await.unwrap();
            assert_eq!(spooled.outline, wants(1));
            assert!((spooled.whole)().collect().await.unwrap().to_bytes() == plain);
            assert_eq!(all_ids(&head, &spooled.outline, "want").await.unwrap().value.len(), 10_000);
        }
        assert_eq!(std::fs::read_dir(requests.store.staging_area()).unwrap().count(), 0);
    }

    #[tokio::test]
    async fn without_a_disk_requests_share_a_budget() {
        let folder = tempfile::tempdir().unwrap();
        let disk = Arc::new(Faulty::new(Fault::Write));
        let mut requests = requests_in(&folder, Durable::on(disk.clone()));
        disk.begin();
        requests.overflow = Semaphore::new(5).into();
        let first = receive(&requests, wants(10_000), false).await.unwrap();
        assert!(matches!(receive(&requests, wants(10_000), false).await, Err(ServeError::Overloaded { .. })));
        drop(first);
        assert!(receive(&requests, wants(10_000), false).await.is_ok());
    }

    #[tokio::test]
    async fn a_damaged_gzip_stream_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        let requests = requests_in(&folder, Durable::default());
        let packed = gzip(&wants(1_000));
        for body in [packed[..packed.len() - 20].to_vec(), [&packed[..], b"more"].concat()] {
            assert!(matches!(receive(&requests, body, true).await, Err(ServeError::Failed(_))));
        }
    }
}
