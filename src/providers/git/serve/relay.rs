//! Answers requests from the origin if that is quicker than waiting for the mirror, or if the node has no space for what they want.
//!
//! | request | without a mirror | with a mirror that lacks its wants | without space |
//! | --- | --- | --- | --- |
//! | capabilities | those of a mirror, which may serve the next step | | those that the origin has too |
//! | references | a listing that started after the request arrived | | the same |
//! | filtered fetch | relayed | relayed, unless its wants arrive within a second | relayed |
//! | fetch that is shallow or has haves | relayed | waits for its wants | relayed |
//! | other fetch | reads the first pack of the mirror, or waits for that | waits for its wants | relayed |
//! | LFS batch | answered | | answered |
//! | file, directory, archive | from a snapshot of its commit | | the same |
//!
//! Identical fetches share one relay through the pack cache. Each response names what it has shown in an [`Unstored`], which the node then fetches.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, TryFutureExt, future::BoxFuture};
use http::{Request, Response, request::Parts};

use super::{
    backend::PREBUFFER_BYTES_MAX,
    listed::{Listing, advertised},
    long_request::{LongRequest, all_ids},
    pack_cache::CacheKey,
    relay_state::Advertised,
};
use crate::{
    key::Key,
    provider::{
        Body, PassThrough, SECOND_OPINION, Scope, ServeError, Unstored, UpdateError, empty, full,
        origin_gate::{Cost, OriginGate, OriginResult},
        tier::report_age,
    },
    providers::{
        git::{
            browse::Route,
            mirror::offers::WantsDigest,
            origin::{lister::Lister, template::Remote},
            path::{self, GitRequest},
            protocol::{
                capabilities::{Capabilities, Protocol, handshake},
                coverage,
                fetch::FetchRequest,
                object::{Format, ObjectId},
                packets::{FLUSH, result},
                ref_filter::RefFilter,
                references::{HEAD, References, TAGS},
            },
            resource::Caller,
            setup::Git,
        },
        key_store::KEY_FILE,
        programs::Priority,
    },
    util::body::buffer_prefix,
};

/// A directory or an archive first waits this long, within which a small mirror is ready.
const SNAPSHOT_DELAY: Duration = Duration::from_secs(1);
/// The wants of one fetch that the mirror fetches by id. A longer list has listed tips, or blobs that those reach.
const PARTS_MAX: usize = 16;
/// The names that one response reports. A pending fetch keeps fewer.
const TIPS_MAX: usize = 1_000;

/// `None` if only a mirror can respond.
type Relayed = Result<Option<Response<Body>>, UpdateError>;
type Gate = Option<Arc<dyn OriginGate>>;
/// The state of the repository at this node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Mirror {
    ToCome,
    /// It lacks objects that the request wants.
    Behind,
    WithoutSpace,
}

/// One request.
struct Relay<'a> {
    git: &'a Git,
    key: &'a Key,
    remote: Remote,
    mirror: Mirror,
    head: &'a Parts,
}

impl Git {
    /// Serves a request that the mirror cannot serve yet, unless it should wait for the mirror.
    pub(crate) async fn relay(&self, key: &Key, request: Request<Bytes>) -> Result<Option<Response<Body>>, ServeError> {
        let (head, sent) = request.into_parts();
        let is_held = self.mirrors.store.holds(key, KEY_FILE).await?;
        if head.extensions.get::<PassThrough>().is_some() {
            return self.run_relay(key, Mirror::WithoutSpace, &head, &sent).await;
        }
        let fetch = FetchRequest::read(&head, &sent);
        if is_held && !fetch.as_ref().is_some_and(FetchRequest::is_filtered) {
            return Ok(None);
        }
        if let Some(fetch) = fetch.filter(|fetch| !fetch.is_limited()) {
            let wants = WantsDigest::of(&all_ids(&head, &sent, "want").await?.value);
            let mut response = self.mirrors.read_first_pack(key, &fetch, wants).await;
            if let Some(response) = &mut response {
                let wants = all_ids(&head, &sent, "want").await?;
                response.extensions_mut().insert(self.unstored(key, &fetch, &wants.value));
            }
            return Ok(response);
        }
        let mirror = if is_held { Mirror::Behind } else { Mirror::ToCome };
        self.run_relay(key, mirror, &head, &sent).await
    }

