//! What an update of one key knows from the node, and what it reports to the node.

use std::{
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
};

use async_trait::async_trait;
use http::{Request, Response};
use http_body_util::BodyExt;

use super::{
    at_least::version_in,
    body::{Body, BoxError, body},
    version::{AskedAt, DataVersion},
};
use crate::key::{Key, NodeName};

/// Why an update runs; also its place in the queue, most urgent first.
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

/// What an update knows from the node, and how it reports to it.
#[derive(Clone)]
pub struct UpdateContext {
    reason: UpdateReason,
    peers: Vec<NodeName>,
    parent_holders: Vec<NodeName>,
    fetch: Arc<dyn PeerFetch>,
    changed: Arc<OnceLock<bool>>,
    progress: Progress,
    asked_at: AskedAt,
    /// The peer that was copied from last, and how old its data is by its responses.
    copied: Arc<Mutex<Option<(NodeName, AskedAt)>>>,
    is_damaged: bool,
    wanted_parts: Vec<String>,
}

/// How far an update has come. A handle; clones count together.
#[derive(Debug, Clone, Default)]
pub(crate) struct Progress(Arc<Counted>);

#[derive(Debug, Default)]
struct Counted {
    received: AtomicU64,
    expected: AtomicU64,
    /// Signs of work that brought no bytes.
    signs: AtomicU64,
}

impl Progress {
    /// The update has received `bytes` more.
    pub(crate) fn note(&self, bytes: u64) {
        self.0.received.fetch_add(bytes, Ordering::Relaxed);
    }

    /// All bytes that the update has received.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.received.load(Ordering::Relaxed)
    }

    /// All bytes that it will receive, as far as it knows.
    pub(crate) fn expected(&self) -> Option<u64> {
        Some(self.0.expected.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// A number that grows for as long as the update does anything.
    pub(crate) fn mark(&self) -> u64 {
        self.bytes() + self.0.signs.load(Ordering::Relaxed)
    }
}

impl UpdateContext {
    /// Nodes create these. The constructor is public for tests of a provider on its own.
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
            copied,
            is_damaged: false,
            wanted_parts: Vec::new(),
        }
    }

    /// Why the update runs.
    #[must_use]
    pub fn reason(&self) -> UpdateReason {
        self.reason
    }

    /// The nodes to copy the key from, best first. Empty: fetch it from the origin.
    #[must_use]
    pub fn peers(&self) -> &[NodeName] {
        &self.peers
    }

    /// Reports whether the update changes what the node holds, if the provider can tell. The first
    /// call counts. The node refreshes the key more or less often accordingly. A provider need not
    /// call this.
    pub fn report_changed(&self, changed: bool) {
        let _ = self.changed.set(changed);
    }

    /// The first value that this or any clone gave to [`UpdateContext::report_changed`].
    #[must_use]
    pub fn changed(&self) -> Option<bool> {
        self.changed.get().copied()
    }

    /// The version of `content`, which the update brings: anything that is the same for equal data and
    /// almost certainly differs for other data, such as a hash of all of it. A provider keeps the version
    /// with the data and returns it from [`Provider::version`](super::Provider::version), so that nodes
    /// learn which copies are old.
    #[must_use]
    pub fn version(&self, content: impl AsRef<[u8]>) -> DataVersion {
        let copied = self.copied().as_ref().map(|(_, asked_at)| *asked_at);
        DataVersion::of(content.as_ref(), copied.unwrap_or(self.asked_at))
    }

    /// Notes the version that a response of `peer` names. Its data may have become newer since, but not older.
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

    /// The same, for data that its origin was asked for at this time: now, or before it was copied.
    pub(crate) fn asked_at(self, asked_at: AskedAt) -> Self {
        Self { asked_at, ..self }
    }

    /// Whether the copy on this machine is known to be damaged. Then the update makes it anew, and uses nothing
    /// of it that it has not verified.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        self.is_damaged
    }

    /// The same, for a copy that is damaged or not.
    #[must_use]
    pub fn with_damage(self, is_damaged: bool) -> Self {
        Self { is_damaged, ..self }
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

    /// Reports that the update received `bytes` more from the origin. [`UpdateContext::fetch`] counts its own bytes.
    /// The node may cancel an update without progress: when no request waits for it any more, or
    /// when its origin has more than its share of the updaters and keys of another origin wait. The
    /// updates of a provider that never calls this are without progress.
    pub fn note_progress(&self, bytes: u64) {
        self.progress.note(bytes);
    }

    /// Reports that the update makes progress without receiving anything, for example that it checks what it has
    /// received. Call this every few seconds.
    pub fn note_work(&self) {
        self.progress.0.signs.fetch_add(1, Ordering::Relaxed);
    }

    /// Reports that the update is going to receive `bytes` more than were reported before, so that people see which
    /// part of it is done. A provider need not call this.
    pub fn expect_bytes(&self, bytes: u64) {
        self.progress.0.expected.fetch_add(bytes, Ordering::Relaxed);
    }

    /// All bytes that this or any clone has received, by [`UpdateContext::note_progress`] and
    /// [`UpdateContext::fetch`].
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

    /// Each peer answers with the version that is its name.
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
        let (key, names) = (Key::new("k").unwrap(), ["9.0", "7.0", "0.0"].map(|name| NodeName::new(name).unwrap()));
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
