//! The pack cache: requests for the same response share one git process and its output.
//!
//! ```text
//!   request --> mirror, path, headers, body, and the references that git reads for it
//!     cached:           from memory or disk
//!     in progress:      the same bytes, while git writes them
//!     otherwise:        git runs, for this client and all that join
//! ```
//!
//! A thousand clones thus cost one pack, and a slow client does not keep a process alive. Listings, archives, large
//! files and the pages of routes are cached too. The least recently used responses are evicted first.

mod key;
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
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use quick_cache::{
    OptionsBuilder, Weighter,
    sync::{Cache, DefaultLifecycle},
};
use spool::{Space, Writer};
use tracing::Instrument;

use super::backend::{Backend, PREBUFFER_BYTES_MAX};
use crate::{
    fs::Durable,
    provider::{Body, CLIENT, Metric, SECOND_OPINION, Scope, ServeError, Unchecked, full, heartbeat::Heartbeat},
    providers::{git::protocol::references::Edits, programs::Priority},
    util::{body::buffer_prefix, memory, trace},
};

pub(crate) use key::CacheKey;
pub(crate) use spool::{Reader, clone_error};

/// The maximum size of a response that is cached in memory.
const MEMORY_BYTES_MAX: u64 = 64 << 10;
/// The capacity of the memory tier.
const ALL_IN_MEMORY_BYTES: usize = 32 << 20;
/// A response in memory is also limited to 1/N of the cache size.
const MEMORY_SHARE: u64 = 1_024;
/// The overhead of an entry.
const ENTRY_BYTES: u64 = 1_000;
/// Cached responses may use 1/N of the free disk space, and responses in progress the same amount again.
const FREE_SHARE: u64 = 10;

/// A cloneable handle to a node's pack cache.
#[derive(Debug, Clone)]
pub(crate) struct PackCache(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    durable: Durable,
    /// The directory for spool files, which are unlinked as soon as they are open.
    folder: PathBuf,
    files: AtomicU64,
    /// Requests that were served a cached or in-progress response.
    reused: AtomicU64,
    limit: u64,
    /// The disk budget of responses in progress.
    space: Arc<Space>,
    in_memory: Tier,
    on_disk: Tier,
    in_progress: Mutex<BTreeMap<CacheKey, InProgress>>,
}

/// A response that is queued or being written.
#[derive(Debug)]
struct InProgress {
    writer: Weak<Writer>,
    priority: Priority,
    heartbeat: Option<Heartbeat>,
}

/// Complete responses. The hasher is fixed to keep the simulator deterministic, which is safe because keys contain a
/// SHA-256.
type Tier = Cache<CacheKey, Reader, ByBytes, BuildHasherDefault<DefaultHasher>>;

/// Weighs an entry by its size, with this minimum.
#[derive(Debug, Clone)]
struct ByBytes(u64);

impl Weighter<CacheKey, Reader> for ByBytes {
    fn weight(&self, _same: &CacheKey, response: &Reader) -> u64 {
        response.length().max(self.0)
    }
}

fn cache(bytes: u64, least: u64) -> Tier {
    let mut options = OptionsBuilder::new();
    let entries = usize::try_from(bytes / least.max(1)).unwrap_or(usize::MAX);
    // A single shard, so that one response can use the whole capacity.
    options.shards(1).weight_capacity(bytes).estimated_items_capacity(entries.min(1_000));
    let options = options.build().expect("all required options are set");
    Cache::with_options(options, ByBytes(least), BuildHasherDefault::default(), DefaultLifecycle::default())
}

impl PackCache {
    /// Creates a cache of up to `bytes`, in at most `files_max` unlinked files in `folder`.
    pub(crate) fn new(durable: &Durable, folder: PathBuf, bytes: u64, files_max: usize) -> Self {
        Self(Arc::new(Shared {
            durable: durable.clone(),
            folder,
            files: AtomicU64::new(0),
            reused: AtomicU64::new(0),
            limit: bytes,
            space: Arc::new(Space::new(bytes)),
            in_memory: cache(bytes.min(memory::scaled(ALL_IN_MEMORY_BYTES) as u64), ENTRY_BYTES.min(bytes)),
            on_disk: cache(bytes, bytes / files_max.max(1) as u64),
            in_progress: Mutex::default(),
        }))
    }