    /// Serves a request by itself, and passes on the origin's refusals.
    pub(crate) async fn pass_through(&self, key: &Key, head: Parts, sent: Body) -> Result<Response<Body>, ServeError> {
        let sent = match LongRequest::of(&head) {
            Some(long) => long.outline.bytes.clone(),
            None => {
                let sent =
                    buffer_prefix(sent, PREBUFFER_BYTES_MAX).await.map_err(|error| ServeError::Failed(error.0))?;
                sent.into_bytes().map_err(|_| ServeError::NotHeld)?
            }
        };
        let mut response = if path::classify(&head.method, head.uri.path(), head.uri.query()) == GitRequest::Batch {
            self.lfs.batches.respond(key, Request::from_parts(head, full(sent))).await?
        } else {
            self.run_relay(key, Mirror::WithoutSpace, &head, &sent).await?.ok_or(ServeError::NotHeld)?
        };
        response.headers_mut().remove(SECOND_OPINION);
        response.extensions_mut().insert(PassThrough);
        Ok(response)
    }

    /// Describes the objects that a client is about to get.
    fn unstored(&self, key: &Key, fetch: &FetchRequest, wants: &BTreeSet<ObjectId>) -> Unstored {
        let names = self.mirrors.names_of(key, wants);
        // An object that no listing has shown is usually from a new push.
        let is_by_id = !self.mirrors.are_tips(key, wants);
        Unstored {
            scope: None,
            unlisted: fetch.named().or_else(|| is_by_id.then(coverage::initial)),
            parts: wants.iter().take(PARTS_MAX).map(ObjectId::to_string).collect(),
            tips: names.into_iter().take(TIPS_MAX).map(|(name, id)| (name, id.to_string())).collect(),
        }
    }

    async fn run_relay(
        &self,
        key: &Key,
        mirror: Mirror,
        head: &Parts,
        sent: &Bytes,
    ) -> Result<Option<Response<Body>>, ServeError> {
        let relay =
            |remote| async move { Box::pin(Relay { git: self, key, remote, mirror, head }.respond(sent)).await };
        let is_held = self.mirrors.store.holds(key, KEY_FILE).await?;
        let relayed = Box::pin(self.origin.run(key, is_held, relay)).await;
        let mut response = relayed.map_err(|error| ServeError::Failed(error.into()))?;
        if let Some(response) = &mut response {
            report_age(head, response.headers_mut(), Duration::ZERO);
        }
        Ok(response)
    }
}

