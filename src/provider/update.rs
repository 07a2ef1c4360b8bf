//! The context of one update: its inputs from the node, and its progress reports.

use std::{
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use http::{Request, Response};
use http_body_util::BodyExt;
use tokio::{sync::watch, time::Instant};

use super::{
    at_least::version_in,
    body::{Body, BoxError, body},
    download::RunningDownload,
    tier::{OriginCall, UpstreamAge},
    version::{AskedAt, DataVersion},
};
use crate::key::{Key, NodeName};

/// Why an update runs. This is also its queue priority, most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub enum UpdateReason {
    /// A client waits for the key.
    Request,
    /// The key has fewer replicas than it should.
    Repair,
    /// The key is held and may be out of date.
    Refresh,
    /// The ring gave the key to this node.
    Rebalance,
}

/// Sends requests to other nodes on behalf of an update.
#[async_trait]
pub trait PeerFetch: Send + Sync + 'static {
    /// Calls `peer`'s [`Provider::export`](super::Provider::export) for `key`.
    ///
    /// # Errors
    /// The peer cannot be reached, or refuses.
    async fn fetch(&self, peer: &NodeName, key: &Key, request: Request<Body>) -> Result<Response<Body>, BoxError>;
}

/// For an update that reads only from the origin.
pub(crate) struct NoPeers;

#[async_trait]
impl PeerFetch for NoPeers {
    async fn fetch(&self, _: &NodeName, _: &Key, _: Request<Body>) -> Result<Response<Body>, BoxError> {
        Err("this update reads only from the origin".into())
    }
}

/// The inputs of an update, and its means of reporting to the node.
#[derive(Clone)]
pub struct UpdateContext {
    reason: UpdateReason,
    peers: Vec<NodeName>,
    parent_holders: Vec<NodeName>,
    fetch: Arc<dyn PeerFetch>,
    changed: Arc<OnceLock<bool>>,
    progress: Progress,
    asked_at: AskedAt,
    /// The earliest time that is later than that of the local copy.
    not_before: AskedAt,
    /// The last peer that was copied from, and the fetch time of its data.
    copied: Arc<Mutex<Option<(NodeName, AskedAt)>>>,
    is_damaged: bool,
    may_split: bool,
    /// Whether the first copy may be [partial](super::Scoped::is_partial).
    pub(crate) may_be_partial: bool,
    /// Whether a built-in provider that gets this update is behind a wrapper without `Provider::inner`.
    pub(crate) hides_built_in: bool,
    /// Whether serving from the local copy has failed.
    pub(crate) is_suspect: bool,
    /// The content to store, if the cluster has computed it.
    pub(crate) derived: Option<bytes::Bytes>,
    wanted_parts: Vec<String>,
    /// Set if the provider has decided the outcome without asking its origin.
    pub(crate) decided_locally: Arc<OnceLock<()>>,
    /// Set if a successful update has only stored that the origin has deleted the key.
    pub(crate) stored_deletion: Arc<OnceLock<()>>,
}

/// The progress of an update. Clones share the counters.
#[derive(Debug, Clone, Default)]
pub(crate) struct Progress(Arc<Counted>);

#[derive(Debug, Default)]
struct Counted {
    received: AtomicU64,
    expected: AtomicU64,
    /// Reports of work that transferred no bytes.
    signs: AtomicU64,
    /// Whether clients can read from the update. It is sent again whenever more becomes readable.
    readable: watch::Sender<bool>,
    /// Whether the update runs code that cannot report progress.
    is_silent: OnceLock<()>,
    download: Mutex<Option<Download>>,
}

/// The origin's response that an update is reading.
#[derive(Debug)]
struct Download {
    content_type: String,
    began: Instant,
    last_chunk: Option<Instant>,
}

impl Progress {
    /// Adds to the bytes received.
    pub(crate) fn note(&self, bytes: u64) {
        self.0.received.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns the bytes received.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.received.load(Ordering::Relaxed)
    }

    /// Returns the expected total, if it is known.
    pub(crate) fn expected(&self) -> Option<u64> {
        Some(self.0.expected.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    pub(crate) fn readable(&self) -> watch::Receiver<bool> {
        self.0.readable.subscribe()
    }

    pub(crate) fn is_readable(&self) -> bool {
        *self.0.readable.borrow()
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.0.is_silent.get().is_some()
    }

    /// Returns a counter that grows while the update makes progress.
    pub(crate) fn mark(&self) -> u64 {
        self.bytes() + self.0.signs.load(Ordering::Relaxed)
    }

    /// Describes the download from the origin, once its body has begun.
    pub(crate) fn download(&self, since_failure: Option<Duration>) -> Option<RunningDownload> {
        let download = self.lock_download();
        let Download { content_type, began, last_chunk } = download.as_ref()?;
        Some(RunningDownload::new(content_type.clone(), began.elapsed(), last_chunk.as_ref()?.elapsed(), since_failure))
    }

    fn lock_download(&self) -> MutexGuard<'_, Option<Download>> {
        self.0.download.lock().expect("no panic under this lock")
    }
}

impl UpdateContext {
    /// Creates a context for testing a provider. Normally the node creates it.
    #[must_use]
    pub fn new(reason: UpdateReason, peers: Vec<NodeName>, fetch: Arc<dyn PeerFetch>) -> Self {
        let (changed, progress, asked_at, copied) = Default::default();
        Self {
            reason,
            peers,
            parent_holders: Vec::new(),
            fetch,
            changed,
            progress,
            asked_at,
            not_before: asked_at,
            copied,
            is_damaged: false,
            may_split: false,
            may_be_partial: false,
            hides_built_in: false,
            is_suspect: false,
            derived: None,
            wanted_parts: Vec::new(),
            decided_locally: Arc::default(),
            stored_deletion: Arc::default(),
        }
    }