    /// Serves a request from the cache or from `backend`. Without a key, the cache is bypassed.
    ///
    /// # Errors
    /// See [`Backend::exchange`].
    pub(crate) async fn exchange(
        &self,
        backend: &Arc<Backend>,
        key_dir: PathBuf,
        service: &'static str,
        cache_key: Option<CacheKey>,
        request: Request<Body>,
    ) -> Result<Response<Body>, ServeError> {
        let (head, rest) = request.into_parts();
        let start = buffer_prefix(rest, PREBUFFER_BYTES_MAX).await.map_err(|error| ServeError::Failed(error.0))?;
        let start = start.into_bytes();
        let lists_refs = |bytes: &[u8]| bytes.get(4..).is_some_and(|line| line.starts_with(b"command=ls-refs"));
        let may_pack = head.method == http::Method::POST && !start.as_ref().is_ok_and(|bytes| lists_refs(bytes));
        let sent = start.map_or_else(|long| long, full);
        let heartbeat = head.extensions.get().cloned();
        let client = head.headers.get(CLIENT).cloned();
        let priority = || backend.priority_of(client.as_ref());
        let backend = backend.clone();
        let request = Request::from_parts(head, sent);
        let span = trace::span_within!("git", service);
        let (started, mut has_started) = tokio::sync::oneshot::channel();
        let produce = async move {
            let _ = started.send(());
            backend.exchange(&key_dir, service, request).instrument(span).await
        };
        let mut response = match cache_key.filter(|_| self.0.limit > 0) {
            Some(cache_key) => self.share(cache_key, priority, heartbeat, produce.boxed()).await?,
            None => produce.await?,
        };
        // git copies packed objects without checking them. A cache hit does not read the mirror.
        if may_pack && has_started.try_recv().is_ok() {
            response.extensions_mut().insert(Unchecked);
        }
        Ok(response)
    }

    /// Returns the cached or in-progress response, or starts `produce`, which runs while any client reads it. A request
    /// never joins a run of lower priority, so that a busy client cannot slow down another.
    ///
    /// # Errors
    /// All waiters get the error of `produce`.
    pub(crate) async fn share(
        &self,
        cache_key: CacheKey,
        priority: impl FnOnce() -> Priority,
        heartbeat: Option<Heartbeat>,
        produce: BoxFuture<'static, Result<Response<Body>, ServeError>>,
    ) -> Result<Response<Body>, ServeError> {
        self.reader(cache_key, priority, heartbeat, produce).response().await
    }

    /// Like [`Self::share`], but returns a reader, which can also serve a range.
    pub(crate) fn reader(
        &self,
        cache_key: CacheKey,
        priority: impl FnOnce() -> Priority,
        heartbeat: Option<Heartbeat>,
        produce: BoxFuture<'static, Result<Response<Body>, ServeError>>,
    ) -> Reader {
        // Locked first, or a response that completes right now would be found in neither place.
        let mut in_progress = self.0.in_progress();
        if let Some(known) = self.0.complete(&cache_key) {
            return known;
        }
        let priority = priority();
        if let Some(joined) = self.0.join(in_progress.get(&cache_key), priority, heartbeat.as_ref()) {
            return joined;
        }
        let path = self.0.file();
        let space = self.0.space.clone();
        let writer = Arc::new(Writer::new(&self.0.durable, path, self.0.in_memory_max(), space));
        let reader = writer.reader().expect("nothing was written yet");
        in_progress.insert(cache_key.clone(), InProgress { writer: Arc::downgrade(&writer), priority, heartbeat });
        tokio::spawn(self.0.clone().fill(cache_key, writer, produce));
        reader
    }

    /// Like [`Self::reader`], but starts nothing.
    pub(crate) fn existing(
        &self,
        cache_key: &CacheKey,
        priority: impl FnOnce() -> Priority,
        heartbeat: Option<&Heartbeat>,
    ) -> Option<Reader> {
        let in_progress = self.0.in_progress();
        self.0.complete(cache_key).or_else(|| self.0.join(in_progress.get(cache_key), priority(), heartbeat))
    }

    /// Drops the responses of a mirror that depend on the edited references. Others stay valid, because git serves any object
    /// that the mirror has.
    pub(crate) fn forget_changed(&self, key_dir: &Path, edits: &Edits) {
        let is_changed = |scope: &Scope| scope.is_all() || edits.keys().any(|name| scope.covers(name));
        self.retain(|cache_key| cache_key.key_dir != key_dir || !is_changed(&cache_key.scope));
    }

    /// Drops all responses of a mirror. Current readers are not affected.
    pub(crate) fn forget(&self, key_dir: &Path) {
        self.retain(|cache_key| cache_key.key_dir != key_dir);
    }

    /// Drops one response. Current readers are not affected.
    pub(crate) fn forget_response(&self, dropped: &CacheKey) {
        self.retain(|cache_key| cache_key != dropped);
    }

