//! The provider: a node's local data source. Implement [`Provider`] to spread your own data over a cluster.
//!
//! The node decides which keys it holds and when they are fetched. Only the provider knows what a key contains. The contract:
//!
//! - When `update` returns `Ok`, the key is durable on this machine and `has` returns true, even after a crash.
//! - Updates of one key never overlap, but an update may overlap with `serve`. Replace data atomically, and let readers finish
//!   on the old version.
//! - Dropping a future cancels it. That must not leave a key half written.
//!
//! [`testing::provider_suite`](crate::testing::provider_suite) checks a provider against these rules and those of each method.

mod at_least;
mod blocks;
mod body;
pub(crate) mod content;
mod deferred_task;
pub(crate) mod deny;
pub(crate) mod digest;
mod download;
mod errors;
pub(crate) mod expiry;
mod freshness;
pub(crate) mod handover;
pub(crate) mod header_names;
pub(crate) mod heartbeat;
mod lane;
mod messages;
mod metric;
mod miss_policy;
mod mount;
pub(crate) mod origin_gate;
mod outcome;
mod ownership;
mod plan;
pub(crate) mod problem;
pub(crate) mod redaction;
mod removal;
pub(crate) mod repository;
mod responder;
pub(crate) mod scope;
mod scrub_throttle;
pub(crate) mod silence;
pub(crate) mod tier;
mod update;
mod version;

use std::collections::BTreeMap;

use http::{Request, Response};

/// Items of other crates, in the versions that [`Provider`] uses.
pub use async_trait::async_trait;
pub use bytes::Bytes;
pub use futures::stream::BoxStream;
pub use http;

pub(crate) use self::at_least::version_in;
#[cfg(any(feature = "files", feature = "gateway"))]
pub(crate) use self::mount::{ClientName, KeyFacts, MayRead, RequiresLogin};
pub(crate) use self::scope::Unstored;
pub use self::scope::{EarlyListing, Miss, Scope, Scoped, Spooled};
#[doc(hidden)]
pub use self::tier::KeyOrigins;
pub use self::{
    at_least::{AtLeast, NotAtLeast},
    blocks::{BlockMap, BlockSource},
    body::{Body, BodyError, BoxError, body, empty, full},
    errors::{Damaged, ProviderError, ServeError, Unchecked, UpdateError},
    freshness::{Freshness, StalePolicy, Validation},
    header_names::{AT_LEAST, CLIENT, SECOND_OPINION, VALIDATION, VERSION},
    lane::Lane,
    messages::{Handlers, Message},
    metric::Metric,
    miss_policy::{MissPolicy, PendingResponse},
    mount::Mount,
    outcome::CachedResponse,
    ownership::{Ownership, WatchOwnership},
    removal::RemovalPolicy,
    scrub_throttle::ScrubThrottle,
    update::{PeerFetch, UpdateContext, UpdateReason},
    version::{DataVersion, NotAVersion},
};
pub(crate) use self::{
    blocks::{Block, SPARSE_READ, Segment, is_resumption, is_sparse_read},
    deferred_task::DeferredTask,
    download::{RunningDownload, Waited},
    errors::is_shortage,
    freshness::{CHECKED, DELETED, FRESH, LISTED, REVOKED, STALE_PREFIX},
    header_names::BLOCK_MAP,
    messages::{
        CBOR, CallProgress, MessageType, ToHandler, Unhandled, failure_line, is_name, refusal, reply_line,
        success_line, type_of,
    },
    mount::{
        Answer, Cluster, FallbackKind, FetchQuota, HEADER, MountError, OriginProbe, OriginState, OriginVerdict,
        Presence, QUERY, Report, Setting,
    },
    outcome::{CacheOutcome, Offline, PassThrough, ServedBy, WholeKey},
    responder::{Accepted, Inbox, Replies, ReplyPart, ReplySink, Responder, ReturnAddress},
    update::{NoPeers, Progress},
    version::AskedAt,
};
#[cfg(feature = "files")]
pub(crate) use self::{
    blocks::{FileVersion, HEADER_BYTES_MAX},
    mount::Frontend,
};
use crate::key::{Key, KeyError};

#[doc(hidden)]
pub type RequestPlan<'p> = plan::RequestPlan<'p, dyn Provider>;

/// The [source](Provider::sources) of keys whose provider has no kind.
pub(crate) const UNNAMED_SOURCE: &str = "other";

