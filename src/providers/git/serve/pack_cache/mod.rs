//! Answers of git that clients share: for identical requests about one state of a mirror, git runs once.
//!
//! ```text
//!   request --> mirror, its version, path, headers, body
//!     answered before:  from memory or disk
//!     underway:         the same bytes, while git writes them
//!     otherwise:        git runs, for this client and for all who come meanwhile
//! ```
//!
//! So a thousand clones of a repository cost one pack, and a client that reads slowly keeps no process. The
//! least recently used answers go first.

mod spool;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    hash::{BuildHasherDefault, DefaultHasher},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, Weak,
        atomic::{AtomicU64, Ordering},
    },
};

use futures::{FutureExt, future::BoxFuture};
use http::{Request, Response, StatusCode, request::Parts};
use http_body_util::BodyExt;
use quick_cache::{
    OptionsBuilder, Weighter,
    sync::{Cache, DefaultLifecycle},
};
use sha2::{Digest, Sha256};
use spool::{Reader, Space, Writer};
use tracing::Instrument;

use super::backend::{AHEAD_BYTES_MAX, Backend};
use crate::{
    durable::Durable,
    provider::{Body, CLIENT, DataVersion, Metric, SECOND_OPINION, ServeError, full},
    providers::{git::resource::Caller, programs::Priority},
    util::{body::buffer_prefix, trace},
};

/// Answers up to this length stay in memory, if there is much disk space for others; and the least length.
const MEMORY_BYTES_MAX: u64 = 64 << 10;
/// What all of those may take.
const ALL_IN_MEMORY_BYTES: u64 = 32 << 20;
/// An answer stays in memory if it is not larger than this part of the disk space for all.
const MEMORY_SHARE: u64 = 1_024;
/// What an entry takes beside its bytes.
const ENTRY_BYTES: u64 = 1_000;
/// The part of the free disk space that answers may take, and those that git still writes as much again.
const FREE_SHARE: u64 = 10;

/// What makes two requests the same: the mirror, and a hash of its version and of everything that git gets.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Same {
    slot: PathBuf,
    caller: Caller,
    hash: [u8; 32],
}

impl Same {
    /// Of a request for the mirror in `slot`, which has `version`.
    pub(crate) fn new<'b>(
        slot: &Path,
        caller: Caller,
        version: DataVersion,
        service: &str,
        head: &Parts,
        body: impl IntoIterator<Item = &'b [u8]>,
    ) -> Self {
        let mut hash = Sha256::new();
        let headers = ["content-type", "content-encoding", "git-protocol"].map(|name| head.headers.get(name));
        let headers = headers.map(|value| value.map_or(&b""[..], |value| value.as_bytes()));
        let (method, query) = (head.method.as_str(), head.uri.query().unwrap_or_default());
        for part in [&version.digest().to_be_bytes()[..], method.as_bytes(), service.as_bytes(), query.as_bytes()]
            .into_iter()
            .chain(headers)
        {
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        body.into_iter().for_each(|piece| hash.update(piece));
        Self { slot: slot.to_owned(), caller, hash: hash.finalize().into() }
    }
}

/// The answers of a node. A handle; clones are the same.
#[derive(Debug, Clone)]
pub(crate) struct PackCache(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    durable: Durable,
    /// For files, which lose their names at once.
    folder: PathBuf,
    files: AtomicU64,
    /// How many requests got an answer that was there, or on its way.
    reused: AtomicU64,
    limit: u64,
    /// For answers that git still writes.
    space: Arc<Space>,
    in_memory: Kept,
    on_disk: Kept,
    underway: Mutex<BTreeMap<Same, Underway>>,
}

/// An answer that git still writes, or that waits for git.
#[derive(Debug)]
struct Underway {
    writer: Weak<Writer>,
    priority: Priority,
}

/// Complete answers. Their keys are hashes already, so that a fixed hash of them is enough; a random one would make
/// the first of several simulated runs different.
type Kept = Cache<Same, Reader, ByBytes, BuildHasherDefault<DefaultHasher>>;

/// Counts an entry as its bytes, and as this number at least.
#[derive(Debug, Clone)]
struct ByBytes(u64);

impl Weighter<Same, Reader> for ByBytes {
    fn weight(&self, _same: &Same, answer: &Reader) -> u64 {
        answer.length().max(self.0)
    }
}

