//! The provider: the local keys of a node. A program implements it to spread its keys over a
//! cluster.
//!
//! A node owns one [`Provider`]. The node decides *which* keys are held *where* and *when* they are
//! fetched; the provider alone knows *what* a key is. The contract that everything else rests on:
//!
//! - When `update` returns `Ok`, the key is durable on this machine, and `has` says so, also after
//!   a crash.
//! - `update` never runs twice at once for the same key. It may run while `serve` serves that key,
//!   so replace data atomically and let readers finish on the old version.
//! - A future that is dropped is cancelled: no key may be left half written.
//!
//! [`testing::provider_suite`](crate::testing::provider_suite) checks these rules, and those of each method, for a provider.

mod at_least;
mod body;
mod client;
mod errors;
mod messages;
mod metric;
mod miss_policy;
mod ownership;
mod scrub_throttle;
mod update;
mod version;

use http::{Request, Response};

/// What a provider names from other crates, in the versions that [`Provider`] uses.
pub use async_trait::async_trait;
pub use bytes::Bytes;
pub use futures::stream::BoxStream;
pub use http;

pub(crate) use self::at_least::version_in;
pub use self::{
    at_least::{AT_LEAST, AtLeast, NotAtLeast, SECOND_OPINION, VERSION},
    body::{Body, BodyError, BoxError, body, empty, full},
    client::CLIENT,
    errors::{Damaged, ProviderError, ServeError, Unchecked, UpdateError},
    messages::{Handlers, Message},
    metric::Metric,
    miss_policy::{MissPolicy, PendingResponse},
    ownership::{Ownership, WatchOwnership},
    scrub_throttle::ScrubThrottle,
    update::{PeerFetch, UpdateContext, UpdateReason},
    version::{DataVersion, NotAVersion},
};
pub(crate) use self::{
    errors::is_shortage,
    messages::{ToHandler, path_of, refusal, replies},
    update::Progress,
    version::AskedAt,
};
// Former names. Unlike a type alias, a re-export also works in `use Meanwhile::*`.
pub use self::{
    metric::Metric as Measure,
    miss_policy::{MissPolicy as Meanwhile, PendingResponse as Awaited},
    scrub_throttle::ScrubThrottle as Reading,
};
use crate::key::{Key, KeyError};

