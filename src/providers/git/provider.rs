//! The `Provider` interface of git repositories.
//!
//! - **The pack cache stores whole responses.** Unlike with a `pack-objects` hook, a hit starts no process, and a slow
//!   client holds none.
//! - **A client's additional git processes run at a lower priority**, so that CPU time is shared as well as permits.
//! - **Bitmaps come from a multi-pack index**, because `git repack` rewrites all packs. The base pack doubles as the
//!   bundle, which costs no space. Objects are deleted when there are no readers, because git fails if one disappears.
//! - **Clients are answered first, and the mirror follows.** A listing is the origin's answer, and a fetch waits only for the
//!   objects that it wants. Without a mirror, small fetches are relayed: a shallow mirror would serve only some of them, and
//!   git deepens one at great cost to the origin.
//! - **Each LFS object is a key**, so it is fetched on demand and replicated. Forks share none, which would leak across
//!   repositories.

use std::{collections::BTreeMap, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{TryStreamExt, stream::BoxStream};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use url::Url;

use super::{
    config::PushPolicy,
    lfs::{self, Pointer},
    mirror::maintenance::Cause,
    origin::{template::Scheme, tiers},
    path::{self, GitRequest},
    process::progress::counting_cpu_time,
    push::Write,
    repository::{Repository, refusal},
    resource::{Caller, Resource},
    serve::early,
    setup::Git,
};
use crate::{
    key::{Key, KeyError},
    provider::{
        Admission, Body, Capacity, DataVersion, Description, Freshness, KeyOrigins, Lane, Metric, MissPolicy,
        PassThrough, PendingResponse, Provider, ProviderError, RemovalPolicy, Scoped, ScrubThrottle, ServeError,
        UpdateContext, UpdateError, Validation, tier::Relocate,
    },
    providers::{exists_at_origin, key_store::KEY_FILE},
};

const NO_LFS: &str = "this mirror serves no Git LFS, because its origin is a local directory: set lfs.url to the URL of an \
    LFS server";

#[async_trait]
impl Provider for Git {
    fn key_of(&self, path: &str) -> Result<Key, KeyError> {
        match self.browser.split(path) {
            Some(split) => path::key_of_repository(split.repository, &self.origin.origins),
            None => path::key_of(path, &self.origin.origins),
        }
    }

    /// Matches the URLs against the templates. Falls back to the path, unless keys include a host.
    fn key_of_repository(&self, urls: &[&str], path: Option<&str>) -> Option<Key> {
        let named = |name: &str| self.key_of(&format!("/{name}")).ok();
        let by_url = urls.iter().find_map(|url| named(&self.origin.origins.name_in(&Url::parse(url).ok()?)?));
        by_url.or_else(|| path.filter(|_| !self.origin.origins.host_in_key()).and_then(named))
    }

    /// Nodes must agree on whether keys include a host. Their templates may differ, for example during a migration.
    fn kind(&self) -> Option<String> {
        Some(if self.origin.origins.host_in_key() { "git by host" } else { "git" }.to_owned())
    }

    fn may_fetch(&self, key: &Key) -> Result<(), String> {
        self.origin.allowed(&self.acl_key(key)).map(drop).map_err(|error| error.to_string())
    }

    fn may_fetch_some(&self, pattern: &Key) -> Result<(), String> {
        self.origin.allow.check_pattern(pattern)
    }

    /// An LFS object belongs to its repository.
    fn parent_of(&self, key: &Key) -> Option<Key> {
        Pointer::of(key).map(|(repository, _)| repository)
    }

    fn redirect_write(
        &self,
        key: &Key,
        request: &http::request::Parts,
        body: &[u8],
        has_cluster_token: bool,
    ) -> Option<Response<Body>> {
        if self.browser.split(request.uri.path()).is_some() {
            return None;
        }
        let mut response =
            Write::parse(key, request, body)?.respond(self.origin.allowed(key), self.push, has_cluster_token);
        if let Some(upstreams) = self.origin.upstreams.clone() {
            response.extensions_mut().insert::<Arc<dyn Relocate>>(upstreams);
        }
        Some(response)
    }

    /// Refuses everything except fetches, LFS downloads and valid browsing, so that crawlers and pushes create no mirrors.
    fn refuse(&self, key: &Key, request: &http::request::Parts) -> Option<Response<Body>> {
        if let Some(route) = self.browser.route(request) {
            return route.err()?.into_response().ok();
        }
        match path::classify(&request.method, request.uri.path(), request.uri.query()) {
            GitRequest::Advertisement | GitRequest::UploadPack | GitRequest::Bundle => None,
            GitRequest::Batch | GitRequest::Object if self.has_lfs(&self.acl_key(key)) => None,
            GitRequest::Batch | GitRequest::Object => Some(lfs::refusal(StatusCode::NOT_IMPLEMENTED, NO_LFS)),
            // Only the gateway can tell whether a redirect is safe.
            GitRequest::Push | GitRequest::Locks => {
                Some(Write::parse(key, request, &[])?.respond(self.origin.allowed(key), PushPolicy::Refuse, false))
            }
            GitRequest::RefusedLfs(status, text) => Some(lfs::refusal(status, text)),
            GitRequest::Refused(status, text) => Some(refusal(status, text)),
        }
    }

    fn origin_of(&self, key: &Key) -> String {
        self.origin.origins.name_of(key).to_owned()
    }

    async fn has(&self, key: &Key) -> Result<bool, ProviderError> {
        Ok(self.mirrors.store.holds(key, KEY_FILE).await?)
    }

    fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
        let maintain = |key: &Key| {
            if Pointer::of(key).is_none() {
                self.mirrors.schedule_maintenance(key, Cause::Found);
            }
        };
        Box::pin(self.mirrors.store.keys(KEY_FILE).inspect_ok(maintain))
    }

    fn key_origins(&self) -> KeyOrigins {
        tiers::key_origins(&self.origin)
    }

    fn origin_settings(&self) -> BTreeMap<String, String> {
        self.origin_settings.clone()
    }

    fn is_built_in(&self, _key: &Key) -> bool {
        true
    }

    fn passes_through(&self, key: &Key) -> bool {
        Pointer::of(key).is_some()
    }

    fn scoped(&self, key: &Key) -> Option<&dyn Scoped> {
        Pointer::of(key).is_none().then_some(self)
    }

    fn lane(&self, key: &Key) -> Lane {
        if Pointer::of(key).is_some() { Lane::Small } else { Lane::Process }
    }

    async fn update(&self, key: &Key, mut context: UpdateContext) -> Result<(), UpdateError> {
        // With a maximum age, no check would notice what is missing.
        context.may_be_partial &= self.freshness.max_age(key).is_zero();
        self.origin.allowed(&self.acl_key(key))?;
        context.require_validation()?;
        let resource = self.resource(key);
        let changed = match context.peers() {
            [] => counting_cpu_time(&context, resource.fetch(&context)).await?,
            _ => counting_cpu_time(&context, copy_from_peers(resource.as_ref(), &context)).await?,
        };
        self.mirrors.store.touch(key).await;
        resource.updated();
        context.report_changed(changed);
        Ok(())
    }

    async fn is_at_origin(&self, key: &Key) -> Result<Option<bool>, UpdateError> {
        exists_at_origin(self.resource(key).probe_origin().await)
    }

    async fn authorize(&self, key: &Key, credential: Option<&HeaderValue>) -> Result<Admission, UpdateError> {
        let Ok(remote) = path::check(key).and_then(|()| self.origin.origins.remote(key)) else {
            return Ok(Admission::Refused);
        };
        if !self.origin.allow.allows(key) {
            return Ok(Admission::Refused);
        }
        match self.origin.authorize_client(remote, credential).await {
            // The host has a private address.
            Err(UpdateError::Forbidden(_)) => Ok(Admission::Refused),
            result => result,
        }
    }

    fn freshness(&self, key: &Key, request: &http::request::Parts, body: &[u8]) -> Freshness {
        match self.browser.route(request) {
            Some(Ok(route)) if !route.is_immutable() => self.freshness.of_route(key),
            Some(_) => Freshness::Any,
            None => self.freshness.of(key, request, body),
        }
    }

    fn removal_policy(&self, key: &Key) -> RemovalPolicy {
        self.removal_policies.of(key)
    }

    async fn validate(&self, key: &Key) -> Result<Validation, UpdateError> {
        self.resource(key).validate().await
    }

    async fn version(&self, key: &Key) -> Result<Option<DataVersion>, ProviderError> {
        self.resource(key).version().await
    }

    async fn has_part(&self, key: &Key, object: &str) -> Result<bool, ProviderError> {
        self.resource(key).has_part(object).await
    }

    async fn verify(&self, key: &Key, reading: &ScrubThrottle) -> Result<(), ServeError> {
        self.resource(key).verify(reading).await
    }

    async fn remove(&self, key: &Key) -> Result<(), ProviderError> {
        let _replacing = self.mirrors.begin_replacement(key).await;

        let removed = self.mirrors.store.remove(key).await;
        self.mirrors.invalidate(key);
        Ok(removed?)
    }

    fn is_cacheable(&self, request: &http::request::Parts) -> bool {
        let is_streamed = match self.browser.split(request.uri.path()) {
            Some(split) => split.is_streamed(),
            None => path::classify(&request.method, request.uri.path(), request.uri.query()) == GitRequest::Object,
        };
        !is_streamed && request.method == Method::GET
    }

    fn has_affinity(&self, request: &http::request::Parts) -> bool {
        self.browser.split(request.uri.path()).is_some_and(|split| split.has_affinity(request.uri.query()))
    }

    async fn serve(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        let (head, body) = request.into_parts();
        if head.extensions.get::<PassThrough>().is_some() && Pointer::of(key).is_none() {
            return Box::pin(self.pass_through(key, head, body)).await;
        }
        match self.browser.route(&head) {
            Some(Ok(route)) => {
                if !route.is_immutable()
                    && let Some(refusal) = self.refuse_uncovered(key, &head, &[]).await
                {
                    return Ok(refusal);
                }
                Box::pin(self.browser.serve(&self.mirrors, key, route, head)).await
            }
            Some(Err(error)) => error.into_response(),
            None => self.resource(key).serve(Caller::Client, Request::from_parts(head, body)).await,
        }
    }

    fn miss_policy(&self, _key: &Key, request: &http::request::Parts, body: &[u8]) -> MissPolicy {
        match path::classify(&request.method, request.uri.path(), request.uri.query()) {
            _ if self.browser.split(request.uri.path()).is_some() => match self.browser.route(request) {
                Some(Ok(route)) if route.reads_one_tree() => MissPolicy::Part { on: true },
                _ => MissPolicy::Wait,
            },
            GitRequest::Object if request.method == Method::GET => MissPolicy::Part { on: true },
            _ => early::miss_policy(request, body),
        }
    }

    async fn serve_part(&self, key: &Key, request: Request<Bytes>) -> Result<Option<Response<Body>>, ServeError> {
        self.resource(key).serve_part(request).await
    }

    fn begin_response(
        &self,
        _key: &Key,
        request: &Request<Bytes>,
        awaited: PendingResponse,
    ) -> Result<Response<Body>, PendingResponse> {
        early::begin(request, awaited)
    }

    /// Peers have their own concurrency limit, so replication and clients cannot starve each other.
    async fn export(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        self.resource(key).serve(Caller::Peer, request).await
    }

    fn metrics(&self) -> Vec<Metric> {
        let running = self.mirrors.program.running();
        let help = "Running git processes, excluding their children";
        let processes = Metric { name: "git_processes", help, value: running, is_total: false };
        let help = "Mirrors whose repacking or indexing is running or queued";
        let maintenance =
            Metric { name: "git_maintenance", help, value: self.mirrors.maintenance.backlog() as u64, is_total: false };
        [processes, maintenance].into_iter().chain(self.mirrors.pack_cache.measures()).collect()
    }

    async fn capacity(&self) -> Result<Option<Capacity>, ProviderError> {
        let room = self.mirrors.store.capacity().await?;
        self.mirrors.pack_cache.fit_to_disk(room.total.saturating_sub(room.used));
        Ok(Some(room))
    }

    async fn probe_storage(&self) -> std::io::Result<()> {
        self.mirrors.store.probe().await
    }

    async fn describe(&self, key: &Key) -> Result<Description, ProviderError> {
        self.resource(key).describe().await
    }

    /// A fetch only reads, even as a POST.
    fn is_idempotent(&self, request: &http::request::Parts) -> bool {
        request.method.is_idempotent()
            || matches!(
                path::classify(&request.method, request.uri.path(), request.uri.query()),
                GitRequest::UploadPack | GitRequest::Batch
            )
    }
}

impl Git {
    fn has_lfs(&self, repository: &Key) -> bool {
        self.origin.origins.remote(repository).is_ok_and(|remote| remote.scheme != Scheme::File)
    }

    fn resource<'a>(&'a self, key: &'a Key) -> Box<dyn Resource + 'a> {
        match self.lfs.object(key) {
            Some(object) => Box::new(object),
            None => Box::new(Repository { git: self, key }),
        }
    }
}

/// Tries each peer in turn, and returns whether the local copy changed.
async fn copy_from_peers(resource: &dyn Resource, context: &UpdateContext) -> Result<bool, UpdateError> {
    let mut reasons = Vec::new();
    for peer in context.peers() {
        match resource.copy_from(peer, context).await {
            Ok(changed) => return Ok(changed),
            // Another peer does not help against a full disk.
            Err(UpdateError::NoRoom(reason)) => return Err(UpdateError::NoRoom(reason)),
            Err(error) => reasons.push(format!("{peer}: {error}")),
        }
    }
    Err(UpdateError::Unavailable(format!("cannot copy from any peer: {}", reasons.join("; "))))
}