fn cache(bytes: u64, least: u64) -> Kept {
    let mut options = OptionsBuilder::new();
    let entries = usize::try_from(bytes / least.max(1)).unwrap_or(usize::MAX);
    // One part, so that the largest answer fits.
    options.shards(1).weight_capacity(bytes).estimated_items_capacity(entries.min(1_000));
    let options = options.build().expect("all that has no default is set");
    Cache::with_options(options, ByBytes(least), BuildHasherDefault::default(), DefaultLifecycle::default())
}

impl PackCache {
    /// Keeps up to `bytes` of answers in unnamed files in `folder`, and no more than `files_max` of them.
    pub(crate) fn new(durable: &Durable, folder: PathBuf, bytes: u64, files_max: usize) -> Self {
        Self(Arc::new(Shared {
            durable: durable.clone(),
            folder,
            files: AtomicU64::new(0),
            reused: AtomicU64::new(0),
            limit: bytes,
            space: Arc::new(Space::new(bytes)),
            in_memory: cache(ALL_IN_MEMORY_BYTES.min(bytes), ENTRY_BYTES.min(bytes)),
            on_disk: cache(bytes, bytes / files_max.max(1) as u64),
            underway: Mutex::default(),
        }))
    }

    /// The answer of `backend` to a request for the mirror in `slot`, which has `version` if it does not change at
    /// this moment. Others share it if git gets the same from them.
    ///
    /// # Errors
    /// As [`Backend::exchange`].
    pub(crate) async fn exchange(
        &self,
        backend: &Arc<Backend>,
        slot: PathBuf,
        service: &'static str,
        version: Option<DataVersion>,
        request: Request<Body>,
    ) -> Result<Response<Body>, ServeError> {
        let (head, rest) = request.into_parts();
        let start = buffer_prefix(rest, AHEAD_BYTES_MAX).await.map_err(|error| ServeError::Failed(error.0))?;
        let (same, sent) = match (start.into_bytes(), version) {
            (Ok(bytes), Some(version)) if self.0.limit > 0 => {
                let same = Same::new(&slot, backend.caller, version, service, &head, std::iter::once(&bytes[..]));
                (Some(same), full(bytes))
            }
            (Ok(bytes), _) => (None, full(bytes)),
            (Err(long), _) => (None, long),
        };
        let client = head.headers.get(CLIENT).cloned();
        let priority = || backend.priority_of(client.as_ref());
        let (backend, request) = (backend.clone(), Request::from_parts(head, sent));
        let span = trace::span_within!("git", service);
        let ask = async move { backend.exchange(&slot, service, request).await }.instrument(span);
        match same {
            Some(same) => self.share(same, priority, ask.boxed()).await,
            None => ask.await,
        }
    }

    /// The answer to all requests that are the `same`, which `ask` gets from git if none is there. It goes on for
    /// as long as any client reads it. One with a lower `priority` than this request would have is for others: a client with
    /// many requests does not make another one wait.
    ///
    /// # Errors
    /// Those of `ask`, for all who wait.
    pub(crate) async fn share(
        &self,
        same: Same,
        priority: impl FnOnce() -> Priority,
        ask: BoxFuture<'static, Result<Response<Body>, ServeError>>,
    ) -> Result<Response<Body>, ServeError> {
        match self.0.in_memory.get(&same).or_else(|| self.0.on_disk.get(&same)) {
            Some(known) if known.is_damaged() => _ = self.0.on_disk.remove(&same),
            Some(known) => {
                self.0.reused.fetch_add(1, Ordering::Relaxed);
                return known.response().await;
            }
            None => {}
        }
        let reader = {
            let (mut underway, priority) = (self.0.underway(), priority());
            let joined = underway.get(&same).filter(|underway| underway.priority >= priority);
            match joined.and_then(|underway| underway.writer.upgrade()?.reader()) {
                Some(reader) => {
                    self.0.reused.fetch_add(1, Ordering::Relaxed);
                    reader
                }
                None => {
                    let (path, space) = (self.0.file(), self.0.space.clone());
                    let writer = Arc::new(Writer::new(&self.0.durable, path, self.0.in_memory_max(), space));
                    let reader = writer.reader().expect("nothing was written yet");
                    underway.insert(same.clone(), Underway { writer: Arc::downgrade(&writer), priority });
                    tokio::spawn(self.0.clone().answer(same, writer, ask));
                    reader
                }
            }
        };
        reader.response().await
    }