    fn retain(&self, keep: impl Fn(&CacheKey) -> bool) {
        self.0.in_progress().retain(|cache_key, _| keep(cache_key));
        self.0.in_memory.retain(|cache_key, _| keep(cache_key));
        self.0.on_disk.retain(|cache_key, _| keep(cache_key));
    }

    /// Returns the cache's hits, misses and size.
    pub(crate) fn measures(&self) -> [Metric; 3] {
        let Shared { reused, files, in_memory, on_disk, .. } = &*self.0;
        let count =
            |name, help, count: &AtomicU64| Metric { name, help, value: count.load(Ordering::Relaxed), is_total: true };
        [
            count("git_answers_reused", "Pack cache hits", reused),
            count("git_answers_made", "Pack cache misses", files),
            Metric {
                name: "git_answers_bytes",
                help: "Size of the pack cache in bytes",
                value: in_memory.weight() + on_disk.weight(),
                is_total: false,
            },
        ]
    }

    /// Resizes the cache for a disk with `free` bytes left.
    pub(crate) fn fit_to_disk(&self, free: u64) {
        let kept = self.0.on_disk.weight();
        let most = (free.saturating_add(kept) / FREE_SHARE).min(self.0.limit);
        self.0.space.limit.store(most, Ordering::Relaxed);
        if most != self.0.on_disk.capacity() {
            self.0.on_disk.set_capacity(most);
        }
    }
}

impl Shared {
    fn in_progress(&self) -> MutexGuard<'_, BTreeMap<CacheKey, InProgress>> {
        self.in_progress.lock().expect("no panic under this lock")
    }

    /// Returns a cached response, unless it is damaged.
    fn complete(&self, cache_key: &CacheKey) -> Option<Reader> {
        let known = self.in_memory.get(cache_key).or_else(|| self.on_disk.get(cache_key))?;
        if known.is_damaged() {
            self.on_disk.remove(cache_key);
            return None;
        }
        self.reused.fetch_add(1, Ordering::Relaxed);
        Some(known)
    }

    /// Joins a response in progress, unless its priority is lower or its start is gone.
    fn join(&self, entry: Option<&InProgress>, priority: Priority, heartbeat: Option<&Heartbeat>) -> Option<Reader> {
        let entry = entry.filter(|entry| entry.priority >= priority)?;
        let reader = entry.writer.upgrade()?.reader()?;
        if let Some((own, leader)) = heartbeat.zip(entry.heartbeat.as_ref()) {
            own.follow(leader);
        }
        self.reused.fetch_add(1, Ordering::Relaxed);
        Some(reader)
    }

    fn file(&self) -> PathBuf {
        self.folder.join(format!("answer-{}", self.files.fetch_add(1, Ordering::Relaxed)))
    }

    fn in_memory_max(&self) -> u64 {
        MEMORY_BYTES_MAX.min(self.limit / MEMORY_SHARE)
    }

    /// Writes the response while it has readers, and caches it if it completes.
    async fn fill(
        self: Arc<Self>,
        cache_key: CacheKey,
        writer: Arc<Writer>,
        produce: BoxFuture<'static, Result<Response<Body>, ServeError>>,
    ) {
        let mut written = std::pin::pin!(write(&writer, produce));
        let to_keep = loop {
            tokio::select! {
                biased;
                to_keep = &mut written => break to_keep,
                () = writer.abandoned() => {
                    let mut in_progress = self.in_progress();
                    // No client can join while this is locked.
                    if writer.is_abandoned() {
                        remove(&mut in_progress, &cache_key, &writer);
                        return;
                    }
                }
            }
        };
        let mut in_progress = self.in_progress();
        // If the entry is gone, the mirror was invalidated.
        if remove(&mut in_progress, &cache_key, &writer)
            && to_keep
            && let Some(response) = writer.reader()
        {
            let is_small = response.length() <= self.in_memory_max();
            if is_small { &self.in_memory } else { &self.on_disk }.insert(cache_key, response);
        }
    }
}

/// Removes the entry of `writer`. Returns whether it was there.
fn remove(in_progress: &mut BTreeMap<CacheKey, InProgress>, cache_key: &CacheKey, writer: &Arc<Writer>) -> bool {
    let is_there = in_progress.get(cache_key).is_some_and(|entry| entry.writer.as_ptr() == Arc::as_ptr(writer));
    if is_there {
        in_progress.remove(cache_key);
    }
    is_there
}

/// Spools the response. Returns whether it is complete and cacheable.
async fn write(writer: &Writer, produce: BoxFuture<'static, Result<Response<Body>, ServeError>>) -> bool {
    let (head, mut body) = match produce.await {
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