    /// Fails if the node does not reach the calling provider through `Provider::inner`. It would serve the copy unchecked for ever.
    #[cfg(any(feature = "files", feature = "git"))]
    pub(crate) fn require_validation(&self) -> Result<(), super::UpdateError> {
        const REASON: &str = "the node's provider wraps Git, Files or Mirror, and would serve outdated data; \
            return the wrapped provider from `Provider::inner`";
        if self.hides_built_in { Err(super::UpdateError::Failed(REASON.to_owned())) } else { Ok(()) }
    }

    /// Returns why the update runs.
    #[must_use]
    pub fn reason(&self) -> UpdateReason {
        self.reason
    }

    /// Returns the peers to copy the key from, best first. If there are none, fetch it from the origin.
    #[must_use]
    pub fn peers(&self) -> &[NodeName] {
        &self.peers
    }

    /// Optionally reports whether the update changed the data, so that the node can adapt its refresh interval. Only
    /// the first call counts.
    pub fn report_changed(&self, changed: bool) {
        let _ = self.changed.set(changed);
    }

    /// Returns the first value passed to [`UpdateContext::report_changed`] on any clone.
    #[must_use]
    pub fn changed(&self) -> Option<bool> {
        self.changed.get().copied()
    }

    /// Returns the version of the fetched data. `content` identifies that data, for example by its hash. Store the
    /// version with the data and return it from [`Provider::version`](super::Provider::version), so that nodes can
    /// detect stale replicas.
    #[must_use]
    pub fn version(&self, content: impl AsRef<[u8]>) -> DataVersion {
        let copied = self.copied().as_ref().map(|(_, asked_at)| *asked_at);
        DataVersion::of(content.as_ref(), copied.unwrap_or_else(|| self.confirmed_at()))
    }

    /// Returns a version that is just later than all known ones.
    #[cfg(feature = "git")]
    pub(crate) fn earliest_version(&self) -> DataVersion {
        DataVersion::of(&[], self.not_before)
    }

    /// Returns when the origin had the fetched data. Backdating a copy from an upstream tier keeps ages from adding up.
    fn confirmed_at(&self) -> AskedAt {
        match OriginCall::upstream_age() {
            UpstreamAge { stale: Some(_), .. } => self.not_before,
            UpstreamAge { age, .. } => self.asked_at.earlier_by(age).max(self.not_before),
        }
    }

    /// Records the version in a response of `peer`. The copied data is at least that new.
    fn note_copied(&self, peer: &NodeName, response: &Response<Body>) {
        let named = version_in(response.headers());
        let Some(asked_at) = named.map(DataVersion::asked_at).filter(|asked_at| *asked_at > AskedAt::default()) else {
            return;
        };
        let mut copied = self.copied();
        let before = copied.take().filter(|(name, _)| name == peer).map(|(_, before)| before);
        *copied = Some((peer.clone(), before.map_or(asked_at, |before| before.min(asked_at))));
    }

    fn copied(&self) -> MutexGuard<'_, Option<(NodeName, AskedAt)>> {
        self.copied.lock().expect("no panic under this lock")
    }

    /// Sets when the data was requested from the origin.
    pub(crate) fn asked_at(self, asked_at: AskedAt) -> Self {
        Self { asked_at, ..self }
    }

    /// Limits how far the version may be backdated.
    pub(crate) fn not_before(self, not_before: AskedAt) -> Self {
        Self { not_before, ..self }
    }