    /// Forgets all answers from the mirror in `slot`: it is gone, or was damaged.
    pub(crate) fn forget(&self, slot: &Path) {
        self.0.underway().retain(|same, _| same.slot != slot);
        self.0.in_memory.retain(|same, _| same.slot != slot);
        self.0.on_disk.retain(|same, _| same.slot != slot);
    }

    /// How often an answer served again, how often git had to make one, and the bytes that are kept.
    pub(crate) fn measures(&self) -> [Metric; 3] {
        let Shared { reused, files, in_memory, on_disk, .. } = &*self.0;
        let count =
            |name, help, count: &AtomicU64| Metric { name, help, value: count.load(Ordering::Relaxed), is_total: true };
        [
            count("git_answers_reused", "Requests that got the answer which git had made for an equal one", reused),
            count("git_answers_made", "Answers that git made for requests which others may share", files),
            Metric {
                name: "git_answers_bytes",
                help: "Size of the answers that are kept for further requests",
                value: in_memory.weight() + on_disk.weight(),
                is_total: false,
            },
        ]
    }

    /// Makes room if the disk has only `free` bytes left.
    pub(crate) fn make_room(&self, free: u64) {
        let kept = self.0.on_disk.weight();
        let most = (free.saturating_add(kept) / FREE_SHARE).min(self.0.limit);
        self.0.space.limit.store(most, Ordering::Relaxed);
        if most != self.0.on_disk.capacity() {
            self.0.on_disk.set_capacity(most);
        }
    }
}

impl Shared {
    fn underway(&self) -> MutexGuard<'_, BTreeMap<Same, Underway>> {
        self.underway.lock().expect("no panic under this lock")
    }

    fn file(&self) -> PathBuf {
        self.folder.join(format!("answer-{}", self.files.fetch_add(1, Ordering::Relaxed)))
    }

    fn in_memory_max(&self) -> u64 {
        MEMORY_BYTES_MAX.min(self.limit / MEMORY_SHARE)
    }

    /// Writes the answer, for as long as there is a reader, and keeps it if it is complete.
    async fn answer(
        self: Arc<Self>,
        same: Same,
        writer: Arc<Writer>,
        ask: BoxFuture<'static, Result<Response<Body>, ServeError>>,
    ) {
        let mut written = std::pin::pin!(write(&writer, ask));
        let to_keep = loop {
            tokio::select! {
                biased;
                to_keep = &mut written => break to_keep,
                () = writer.abandoned() => {
                    let mut underway = self.underway();
                    // No client can join while this is locked.
                    if writer.is_abandoned() {
                        remove(&mut underway, &same, &writer);
                        return;
                    }
                }
            }
        };
        let mut underway = self.underway();
        // Without its entry, the mirror has changed.
        if remove(&mut underway, &same, &writer)
            && to_keep
            && let Some(answer) = writer.reader()
        {
            let is_small = answer.length() <= self.in_memory_max();
            if is_small { &self.in_memory } else { &self.on_disk }.insert(same, answer);
        }
    }
}

/// Removes the entry of `writer`. Returns whether it was there.
fn remove(underway: &mut BTreeMap<Same, Underway>, same: &Same, writer: &Arc<Writer>) -> bool {
    let is_there = underway.get(same).is_some_and(|entry| entry.writer.as_ptr() == Arc::as_ptr(writer));
    if is_there {
        underway.remove(same);
    }
    is_there
}

/// Returns whether the answer is complete, and right for those who come later.
async fn write(writer: &Writer, ask: BoxFuture<'static, Result<Response<Body>, ServeError>>) -> bool {
    let (head, mut body) = match ask.await {
        Ok(response) => response.into_parts(),
        Err(error) => {
            writer.begin(Err(error));
            return false;
        }
    };
    let is_final = head.status == StatusCode::OK && !head.headers.contains_key(SECOND_OPINION);
    writer.begin(Ok(Response::from_parts(head, ())));
    while let Some(frame) = body.frame().await {
        match frame.map(http_body::Frame::into_data) {
            Ok(Ok(bytes)) => writer.write(bytes).await,
            Ok(Err(_)) => {}
            Err(error) => {
                writer.end(Err(error.to_string()));
                return false;
            }
        }
    }
    writer.finish().await && is_final
}