impl Relay<'_> {
    async fn respond(&self, sent: &Bytes) -> Relayed {
        let head = self.head;
        if self.mirror == Mirror::WithoutSpace && !self.remote.scheme.is_http() {
            return Ok(None);
        }
        if let Some(route) = self.git.browser.route(head) {
            let Some(route) = route.ok().filter(Route::reads_one_tree) else { return Ok(None) };
            return self.browse(route).await;
        }
        match (Listing::read(head, sent), path::classify(&head.method, head.uri.path(), head.uri.query())) {
            (Some(listing), _) => self.answer(&listing).await,
            (None, GitRequest::Advertisement) if Protocol::of(head) == Protocol::V2 => self.handshake().await,
            // git probes the server before a long request.
            (None, GitRequest::UploadPack) if sent == FLUSH => Ok(Some(result(empty()))),
            (None, GitRequest::UploadPack) => self.fetch(sent).await,
            (None, GitRequest::Batch) => self.batch(sent).await,
            _ => Ok(None),
        }
    }

    async fn handshake(&self) -> Relayed {
        let origin = self.capabilities(Protocol::V2).await?;
        let format = match &origin {
            // Only a client of the origin's protocol version can have its fetch relayed.
            Some(origin) if origin.protocol == Protocol::V0 => return self.answer(&Listing::Advertisement).await,
            Some(origin) => Some(origin.format()),
            None if self.mirror == Mirror::WithoutSpace => None,
            None => self.list(&Scope::from_iter([HEAD])).await?.format(),
        };
        let is_offered = |name: &str| self.offers(origin.as_ref(), name);
        Ok(format.map(|format| advertised(full(handshake(format, &is_offered)))))
    }

    async fn answer(&self, listing: &Listing) -> Relayed {
        let is_advertisement = matches!(listing, Listing::Advertisement);
        if is_advertisement && !self.remote.scheme.is_http() {
            return Ok(None);
        }
        let scope = listing.scope();
        let references = self.list(&scope).await?;
        let origin = self.git.relays.cached(self.key, Protocol::V0).flatten();
        // Only git can list an unborn HEAD, or where a shallow history ends.
        let is_unborn = references.head.is_none() && self.mirror != Mirror::WithoutSpace;
        if is_unborn || is_advertisement && origin.as_ref().is_none_or(|origin| origin.is_shallow) {
            return Ok(None);
        }
        let mut response = listing.respond(references, &|name| self.offers(origin.as_ref(), name));
        response.extensions_mut().insert(Unstored::listing(scope));
        Ok(Some(response))
    }

    /// Returns whether a client may use a capability of mirrors.
    fn offers(&self, origin: Option<&Capabilities>, name: &str) -> bool {
        self.mirror != Mirror::WithoutSpace || origin.is_some_and(|origin| origin.has(name))
    }

    async fn fetch(&self, sent: &[u8]) -> Relayed {
        let is_relayed =
            |fetch: &FetchRequest| self.mirror == Mirror::WithoutSpace || (fetch.is_limited() && fetch.has_sideband());
        let Some(fetch) = FetchRequest::read(self.head, sent).filter(is_relayed) else { return Ok(None) };
        let Some(fetch) = self.permitted(fetch).await? else { return Ok(None) };
        let unstored = {
            let wants = all_ids(self.head, sent, "want").await.map_err(failed)?;
            if !self.may_want(&wants.value).await? {
                return Ok(None);
            }
            self.git.unstored(self.key, &fetch, &wants.value)
        };
        let is_last_resort = self.gate().is_none() && self.mirror == Mirror::WithoutSpace;
        // Without a sideband, an aborted pack looks like a complete one. And the node cannot tell where a named reference is now.
        let mut response = if is_last_resort || !fetch.has_sideband() || fetch.named().is_some() {
            self.download(fetch).await?
        } else {
            self.share(fetch).await?
        };
        if !response.headers().contains_key(SECOND_OPINION) {
            response.extensions_mut().insert(unstored);
        } else if !is_last_resort {
            // The mirror serves some objects that the origin refuses by id.
            return Err(failed("the origin refuses an object"));
        }
        Ok(Some(response))
    }

    /// Relays a fetch once for all clients.
    async fn share(&self, fetch: FetchRequest) -> OriginResult {
        let mirrors = &self.git.mirrors;
        let cache_key = CacheKey::new(&mirrors.store.key_dir(self.key), Caller::Client, self.head, &fetch.encode())
            .with([&b"relayed"[..]])
            .with(LongRequest::of(self.head).map(|long| &long.outline.digest[..]))
            .reading(fetch.scope(), &mirrors.findings.recent_references(self.key));
        let produce = Box::pin(self.download(fetch).map_err(ServeError::shortage));
        mirrors.pack_cache.share(cache_key, || Priority::Normal, None, produce).await.map_err(failed)
    }

    /// Sends the whole of a fetch to the origin, within its limits.
    fn download(&self, fetch: FetchRequest) -> impl Future<Output = OriginResult> + use<> {
        let origin = self.git.origin.clone();
        let remote = self.remote.clone();
        let long = LongRequest::of(self.head).cloned();
        let call = async move {
            let Some(long) = long else { return origin.relay(&remote, fetch).await };
            let outline = fetch.clone();
            let encode = move || long.clone().encode(outline.clone()).map_err(failed).boxed();
            origin.relay_encoded(&remote, Arc::new(encode), fetch).await
        };
        pass(self.gate(), Cost::Download, Box::pin(call))
    }

    async fn batch(&self, sent: &Bytes) -> Relayed {
        let batches = &self.git.lfs.batches;
        self.gated(Cost::Check, batches.confirm(self.key, sent)).await?;
        let request = Request::from_parts(self.head.clone(), full(sent.clone()));
        let mut response = batches.respond(self.key, request).await.map_err(failed)?;
        // In an outage, only a holder of the mirror answers a batch.
        response.extensions_mut().insert(Unstored::default());
        Ok(Some(response))
    }

    async fn browse(&self, route: Route) -> Relayed {
        if !self.remote.scheme.is_http() {
            return Ok(None);
        }
        if self.mirror == Mirror::ToCome && !route.is_raw() {
            tokio::time::sleep(SNAPSHOT_DELAY).await;
        }
        let Git { mirrors, browser, .. } = self.git;
        let scope = (!route.is_immutable()).then(|| route.scope());
        let references = match &scope {
            Some(scope) => self.list(scope).await?,
            None => References::default(),
        };
        if scope.is_some() && references.head.is_none() && self.mirror == Mirror::ToCome {
            return Ok(None);
        }
        let Some(commit) = route.tip_in(&references) else { return Ok(route.unknown_revision()) };
        if !references.ids().contains(&commit) && !self.may_want(&[commit].into()).await? {
            return Ok(None);
        }
        let fetch = self.gated(Cost::Download, mirrors.fetch_snapshot(&self.remote, commit));
        let snapshot = mirrors.snapshots.get(self.key, commit, fetch).await?;
        let served = browser.serve_snapshot(mirrors, self.key, (snapshot, references), route, self.head.clone()).await;
        let mut response = served.map_err(failed)?;
        response.extensions_mut().insert(Unstored { scope, parts: vec![commit.to_string()], ..Unstored::default() });
        Ok(Some(response))
    }

    /// Adapts `fetch` for the origin. Returns `None` if the origin lacks a capability. With a reference filter or without
    /// `fetch_by_id`, it also returns `None` if the response could have more than the wants reach.
    async fn permitted(&self, fetch: FetchRequest) -> Result<Option<FetchRequest>, UpdateError> {
        let origin = self.capabilities(fetch.protocol).await?;
        let Some(mut fetch) = origin.and_then(|origin| fetch.for_origin(&origin)) else { return Ok(None) };
        if self.git.mirrors.ref_filter.excludes_some(TAGS) {
            fetch.remove("include-tag");
        }
        Ok((!self.is_restricted() || fetch.stays_within_wants()).then_some(fetch))
    }

    fn is_restricted(&self) -> bool {
        self.git.mirrors.ref_filter.is_configured() || !self.git.mirrors.fetch_by_id
    }

    /// Returns whether any object may be relayed, or all `wants` are tips of the filtered listing.
    async fn may_want(&self, wants: &BTreeSet<ObjectId>) -> Result<bool, UpdateError> {
        let are_tips = |listings: &[References]| {
            let tips = BTreeSet::from_iter(listings.iter().flat_map(References::ids));
            wants.is_subset(&tips)
        };
        if !self.is_restricted() || are_tips(&self.git.mirrors.findings.recent_references(self.key)) {
            return Ok(true);
        }
        Ok(self.mirror != Mirror::Behind && are_tips(&[self.list(&Scope::all()).await?]))
    }

    async fn capabilities(&self, protocol: Protocol) -> Result<Advertised, UpdateError> {
        if !self.remote.scheme.is_http() {
            return Ok(None);
        }
        if let Some(cached) = self.git.relays.cached(self.key, protocol) {
            return Ok(cached);
        }
        let ask = async {
            let advertised = self.gated(Cost::Check, self.git.origin.capabilities(&self.remote, protocol)).await?;
            self.git.relays.cache(self.key, protocol, advertised.clone());
            Ok(advertised)
        };
        self.git.relays.handshakes.join_running(&(self.key.clone(), protocol), Box::pin(ask)).await
    }

    /// Returns a listing that started after this call, because an earlier one could hide a push.
    async fn list(&self, scope: &Scope) -> Result<References, UpdateError> {
        let list = self.git.mirrors.keep_listed(self.key, scope, self.list_now(scope));
        self.git.relays.listings.join_next(&(self.key.clone(), scope.clone()), Box::pin(list)).await
    }

    async fn list_now(&self, scope: &Scope) -> Result<References, UpdateError> {
        let filter = self.git.mirrors.ref_filter.clone();
        let lister = self.lister(scope, &filter);
        if scope.is_all() && self.remote.scheme.is_http() {
            let listed = self.gated(Cost::Check, lister.with_capabilities()).await?;
            let (references, advertised) = listed.unzip();
            self.git.relays.cache(self.key, Protocol::V0, advertised);
            if let Some(references) = references {
                return Ok(references);
            }
        }
        self.gated(Cost::Check, lister.list()).await
    }

    fn lister<'a>(&'a self, scope: &'a Scope, filter: &'a RefFilter) -> Lister<'a> {
        let format =
            self.git.relays.cached(self.key, Protocol::V2).flatten().map_or(Format::Sha1, |origin| origin.format());
        Lister { origin: &self.git.origin, remote: &self.remote, filter, scope, format, on_name: &|_| {} }
    }

    /// The node has already admitted a request that it passes through, so that has no gate.
    fn gate(&self) -> Gate {
        self.head.extensions.get().cloned()
    }

    async fn gated<T: Send>(
        &self,
        cost: Cost,
        call: impl Future<Output = Result<T, UpdateError>> + Send,
    ) -> Result<T, UpdateError> {
        let mut output = None;
        let call = async {
            output = Some(call.await?);
            Ok(Response::new(empty()))
        };
        pass(self.gate(), cost, Box::pin(call)).await?;
        Ok(output.expect("the gate returns the result of the call"))
    }
}

async fn pass(gate: Gate, cost: Cost, call: BoxFuture<'_, OriginResult>) -> OriginResult {
    match gate {
        Some(gate) => gate.pass(cost, call).await,
        None => call.await,
    }
}

fn failed(error: impl ToString) -> UpdateError {
    UpdateError::Failed(error.to_string())
}