/// A node's local data source. Methods may run concurrently; the [module documentation](self) has the contract.
///
/// Five methods are required. All others have defaults.
///
/// - **Required**: [`has`](Self::has), [`keys`](Self::keys), [`update`](Self::update), [`remove`](Self::remove),
///   [`serve`](Self::serve)
/// - **Wrapping another provider**: [`inner`](Self::inner)
/// - **Naming keys**: [`key_of`](Self::key_of), [`key_of_request`](Self::key_of_request),
///   [`key_of_repository`](Self::key_of_repository), [`parent_of`](Self::parent_of), [`origin_of`](Self::origin_of),
///   [`kind`](Self::kind)
/// - **Access**: [`may_fetch`](Self::may_fetch), [`may_fetch_some`](Self::may_fetch_some), [`acl_key`](Self::acl_key),
///   [`authorize`](Self::authorize)
/// - **Routing**: [`redirect_write`](Self::redirect_write), [`refuse`](Self::refuse), [`cached`](Self::cached),
///   [`is_idempotent`](Self::is_idempotent), [`is_cacheable`](Self::is_cacheable), [`mounts`](Self::mounts),
///   [`mount_of`](Self::mount_of), [`has_affinity`](Self::has_affinity)
/// - **Freshness**: [`freshness`](Self::freshness), [`validate`](Self::validate), [`version`](Self::version),
///   [`has_part`](Self::has_part), [`removal_policy`](Self::removal_policy)
/// - **Cache misses**: [`head_from_origin`](Self::head_from_origin), [`miss_policy`](Self::miss_policy), [`lane`](Self::lane),
///   [`serve_part`](Self::serve_part), [`begin_response`](Self::begin_response)
/// - **Replication and storage**: [`export`](Self::export), [`verify`](Self::verify), [`capacity`](Self::capacity),
///   [`is_at_origin`](Self::is_at_origin), [`block_source`](Self::block_source), [`follow_ownership`](Self::follow_ownership),
///   [`is_disposable`](Self::is_disposable), [`upgrade_storage`](Self::upgrade_storage), [`probe_storage`](Self::probe_storage)
/// - **Monitoring**: [`describe`](Self::describe), [`metrics`](Self::metrics), [`sources`](Self::sources)
#[async_trait]
pub trait Provider: Send + Sync + 'static {
    // Required

    /// Returns whether the complete key is on this machine.
    ///
    /// # Errors
    /// The provider cannot determine it.
    async fn has(&self, key: &Key) -> Result<bool, ProviderError>;

    /// Streams all keys on this machine. The node registers them as they arrive, so do not collect them first. Errors
    /// are logged and skipped.
    fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>>;

    /// Fetches or refreshes the key, and makes it durable.
    ///
    /// Copy from one of [`UpdateContext::peers`]; contact the origin only if there are none. Report changes with
    /// [`UpdateContext::report_changed`] and progress with [`UpdateContext::note_progress`]: the node cancels a stalled
    /// update once no request waits for it.
    ///
    /// Dropping the future cancels the update and must leave the previous state, or none.
    ///
    /// # Errors
    /// Nothing has changed. The variant determines what the cluster does next.
    async fn update(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError>;

    /// Deletes the key from this machine. Removing an absent key is not an error.
    ///
    /// # Errors
    /// The key may still exist; the node calls [`Provider::has`] to find out.
    async fn remove(&self, key: &Key) -> Result<(), ProviderError>;

    /// Responds to a request for something in `key`. The node forwards any response unchanged, including 404 and 500.
    ///
    /// # Errors
    /// This node cannot serve the key at all. The request goes to another holder; see [`ServeError`].
    async fn serve(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError>;

    // Wrapping

    /// Returns the provider that this one wraps. Optional methods that the wrapper does not implement then call that provider,
    /// including methods that later releases add. Without this, the updates of a wrapped `Git`, `Mirror` or expiring `Files` fail,
    /// because the node could not check their copies against the origin.
    ///
    /// These methods would give clients data without a call of the wrapper's [`serve`](Self::serve), so they are not delegated:
    /// [`head_from_origin`](Self::head_from_origin), [`serve_part`](Self::serve_part), [`cached`](Self::cached),
    /// [`begin_response`](Self::begin_response) and [`is_cacheable`](Self::is_cacheable). Forward them to opt in.
    /// The same holds for [`scoped`](Self::scoped), which bypasses the wrapper's [`update`](Self::update).
    ///
    /// ```
    /// use datad_gossip::{key::Key, provider::{http::{Request, Response, request::Parts}, *}};
    ///
    /// struct Logged<P>(P);
    ///
    /// #[async_trait]
    /// impl<P: Provider> Provider for Logged<P> {
    ///     fn inner(&self) -> Option<&dyn Provider> { Some(&self.0) }
    ///     /// Lets `Git` check and fetch only the references that a client lists. This bypasses your `validate` and `update`.
    ///     fn scoped(&self, key: &Key) -> Option<&dyn Scoped> { self.0.scoped(key) }
    ///     /// Serves small files from memory. This bypasses your `serve`.
    ///     fn cached(&self, key: &Key, request: &Parts) -> Option<CachedResponse> { self.0.cached(key, request) }
    ///
    ///     async fn has(&self, key: &Key) -> Result<bool, ProviderError> { self.0.has(key).await }
    ///     fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> { self.0.keys() }
    ///     async fn remove(&self, key: &Key) -> Result<(), ProviderError> { self.0.remove(key).await }
    ///     async fn serve(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
    ///         self.0.serve(key, request).await
    ///     }
    ///     async fn update(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError> {
    ///         println!("updating {key}");
    ///         self.0.update(key, context).await
    ///     }
    /// }
    /// ```
    fn inner(&self) -> Option<&dyn Provider> {
        None
    }

    /// Returns whether the optional methods for `key` lead to `Git`, `Files` or `Mirror`.
    #[doc(hidden)]
    fn is_built_in(&self, key: &Key) -> bool {
        self.inner().is_some_and(|inner| inner.is_built_in(key))
    }

    // Naming keys

    /// Maps a request path to its key. `path` has its leading slash and its percent escapes. By default each path is a
    /// key.
    ///
    /// # Errors
    /// The path cannot name a key. The client gets 400 with the reason.
    fn key_of(&self, path: &str) -> Result<Key, KeyError> {
        self.inner().map_or_else(|| Key::from_path(path), |inner| inner.key_of(path))
    }

    /// Maps a request URI to its key. The default ignores the query. Reject queries here that change the origin's
    /// response but would not change the provider's.
    ///
    /// # Errors
    /// As [`Provider::key_of`].
    fn key_of_request(&self, uri: &http::Uri) -> Result<Key, KeyError> {
        let own = self.key_of(uri.path());
        // Where a wrapper's `key_of` differs, it wins.
        self.inner().filter(|inner| inner.key_of(uri.path()) == own).map_or(own, |inner| inner.key_of_request(uri))
    }

    /// Parses a request once for all later steps. It is not delegated, so a wrapper's own naming and rights apply.
    #[doc(hidden)]
    fn request_plan(&self, uri: &http::Uri) -> Result<RequestPlan<'_>, KeyError> {
        self.key_of_request(uri).map(|key| RequestPlan::new(self.acl_key(&key), self.mount_of(&key), key))
    }

    /// Maps the URLs or the path of a repository, as a forge's webhook reports them, to its key. The default knows
    /// none.
    fn key_of_repository(&self, urls: &[&str], path: Option<&str>) -> Option<Key> {
        self.inner()?.key_of_repository(urls, path)
    }

    /// Returns the key that `key` belongs to, such as the repository of an LFS object. A child is placed and replicated
    /// by itself, but rights, pins, forgets and reported sizes follow its parent. Its key must start with the parent's
    /// key and a slash, and a parent has no parent. This is called often, so it must be cheap. The default is `None`.
    fn parent_of(&self, key: &Key) -> Option<Key> {
        self.inner()?.parent_of(key)
    }

    /// Names the origin of `key`, usually a host. Fair scheduling, backoff and circuit breakers apply by origin, so
    /// that one failing origin does not affect the others. The default is the first component of the key. A provider
    /// with a single origin returns a constant.
    fn origin_of(&self, key: &Key) -> String {
        self.inner()
            .map_or_else(|| key.components().next().unwrap_or_default().to_owned(), |inner| inner.origin_of(key))
    }

    /// Names the kind of data, such as `git`. Members refuse a node of a different kind, because its keys would mean
    /// nothing to them. `None`, the default, matches every kind.
    fn kind(&self) -> Option<String> {
        self.inner()?.kind()
    }

    // Access

    /// Checks, without contacting the origin, that the operator's rules allow fetching the key. Excluded keys cannot be
    /// pinned.
    ///
    /// # Errors
    /// The rule that excludes it.
    fn may_fetch(&self, key: &Key) -> Result<(), String> {
        self.inner().map_or(Ok(()), |inner| inner.may_fetch(key))
    }

    /// Checks that the rules allow fetching at least one key that matches `pattern`, in which `*` is any run of
    /// characters and `?` any single one.
    ///
    /// # Errors
    /// The rule that excludes them all.
    fn may_fetch_some(&self, pattern: &Key) -> Result<(), String> {
        self.inner().map_or(Ok(()), |inner| inner.may_fetch_some(pattern))
    }

    /// Returns the key whose read permission also covers `key`, such as the document for one of its attachments. The
    /// default is the [parent](Provider::parent_of), or `key` itself.
    fn acl_key(&self, key: &Key) -> Key {
        let parent = self.parent_of(key);
        // Where a wrapper's `parent_of` differs, it wins.
        let inner = self.inner().filter(|inner| inner.parent_of(key) == parent);
        inner.map(|inner| inner.acl_key(key)).or(parent).unwrap_or_else(|| key.clone())
    }

    /// Asks the origin whether a client with this `Authorization` header may read the key. A gateway that delegates
    /// authorization to origins calls this before it looks up the key, and caches the result. The default fails, so no
    /// client is allowed.
    ///
    /// # Errors
    /// The origin did not respond.
    async fn authorize(&self, key: &Key, credential: Option<&http::HeaderValue>) -> Result<Admission, UpdateError> {
        let unable = || UpdateError::Failed("this provider cannot delegate authorization to its origin".to_owned());
        self.inner().ok_or_else(unable)?.authorize(key, credential).await
    }

    /// Returns the origins that may be upstream tiers, whose deny rules then apply here too. Only the built-in providers have some.
    #[doc(hidden)]
    fn key_origins(&self) -> KeyOrigins {
        self.inner().map(Provider::key_origins).unwrap_or_default()
    }

    // Routing

    /// Returns the response of a built-in provider if it is in memory. The node then skips [`Provider::serve`], so the default
    /// is `None` even for a wrapper. A wrapper whose `serve` changes nothing opts in by forwarding this call.
    fn cached(&self, _key: &Key, _request: &http::request::Parts) -> Option<CachedResponse> {
        None
    }

    /// Responds to a request that only the origin can handle, such as a git push, with a redirect or a refusal. Returns
    /// `None`, the default, for other requests.
    ///
    /// The gateway calls this before authorization, so the response must not depend on cached data. `body` is the
    /// whole body of a `+json` POST of at most 256 KiB, and empty otherwise. Do not redirect if `has_cluster_token`
    /// is set: the client may send its token to the target.
    fn redirect_write(
        &self,
        key: &Key,
        request: &http::request::Parts,
        body: &[u8],
        has_cluster_token: bool,
    ) -> Option<Response<Body>> {
        self.inner()?.redirect_write(key, request, body, has_cluster_token)
    }

    /// Returns a response that does not depend on the data, such as 405 Method Not Allowed. The node calls this first,
    /// so such a request causes no fetch. The default is `None`.
    fn refuse(&self, key: &Key, request: &http::request::Parts) -> Option<Response<Body>> {
        self.inner()?.refuse(key, request)
    }

    /// Returns whether the request may be retried or hedged at another node. The default goes by the method (RFC 9110,
    /// section 9.2.2).
    fn is_idempotent(&self, request: &http::request::Parts) -> bool {
        self.inner().map_or(request.method.is_idempotent(), |inner| inner.is_idempotent(request))
    }

    /// Returns whether identical requests for one key get identical responses until its data changes. A node that does
    /// not hold the key may then coalesce them, and cache the response for a second. The default is false.
    fn is_cacheable(&self, request: &http::request::Parts) -> bool {
        let _ = request;
        false
    }

    /// Returns whether a holder builds the response at great cost and then caches it. Nodes send such requests for a key to
    /// the same holder, and hedge them only after six seconds. The default is false.
    fn has_affinity(&self, request: &http::request::Parts) -> bool {
        self.inner().is_some_and(|inner| inner.has_affinity(request))
    }

    /// Returns the mirrors within this provider. Only a provider that combines several others implements this.
    fn mounts(&self) -> Vec<Mount> {
        self.inner().map(Provider::mounts).unwrap_or_default()
    }

    /// Returns the one of [`Provider::mounts`] that handles the client requests for `key`.
    fn mount_of(&self, key: &Key) -> Option<&Mount> {
        self.inner()?.mount_of(key)
    }

    // Freshness

    /// Returns how fresh the data for this request must be. The default is [`Freshness::Any`].
    ///
    /// This is called for each idempotent request, also on nodes that do not hold the key, so it must be cheap. `body`
    /// is the whole request body, or empty if that exceeds 256 KiB. Of a longer git fetch, it has all but the repeated arguments.
    fn freshness(&self, key: &Key, request: &http::request::Parts, body: &[u8]) -> Freshness {
        self.inner().map_or(Freshness::Any, |inner| inner.freshness(key, request, body))
    }

    /// Returns whether requests for `key` wait until its check is answered or has failed. Only files and mirrors do.
    #[doc(hidden)]
    fn awaits_checks(&self, key: &Key) -> bool {
        self.inner().is_some_and(|inner| inner.awaits_checks(key))
    }

    /// Compares the local copy with the origin by a cheap request, and changes nothing.
    ///
    /// The node calls this when a request exceeds its [maximum age](Freshness::MaxAge), and runs [`Provider::update`]
    /// if the data has changed. A validation may overlap with an update. Requests wait for it up to
    /// [`validation_timeout`](crate::config::NodeConfig::validation_timeout), and it then continues in the background. The
    /// default always reports a change.
    ///
    /// # Errors
    /// The origin did not confirm either. The request's [`StalePolicy`] applies.
    async fn validate(&self, key: &Key) -> Result<Validation, UpdateError> {
        if let Some(inner) = self.inner() { inner.validate(key).await } else { Ok(Validation::Changed(None)) }
    }

    /// Returns the version that [`UpdateContext::version`] gave to the local data. The node calls this after each
    /// update and at startup. Holders copy a newer version as soon as they learn of it, so a node that missed an update
    /// catches up. `None`, the default, means that the provider keeps no versions.
    ///
    /// Without versions, a holder that has missed an update serves its old data until the others repeat the update for it. They remember
    /// up to a million such copies, and forget them if they all restart without data folders. They also miss a holder whose keys the
    /// updating node has never seen.
    ///
    /// # Errors
    /// The version cannot be read. The data counts as of unknown age.
    async fn version(&self, key: &Key) -> Result<Option<DataVersion>, ProviderError> {
        if let Some(inner) = self.inner() { inner.version(key).await } else { Ok(None) }
    }

    /// Returns whether the local copy can serve the named part, such as a commit of a repository. By default there are
    /// no named parts.
    ///
    /// # Errors
    /// The data cannot be read.
    async fn has_part(&self, key: &Key, part: &str) -> Result<bool, ProviderError> {
        if let Some(inner) = self.inner() { inner.has_part(key, part).await } else { Ok(false) }
    }

    /// Returns what clients get of a held key after an update or a validation has ended with [`UpdateError::NotFound`] or
    /// [`UpdateError::Denied`]. By default they get the origin's answer.
    fn removal_policy(&self, key: &Key) -> RemovalPolicy {
        self.inner().map(|inner| inner.removal_policy(key)).unwrap_or_default()
    }

    // Cache misses

    /// Names what limits the first fetch of `key`. With the default, [`Lane::Updaters`], at most
    /// [`updaters`](crate::config::NodeConfig::updaters) updates run at once.
    fn lane(&self, key: &Key) -> Lane {
        self.inner().map_or(Lane::Updaters, |inner| inner.lane(key))
    }

    /// Returns whether [`Provider::serve`] can stream `key` from the origin without storing it. Only the built-in providers can.
    #[doc(hidden)]
    fn passes_through(&self, key: &Key) -> bool {
        self.mount_of(key).is_some() || self.inner().is_some_and(|inner| inner.passes_through(key))
    }

    /// Responds to a HEAD request for a key that no node holds, from the origin's metadata and without a fetch. The
    /// response must agree with what [`Provider::serve`] would return, but may have fewer headers. With `None`, the
    /// default, the key is fetched first.
    ///
    /// # Errors
    /// The origin did not report the metadata. The key is fetched.
    async fn head_from_origin(
        &self,
        key: &Key,
        request: &http::request::Parts,
    ) -> Result<Option<Response<Body>>, UpdateError> {
        let _ = (key, request);
        Ok(None)
    }

    /// Chooses what happens to a request while its key is being fetched. `body` is the whole request body. Requests
    /// with large bodies and non-idempotent requests always wait, which is also the default.
    fn miss_policy(&self, key: &Key, request: &http::request::Parts, body: &[u8]) -> MissPolicy {
        self.inner().map_or(MissPolicy::Wait, |inner| inner.miss_policy(key, request, body))
    }

    /// Responds to a [`MissPolicy::Part`] request from the data that the running [`Provider::update`] has received. The
    /// response must equal what [`Provider::serve`] would return afterwards.
    ///
    /// The call may wait for more data, and is dropped when the update ends. After `None`, the default, the node tries
    /// again shortly. The first call follows [`UpdateContext::note_readable`], or else half a second of waiting.
    ///
    /// # Errors
    /// As [`Provider::serve`]. The request then waits for the whole key.
    async fn serve_part(&self, key: &Key, request: Request<Bytes>) -> Result<Option<Response<Body>>, ServeError> {
        let _ = (key, request);
        Ok(None)
    }

    /// Starts the response to a [`MissPolicy::Begin`] request before any node holds the key. Its body must continue
    /// with that of the pending response, or report why there is none.
    ///
    /// # Errors
    /// The response cannot be started. The node waits for the returned pending response instead.
    fn begin_response(
        &self,
        key: &Key,
        request: &Request<Bytes>,
        pending: PendingResponse,
    ) -> Result<Response<Body>, PendingResponse> {
        let _ = (key, request);
        Err(pending)
    }

    // Replication and storage

    /// Responds to a peer that copies the key through [`UpdateContext::fetch`]. Clients cannot reach this method, so
    /// the provider may choose its paths freely. The default calls [`Provider::serve`].
    ///
    /// # Errors
    /// As [`Provider::serve`].
    async fn export(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        if let Some(inner) = self.inner() { inner.export(key, request).await } else { self.serve(key, request).await }
    }

    /// Returns the path of the first [export](Self::export) that a built-in provider requests for a new copy of `key`, if the
    /// response may be the whole key. The node then requests it for many keys at once. It is not delegated, because a wrapper's
    /// `export` may not know the path.
    #[doc(hidden)]
    fn small_export(&self, _key: &Key) -> Option<&'static str> {
        None
    }

    /// Returns the built-in provider that can validate and update parts of `key`. That bypasses [`Provider::validate`] and
    /// [`Provider::update`], so the default is `None` even for a wrapper, which opts in by forwarding this call.
    fn scoped(&self, _key: &Key) -> Option<&dyn Scoped> {
        None
    }

    /// Returns the provider that may split `key` into blocks, or that `key` is a block of. With `None`, the default,
    /// files stay whole.
    fn block_source(&self, key: &Key) -> Option<&dyn BlockSource> {
        self.inner()?.block_source(key)
    }

    /// Reads all local data of the key and checks it, for instance against hashes. Report the bytes read to
    /// [`ScrubThrottle::note`]. The node calls this once per scrub interval, and after a read error. The default checks
    /// nothing.
    ///
    /// # Errors
    /// [`ServeError::Failed`] means that the data is damaged. The node replaces it by an update with
    /// [`UpdateContext::is_damaged`].
    async fn verify(&self, key: &Key, throttle: &ScrubThrottle) -> Result<(), ServeError> {
        if let Some(inner) = self.inner() { inner.verify(key, throttle).await } else { Ok(()) }
    }

    /// Returns the disk usage, according to the file system or a quota. It must be cheap: the node calls it every few
    /// seconds, and when an update runs out of space. A full node accepts no new keys. With `None`, the default, the
    /// node is never full.
    ///
    /// # Errors
    /// The provider cannot determine it. The last known value stays.
    async fn capacity(&self) -> Result<Option<Capacity>, ProviderError> {
        if let Some(inner) = self.inner() { inner.capacity().await } else { Ok(None) }
    }

    /// Makes a small test write where keys are stored. The node calls this after a failed update. While it keeps failing,
    /// the node is [degraded](crate::Member::degraded). The node also tests its own data directory, so the default, which
    /// does nothing, suits a provider on the same disk.
    ///
    /// # Errors
    /// The write failed.
    async fn probe_storage(&self) -> std::io::Result<()> {
        if let Some(inner) = self.inner() { inner.probe_storage().await } else { Ok(()) }
    }

    /// Returns whether the key could be fetched from its origin again. When all nodes are full, the last copy of an
    /// unpinned key is evicted only after `Some(true)`. This should cost less than a fetch, and is called for up to
    /// 32 keys of an origin at once. With `None`, the default, the copy stays.
    ///
    /// # Errors
    /// The origin cannot be reached, and the copy stays. After [`UpdateError::Later`] or several errors in a row, the
    /// node backs off.
    async fn is_at_origin(&self, key: &Key) -> Result<Option<bool>, UpdateError> {
        if let Some(inner) = self.inner() { inner.is_at_origin(key).await } else { Ok(None) }
    }

    /// Returns whether `key` is merely cached, unless it is pinned. By default, its last copy is then evicted without a call
    /// of [`is_at_origin`](Self::is_at_origin), and only a request fetches it again after its holders have crashed. The
    /// default is `false`.
    fn is_disposable(&self, key: &Key) -> bool {
        self.inner().is_some_and(|inner| inner.is_disposable(key))
    }

    /// Is called once at startup. `watch(prefix)` streams the keys that this node gains and loses, like
    /// [`Client::ownership`](crate::Client::ownership). Use it for work that a key's owners do, such as building an
    /// index. The default does nothing.
    fn follow_ownership(&self, watch: WatchOwnership<'_>) {
        if let Some(inner) = self.inner() {
            inner.follow_ownership(watch);
        }
    }

    /// Converts stored data to a format that earlier releases cannot read. The node calls this in the background after each
    /// start, once it has registered its keys and all members are upgraded. Keys must stay available meanwhile, and the
    /// future may be dropped. The default does nothing.
    ///
    /// # Errors
    /// The conversion is incomplete. The node tries again later.
    async fn upgrade_storage(&self) -> Result<(), ProviderError> {
        if let Some(inner) = self.inner() { inner.upgrade_storage().await } else { Ok(()) }
    }

    // Monitoring

    /// Describes the local copy, for operators and size estimates. It is called rarely, so it may read the disk or run
    /// a short program. The default is empty.
    ///
    /// # Errors
    /// The key is absent or unreadable.
    async fn describe(&self, key: &Key) -> Result<Description, ProviderError> {
        if let Some(inner) = self.inner() { inner.describe(key).await } else { Ok(Description::default()) }
    }

    /// Returns metrics to add to the node's own. It is called for each scrape, so it must be cheap. By default there
    /// are none.
    fn metrics(&self) -> Vec<Metric> {
        self.inner().map(Provider::metrics).unwrap_or_default()
    }

    /// Maps key prefixes to the names under which their usage is reported. The longest prefix wins. Names become metric
    /// labels, so use plain words. This is called once at startup. The default has the first word of the
    /// [kind](Provider::kind), and the name of each mirror.
    fn sources(&self) -> BTreeMap<String, String> {
        let kind = self.kind().unwrap_or_default();
        let word = kind.split(|c: char| !c.is_alphanumeric()).find(|word| !word.is_empty()).unwrap_or(UNNAMED_SOURCE);
        let mirrors = self.mounts().into_iter().map(|mount| mount.0.name().to_owned()).filter(|name| !name.is_empty());
        let own = mirrors.map(|name| (format!("{name}/"), name)).chain([(String::new(), word.to_owned())]);
        own.chain(self.inner().filter(|inner| inner.kind() == self.kind()).into_iter().flat_map(Provider::sources))
            .collect()
    }

    /// Describes the settings that choose the origins, by name and without secrets. Members compare them, and warn about a
    /// difference. Names must not contain `=`, and neither names nor values a line break.
    fn origin_settings(&self) -> BTreeMap<String, String> {
        self.inner().map(Provider::origin_settings).unwrap_or_default()
    }
}

/// An origin's decision about a client; see [`Provider::authorize`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Admission {
    /// The client may read the key.
    Granted,
    /// The credential is missing or invalid.
    Unauthorized,
    /// The client may not read the key, or the key does not exist.
    Refused,
}

/// A summary of the local copy of a key.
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