    /// Returns whether the local copy is known to be corrupt. If so, replace it, and reuse only parts that you have
    /// verified.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.is_damaged
    }

    /// Sets whether the local copy is corrupt.
    #[must_use]
    pub fn with_damage(self, is_damaged: bool) -> Self {
        Self { is_damaged, ..self }
    }

    /// Returns whether the caller can serve a file that is split into blocks, as a node can.
    pub(crate) fn may_split(&self) -> bool {
        self.may_split
    }

    pub(crate) fn with_splitting(self, may_split: bool) -> Self {
        Self { may_split, ..self }
    }

    /// Returns the other nodes that hold the [parent](super::Provider::parent_of) of the key.
    pub(crate) fn parent_holders(&self) -> &[NodeName] {
        &self.parent_holders
    }

    pub(crate) fn with_parent_holders(self, parent_holders: Vec<NodeName>) -> Self {
        Self { parent_holders, ..self }
    }

    /// Returns the [parts](super::Provider::has_part) that requests are waiting for. If an ordinary update does not include
    /// them, a provider may ask the origin for them by name. The names come from clients, and may not exist.
    #[must_use]
    pub fn wanted_parts(&self) -> &[String] {
        &self.wanted_parts
    }

    /// Sets the parts that requests are waiting for.
    #[must_use]
    pub fn with_wanted_parts(self, wanted_parts: Vec<String>) -> Self {
        Self { wanted_parts, ..self }
    }

    pub(crate) fn with_progress(self, progress: Progress) -> Self {
        Self { progress, ..self }
    }

    /// Reports more bytes received from the origin; [`UpdateContext::fetch`] counts its own. An update that reports no
    /// progress counts as stalled. The node may cancel it if no request waits for it, or if its origin uses more than
    /// its share of the updaters while others wait.
    pub fn note_progress(&self, bytes: u64) {
        self.progress.note(bytes);
    }

    /// Reports progress that transfers no bytes, such as verifying a download. Call this every few seconds.
    pub fn note_work(&self) {
        self.progress.0.signs.fetch_add(1, Ordering::Relaxed);
    }

    /// Reports that the origin has begun to send new content.
    #[cfg(feature = "files")]
    pub(crate) fn note_download(&self, content_type: String) {
        *self.progress.lock_download() = Some(Download { content_type, began: Instant::now(), last_chunk: None });
    }

    /// Reports a chunk of that content. An empty one means that the source is buffering.
    #[cfg(feature = "files")]
    pub(crate) fn note_chunk(&self, bytes: usize) {
        match bytes {
            0 => self.note_work(),
            _ => self.note_progress(bytes as u64),
        }
        if let Some(download) = &mut *self.progress.lock_download() {
            download.last_chunk = Some(Instant::now());
        }
    }

    /// Notifies the waiting requests that [`Provider::serve_part`](super::Provider::serve_part) can respond to them now.
    pub fn note_readable(&self) {
        self.progress.0.readable.send_replace(true);
    }

    /// Declares that the update cannot report progress, so that it is not restarted for being slow.
    pub(crate) fn note_silent(&self) {
        let _ = self.progress.0.is_silent.set(());
    }

    /// Optionally adds to the expected size of the update, for progress displays.
    pub fn expect_bytes(&self, bytes: u64) {
        self.progress.0.expected.fetch_add(bytes, Ordering::Relaxed);
    }

    /// Returns the bytes counted by [`UpdateContext::note_progress`] and [`UpdateContext::fetch`] on all clones.
    #[must_use]
    pub fn progress_bytes(&self) -> u64 {
        self.progress.bytes()
    }

    #[cfg(test)]
    pub(crate) fn progress(&self) -> &Progress {
        &self.progress
    }

    /// Sends a request to `peer`'s [`Provider::export`](super::Provider::export). The body of the
    /// response streams and fails if the peer dies.
    ///
    /// # Errors
    /// The peer cannot be reached, or refuses; try the next one.
    pub async fn fetch(&self, peer: &NodeName, key: &Key, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        let progress = self.progress.clone();
        let response = self.fetch.fetch(peer, key, request).await?;
        self.note_copied(peer, &response);
        Ok(response.map(|inner| {
            body(inner.map_frame(move |frame| {
                progress.note(frame.data_ref().map_or(0, |data| data.len() as u64));
                frame
            }))
        }))
    }
}

impl fmt::Debug for UpdateContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UpdateContext")
            .field("reason", &self.reason)
            .field("peers", &self.peers)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::provider::{VERSION, empty};

    /// Each peer responds with its name as the version.
    struct Named;

    #[async_trait]
    impl PeerFetch for Named {
        async fn fetch(
            &self,
            peer: &NodeName,
            _key: &Key,
            _request: Request<Body>,
        ) -> Result<Response<Body>, BoxError> {
            Ok(Response::builder().header(VERSION, format!("{peer}-00000007")).body(empty())?)
        }
    }

    #[tokio::test]
    async fn a_copy_is_as_old_as_the_response_that_it_was_made_from() {
        let key = Key::new("k").unwrap();
        let names = ["9.0", "7.0", "0.0"].map(|name| NodeName::new(name).unwrap());
        let context = UpdateContext::new(UpdateReason::Repair, names.to_vec(), Arc::new(Named));
        let context = context.asked_at(AskedAt::after(3, DataVersion::UNKNOWN));
        let time = || context.version("x").to_string().split('-').next().unwrap().to_owned();
        assert_eq!(time(), "3.0", "what the claims say");
        for (name, expected) in names.iter().zip(["9.0", "7.0", "7.0"]) {
            context.fetch(name, &key, Request::new(empty())).await.unwrap();
            assert_eq!(time(), expected);
        }
    }
}