/// The local keys of one node. All methods take `&self` and may run concurrently; see the module
/// documentation for the rules.
#[async_trait]
pub trait Provider: Send + Sync + 'static {
    /// The key that a request path belongs to. `path` is the raw path of the URI, with its leading
    /// slash and its percent escapes. The default makes every path a key of its own.
    ///
    /// # Errors
    /// The path names no key that this provider could have; the client gets 400 with the reason.
    fn key_of(&self, path: &str) -> Result<Key, KeyError> {
        Key::from_path(path)
    }

    /// The key that a request belongs to. The default uses the path alone. If the origin answers
    /// two requests differently because of their queries, and the provider would answer them alike,
    /// the provider refuses them here.
    ///
    /// # Errors
    /// As [`Provider::key_of`].
    fn key_of_request(&self, uri: &http::Uri) -> Result<Key, KeyError> {
        self.key_of(uri.path())
    }

    /// The key of a repository that its forge names by one of these URLs or by this path, whatever
    /// the name of its host. Forges report pushes in this form. The default knows no such key.
    fn key_of_repository(&self, urls: &[&str], path: Option<&str>) -> Option<Key> {
        let _ = (urls, path);
        None
    }

    /// The origin of `key`, from which a node fetches it if no peer has it: a host, for instance.
    /// Updates share the updaters fairly by origin, so that an origin that hangs does not stop the
    /// keys of others. The default is the first component of the key. A provider with one origin
    /// for all keys returns the same text for each.
    fn origin_of(&self, key: &Key) -> String {
        key.components().next().unwrap_or_default().to_owned()
    }

    /// The kind of the keys, in a few words, such as `git`. The kind is the same on all nodes of a
    /// cluster, and differs where a key of one node has no meaning on another. Members refuse a
    /// node whose kind differs from theirs. `None`, the default, matches every kind.
    fn kind(&self) -> Option<String> {
        None
    }

    /// Whether the operator's rules allow the key to be fetched, as far as the provider can
    /// determine without the origin. Nodes refuse pins of keys that the rules exclude.
    ///
    /// # Errors
    /// The rule.
    fn may_fetch(&self, key: &Key) -> Result<(), String> {
        let _ = key;
        Ok(())
    }

    /// As [`Provider::may_fetch`], for a pattern of keys (`*` is any run of characters, `?` any
    /// single one): whether the rules allow any matching key to be fetched. Nodes refuse the pin of
    /// a pattern that the rules exclude.
    ///
    /// # Errors
    /// The rule.
    fn may_fetch_some(&self, pattern: &Key) -> Result<(), String> {
        let _ = pattern;
        Ok(())
    }

    /// The key that a client has to be allowed to read in order to read `key`. An attachment of a document, for instance,
    /// may be for the readers of the document. By default, it is `key` itself.
    fn read_as(&self, key: &Key) -> Key {
        key.clone()
    }

    /// The response to a request that is the same whatever `key` holds, such as that the method is
    /// not allowed. The node calls this before it looks for the key, so that a request which is
    /// refused anyway makes no node fetch anything. By default every request needs its key.
    fn refuse(&self, key: &Key, request: &http::request::Parts) -> Option<Response<Body>> {
        let _ = (key, request);
        None
    }

    /// Whether the key is on this machine, complete.
    ///
    /// # Errors
    /// The provider cannot determine it.
    async fn has(&self, key: &Key) -> Result<bool, ProviderError>;

    /// All keys on this machine, as the provider finds them. The node registers each key while the
    /// stream continues, so the stream need not be quick, and it must not collect the keys first.
    /// The node logs an item that is an error and skips it.
    fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>>;

    /// Fetches the key, or brings it up to date, and makes it durable. Where
    /// [`UpdateContext::peers`] is not empty, copy from one of those nodes; contact the origin only
    /// when it is empty. Report to [`UpdateContext::report_changed`] whether there was anything
    /// new, and to [`UpdateContext::note_progress`] how the update proceeds: the node cancels an
    /// update that makes no progress once no request waits for it.
    ///
    /// Dropping the future cancels the update and must leave the previous state, or none.
    ///
    /// # Errors
    /// Nothing became visible; the variant determines what the cluster does next.
    async fn update(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError>;

    /// The version of the data on this machine, as [`UpdateContext::version`] made it for the update that
    /// brought the data. Nodes copy a newer version from each other as soon as they learn of it, so
    /// that a node which was away during an update does not serve old data for long. The node calls
    /// this after each update, and for each key when it starts. `None`, the default: the provider keeps
    /// no versions, and a copy is as new as its last update.
    ///
    /// # Errors
    /// The version cannot be read; the data counts as of unknown age.
    async fn version(&self, key: &Key) -> Result<Option<DataVersion>, ProviderError> {
        let _ = key;
        Ok(None)
    }

    /// Whether the data on this machine has the part that a client calls `part`, such as a commit of a
    /// repository, and answers for it now. By default, data has no parts with names.
    ///
    /// # Errors
    /// The data cannot be read.
    async fn has_part(&self, key: &Key, part: &str) -> Result<bool, ProviderError> {
        let _ = (key, part);
        Ok(false)
    }

    /// Reads all data of the key on this machine, and compares it with what was written, such as by hashes.
    /// Call [`ScrubThrottle::note`] for all bytes that are read. The node does this for every key within the scrub
    /// interval, and earlier if reading it failed. By default there is nothing to compare.
    ///
    /// # Errors
    /// [`ServeError::Failed`]: the data is damaged. The node has it made anew by an update with
    /// [`UpdateContext::is_damaged`].
    async fn verify(&self, key: &Key, reading: &ScrubThrottle) -> Result<(), ServeError> {
        let _ = (key, reading);
        Ok(())
    }

    /// Deletes the key from this machine. Removing an absent key is not an error.
    ///
    /// # Errors
    /// The key may still be there; the node calls [`Provider::has`] to know what to claim.
    async fn remove(&self, key: &Key) -> Result<(), ProviderError>;

    /// Called once, at the start of the node. `watch(prefix)` tells which keys the node should keep, and which it gains and
    /// loses, as [`Client::ownership`](crate::Client::ownership). For work that one node or a few do for a key, such as an
    /// index beside the data. The default watches nothing.
    fn follow_ownership(&self, watch: WatchOwnership<'_>) {
        let _ = watch;
    }

    /// Whether equal requests get equal responses for as long as the data is the same. Clients that send one node the
    /// same request at once may then share a response that another node gives. By default each request is
    /// answered by itself.
    fn is_shared(&self, request: &http::request::Parts) -> bool {
        let _ = request;
        false
    }

    /// Answers a request for something in `key`. A 404 or 500 *response* is an answer, and the node
    /// passes it on as it is. An `Err` means that this node cannot answer for the key at all;
    /// another holder is tried, and this node corrects its claim.
    ///
    /// # Errors
    /// See [`ServeError`].
    async fn serve(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError>;

    /// Answers a HEAD request for something in a key that no node holds, from what the origin
    /// reports about it, so that the client need not wait for the whole fetch. `None`, the default:
    /// a node has to fetch the key first. The answer has to be what [`Provider::serve`] would
    /// return afterwards, or less.
    ///
    /// # Errors
    /// The origin does not report it; the node then fetches the key.
    async fn preview(&self, key: &Key, request: &http::request::Parts) -> Result<Option<Response<Body>>, UpdateError> {
        let _ = (key, request);
        Ok(None)
    }

    /// What a node can do about a request while a node still fetches its key. `body` is the whole
    /// body of the request. Requests with longer bodies, and requests that may not be repeated,
    /// only wait. By default every request only waits.
    fn meanwhile(&self, key: &Key, request: &http::request::Parts, body: &[u8]) -> MissPolicy {
        let _ = (key, request, body);
        MissPolicy::Wait
    }

    /// Answers a request of the kind [`MissPolicy::Part`] on the node whose [`Provider::update`] of
    /// `key` runs, from the data that the update has brought so far. The call may wait until there
    /// is enough data, and is dropped when the update ends. `None`, the default: the provider has
    /// no answer now; the node calls it again in a moment. The answer has to be what
    /// [`Provider::serve`] would return afterwards.
    ///
    /// # Errors
    /// As [`Provider::serve`]; the request waits for the key then.
    async fn serve_part(&self, key: &Key, request: Request<Bytes>) -> Result<Option<Response<Body>>, ServeError> {
        let _ = (key, request);
        Ok(None)
    }

    /// Begins the response to a request of the kind [`MissPolicy::Begin`], before any node has the
    /// key. The body of the response continues with that of the awaited one, or reports why there
    /// is none.
    ///
    /// # Errors
    /// The response cannot be begun; the node awaits the returned value without it.
    fn begin(
        &self,
        key: &Key,
        request: &Request<Bytes>,
        awaited: PendingResponse,
    ) -> Result<Response<Body>, PendingResponse> {
        let _ = (key, request);
        Err(awaited)
    }

    /// Whether the origin has the key now, so that a node could fetch it again. When no node of the
    /// cluster has free disk space, the only copy of an unpinned key may be removed if the answer
    /// is `Some(true)`. The node calls this for a few keys a second at most, and it should cost
    /// less than a fetch. `None`, the default: the provider cannot tell, and the copy stays.
    ///
    /// # Errors
    /// The origin cannot be reached; the copy stays. After [`UpdateError::Later`], or errors about
    /// several keys in a row, the node leaves the origin alone for a while.
    async fn is_at_origin(&self, key: &Key) -> Result<Option<bool>, UpdateError> {
        let _ = key;
        Ok(None)
    }

    /// Whether the origin gives the key to a client that sends it this credential, the value of `Authorization`. A gateway
    /// that leaves rights to the origins asks this before it looks for the key, for each client and key once in a while.
    /// By default the provider cannot tell, and nobody reads.
    ///
    /// # Errors
    /// The origin does not answer.
    async fn admits(&self, key: &Key, credential: Option<&http::HeaderValue>) -> Result<Admission, UpdateError> {
        let _ = (key, credential);
        Err(UpdateError::Failed("this data has no origin that knows its clients".to_owned()))
    }

    /// Answers another node that copies the key in its own [`Provider::update`], through
    /// [`UpdateContext::fetch`]. Unlike [`Provider::serve`] it is never reached by clients, so the
    /// provider may choose its paths freely.
    ///
    /// # Errors
    /// As [`Provider::serve`].
    async fn export(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        self.serve(key, request).await
    }

    /// How much disk space there is for keys, according to the file system or a quota. The node
    /// calls this every few seconds, and when an update found no space, so the call has to be
    /// cheap. A node that runs out of space takes no new keys until it has some again.
    ///
    /// `None`, the default: the provider cannot tell, and the node never considers itself full.
    ///
    /// # Errors
    /// The provider cannot determine it; the last known capacity stands.
    async fn capacity(&self) -> Result<Option<Capacity>, ProviderError> {
        Ok(None)
    }

    /// What this machine has of `key`, for operators and for estimates. The call may read the disk
    /// or run a short program, as the node calls it for a few keys now and then. By default nothing
    /// is known.
    ///
    /// # Errors
    /// The key is not here, or cannot be read.
    async fn describe(&self, key: &Key) -> Result<Description, ProviderError> {
        let _ = key;
        Ok(Description::default())
    }

    /// What this provider tells about itself in numbers, such as the programs that it runs. They are among the metrics of
    /// the node, and read at each scrape, so the call has to be cheap. By default there are none.
    fn measures(&self) -> Vec<Metric> {
        Vec::new()
    }

    /// Whether a request may be sent a second time to another node without harm. By default, this
    /// follows from its method (RFC 9110, section 9.2.2).
    fn is_idempotent(&self, request: &http::request::Parts) -> bool {
        request.method.is_idempotent()
    }
}

/// What an origin says of a client; see [`Provider::admits`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// It gives the key to this client.
    Granted,
    /// It wants another credential.
    Unauthorized,
    /// It does not give the key to this client, or has none.
    Refused,
}

/// What a machine has of a key.
#[derive(Debug, Clone, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Description {
    /// A short text that is the same for replicas with the same data, and almost certainly differs
    /// for others.
    pub version: Option<String>,
    /// The approximate number of bytes that it takes on this machine.
    pub bytes: Option<u64>,
    /// When it was last brought up to date, changed or not: milliseconds since the Unix epoch, by
    /// this machine's clock.
    pub updated_ms: Option<u64>,
}

/// Disk space for keys on one machine. Both numbers count all data that shares the space, other
/// programs' included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
pub struct Capacity {
    /// Bytes that are in use.
    pub used: u64,
    /// Bytes that can be used, including those in use.
    pub total: u64,
}

impl Capacity {
    /// The share that is used, usually `0.0..=1.0`. A capacity of zero counts as all used.
    #[must_use]
    pub fn share(self) -> f64 {
        if self.total == 0 { 1.0 } else { self.used as f64 / self.total as f64 }
    }
}
