//! The `Provider` interface of git repositories.

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use url::Url;

use super::{
    fetch::OriginOperation,
    lfs::{self, Pointer},
    origin::template::{Remote, Scheme, url_encoded},
    path::{self, GitRequest},
    serve::{
        bundle::{self, Bundle},
        early,
    },
    setup::Git,
};
use crate::{
    key::{Key, KeyError, NodeName},
    provider::{
        Admission, AtLeast, Body, Capacity, DataVersion, Description, Metric, MissPolicy, PendingResponse, Provider,
        ProviderError, ScrubThrottle, ServeError, Unchecked, UpdateContext, UpdateError, VERSION, full,
    },
    providers::{key_store::KEY_FILE, programs::Bridge, there_is},
};

const NO_LFS: &str = "this mirror serves no Git LFS, because it does not reach the origin by HTTP: set lfs.url to the URL of an \
    LFS server";

/// Who reads a mirror.
#[derive(Debug, Clone, Copy)]
enum Caller {
    Client,
    Peer,
}

#[async_trait]
impl Provider for Git {
    fn key_of(&self, path: &str) -> Result<Key, KeyError> {
        path::key_of(path, &self.origin.origins)
    }

    /// The key whose template makes the URL; otherwise the one of the path, unless keys begin
    /// with a host.
    fn key_of_repository(&self, urls: &[&str], path: Option<&str>) -> Option<Key> {
        let named = |name: &str| self.key_of(&format!("/{name}")).ok();
        let by_url = urls.iter().find_map(|url| named(&self.origin.origins.name_in(&Url::parse(url).ok()?)?));
        by_url.or_else(|| path.filter(|_| !self.origin.origins.host_in_key()).and_then(named))
    }

    /// Keys that begin with a host differ from keys that do not. The origins of either kind may
    /// differ from node to node, for instance while they are changed.
    fn kind(&self) -> Option<String> {
        Some(if self.origin.origins.host_in_key() { "git by host" } else { "git" }.to_owned())
    }

    fn may_fetch(&self, key: &Key) -> Result<(), String> {
        self.origin.allowed(&self.read_as(key)).map(drop).map_err(|error| error.to_string())
    }

    fn may_fetch_some(&self, pattern: &Key) -> Result<(), String> {
        self.origin.allow.check_pattern(pattern)
    }

    /// An LFS object belongs to its repository.
    fn parent_of(&self, key: &Key) -> Option<Key> {
        Pointer::of(key).map(|(repository, _)| repository)
    }

    /// Refuses all requests but fetches by smart HTTP and of Git LFS, so that neither a crawler nor a push makes a
    /// mirror.
    fn refuse(&self, key: &Key, request: &http::request::Parts) -> Option<Response<Body>> {
        match path::classify(&request.method, request.uri.path(), request.uri.query()) {
            GitRequest::Advertisement | GitRequest::UploadPack | GitRequest::Bundle => None,
            GitRequest::Batch | GitRequest::Object if self.has_http_origin(&self.read_as(key)) => None,
            GitRequest::Batch | GitRequest::Object => Some(lfs::refusal(StatusCode::NOT_IMPLEMENTED, NO_LFS)),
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
        self.mirrors.store.keys(KEY_FILE)
    }

    async fn update(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError> {
        let remote = self.origin.allowed(&self.read_as(key))?;
        let changed = match (context.peers(), Pointer::of(key)) {
            // It never changes.
            (_, Some(_)) if !context.is_damaged() && self.has(key).await? => false,
            ([], Some((repository, object))) => {
                self.fetch_object(key, &repository, &object, &context).await?;
                true
            }
            ([], None) => self.fetch(key, remote, &context).await?,
            _ => self.copy(key, &context).await?,
        };
        self.mirrors.store.touch(key).await;
        if Pointer::of(key).is_none() {
            self.mirrors.indexing.begin(self.mirrors.store.slot(key));
        }
        context.report_changed(changed);
        Ok(())
    }

    /// Whether it has a HEAD, which a repository without commits lacks.
    async fn is_at_origin(&self, key: &Key) -> Result<Option<bool>, UpdateError> {
        if let Some((repository, object)) = Pointer::of(key) {
            return there_is(self.is_object_at_origin(&repository, &object).await);
        }
        let remote = self.origin.allowed(key)?;
        let head = self.reach(key, remote, OriginOperation::Probe).await;
        there_is(head.and_then(|is_there| if is_there { Ok(()) } else { Err(UpdateError::NotFound) }))
    }

    async fn admits(&self, key: &Key, credential: Option<&HeaderValue>) -> Result<Admission, UpdateError> {
        let Ok(remote) = path::check(key).and_then(|()| self.origin.origins.remote(key)) else {
            return Ok(Admission::Refused);
        };
        if !self.origin.allow.allows(key) {
            return Ok(Admission::Refused);
        }
        match self.origin.authorize_client(remote, credential).await {
            // A private network, or a page on which people sign in.
            Err(UpdateError::Forbidden(_)) => Ok(Admission::Refused),
            said => said,
        }
    }

    async fn version(&self, key: &Key) -> Result<Option<DataVersion>, ProviderError> {
        match Pointer::of(key) {
            Some((_, object)) => self.mirrors.store.version(key, async { Ok(object.oid()) }).await,
            None => self.mirrors.data_version(key).await,
        }
    }

    /// Whether the mirror has an object of this name, and references that are not older.
    async fn has_part(&self, key: &Key, object: &str) -> Result<bool, ProviderError> {
        if Pointer::of(key).is_some() {
            return Ok(false);
        }
        self.mirrors.has_object(key, object).await
    }

    async fn verify(&self, key: &Key, reading: &ScrubThrottle) -> Result<(), ServeError> {
        match Pointer::of(key) {
            Some((_, object)) => self.verify_object(key, &object, reading).await,
            None => self.mirrors.verify(key, reading).await,
        }
    }

    async fn remove(&self, key: &Key) -> Result<(), ProviderError> {
        let slot = self.mirrors.store.slot(key);
        self.mirrors.indexing.stop(&slot);
        let removed = self.mirrors.store.remove(key).await;
        self.mirrors.pack_cache.forget(&slot);
        Ok(removed?)
    }

    fn is_shared(&self, request: &http::request::Parts) -> bool {
        path::classify(&request.method, request.uri.path(), request.uri.query()) != GitRequest::Object
            && request.method == Method::GET
    }

    async fn serve(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        self.answer(Caller::Client, key, request).await
    }

    fn meanwhile(&self, _key: &Key, request: &http::request::Parts, body: &[u8]) -> MissPolicy {
        match path::classify(&request.method, request.uri.path(), request.uri.query()) {
            GitRequest::Object if request.method == Method::GET => MissPolicy::Part { on: true },
            _ => early::meanwhile(request, body),
        }
    }

    async fn serve_part(&self, key: &Key, request: Request<Bytes>) -> Result<Option<Response<Body>>, ServeError> {
        if Pointer::of(key).is_some() {
            let durable = &self.mirrors.store.durable;
            return Ok(self.lfs_incoming.answer(key, &request.into_parts().0, durable).await?);
        }
        self.respond_early(key, request).await
    }

    fn begin(
        &self,
        _key: &Key,
        request: &Request<Bytes>,
        awaited: PendingResponse,
    ) -> Result<Response<Body>, PendingResponse> {
        early::begin(request, awaited)
    }

    /// Peers have turns of their own: clients do not keep other nodes from copying a mirror, and
    /// nodes do not keep clients waiting.
    async fn export(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        self.answer(Caller::Peer, key, request).await
    }

    fn measures(&self) -> Vec<Metric> {
        let (running, help) =
            (self.mirrors.program.running(), "Processes of git that run, without those that they started");
        let processes = Metric { name: "git_processes", help, value: running, is_total: false };
        std::iter::once(processes).chain(self.mirrors.pack_cache.measures()).collect()
    }

    async fn capacity(&self) -> Result<Option<Capacity>, ProviderError> {
        let room = self.mirrors.store.capacity().await?;
        self.mirrors.pack_cache.make_room(room.total.saturating_sub(room.used));
        Ok(Some(room))
    }

    /// The version is derived from the targets of the references.
    async fn describe(&self, key: &Key) -> Result<Description, ProviderError> {
        if let Some((_, object)) = Pointer::of(key) {
            return Ok(self.describe_object(key, &object).await);
        }
        // Looked up first: a mirror that is touched while it is described is described anew.
        let updated_ms = self.mirrors.store.touched_ms(key).await;
        let describe = async {
            Ok(Description {
                version: Some(self.mirrors.version(key).await.map_err(ProviderError::new)?),
                bytes: Some(self.mirrors.store.bytes(key).await?),
                updated_ms,
            })
        };
        self.describing.of(key, updated_ms, describe).await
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
    fn has_http_origin(&self, repository: &Key) -> bool {
        self.origin.origins.remote(repository).is_ok_and(|remote| remote.scheme.is_http())
    }

    async fn answer(&self, caller: Caller, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        if let Some((_, object)) = Pointer::of(key) {
            return self.serve_object(key, &object, &request.into_parts().0).await;
        }
        let slot = self.mirrors.store.slot(key);
        if !self.mirrors.store.holds(key, KEY_FILE).await? {
            return Err(ServeError::NotHeld);
        }
        // Read before the references: they may change in between, but not become older.
        let version = self.mirrors.store.settled_version(key).await;
        let kind = path::classify(request.method(), request.uri().path(), request.uri().query());
        let (backend, named) = match (caller, version, &kind) {
            (Caller::Peer, ..) => (&self.exports, version),
            (Caller::Client, None, GitRequest::Advertisement | GitRequest::UploadPack) => {
                (&self.backend, self.mirrors.unsettled_version(key).await)
            }
            (Caller::Client, ..) => (&self.backend, version),
        };
        let pack_cache = &self.mirrors.pack_cache;
        let durable = &self.mirrors.store.durable;
        let mut response = match kind {
            GitRequest::Advertisement => pack_cache.exchange(backend, slot, "/info/refs", version, request).await?,
            GitRequest::UploadPack => match bundle::asks_for_bundles(request).await? {
                (_, true) => bundle::list(Bundle::is_offered(durable, &slot).await?),
                (request, false) => {
                    unchecked(pack_cache.exchange(backend, slot, "/git-upload-pack", version, request).await?)
                }
            },
            GitRequest::Bundle => unchecked(Bundle::respond(durable, &slot, &request.into_parts().0).await?),
            GitRequest::Batch => return self.answer_batch(key, request).await,
            GitRequest::Object => return Ok(lfs::refusal(StatusCode::NOT_FOUND, "this is the key of a repository")),
            GitRequest::RefusedLfs(status, text) => return Ok(lfs::refusal(status, text)),
            GitRequest::Refused(status, text) => return Ok(refusal(status, text)),
        };
        response.headers_mut().extend(named.map(|version| (VERSION, AtLeast::Version(version).to_value())));
        Ok(response)
    }

    async fn copy(&self, key: &Key, context: &UpdateContext) -> Result<bool, UpdateError> {
        let mut reasons = Vec::new();
        for peer in context.peers() {
            match self.copy_from(peer, key, context).await {
                Ok(changed) => return Ok(changed),
                // Another peer does not help against a full disk.
                Err(UpdateError::NoRoom(reason)) => return Err(UpdateError::NoRoom(reason)),
                Err(error) => reasons.push(format!("{peer}: {error}")),
            }
        }
        Err(UpdateError::Unavailable(format!("no peer could be copied from: {}", reasons.join("; "))))
    }

    async fn copy_from(&self, peer: &NodeName, key: &Key, context: &UpdateContext) -> Result<bool, UpdateError> {
        if let Some((_, object)) = Pointer::of(key) {
            return self.copy_object(peer, key, &object, context).await.map(|()| true);
        }
        let bridge = Bridge::new(self.mirrors.program.tools.listen().await?, context, peer, key);
        let remote = Remote {
            url: format!("{}{}.git", bridge.origin(), url_encoded(key)),
            origin: bridge.origin(),
            authorization: Some(bridge.authorization()),
            scheme: Scheme::Http,
            addresses: Vec::new(),
            proxied: false,
            host_from_key: false,
        };
        tokio::select! {
            outcome = self.mirrors.update_from(key, &remote, context) => outcome,
            never = bridge.run() => match never {},
        }
    }
}

/// Objects are sent as they are packed.
fn unchecked(mut response: Response<Body>) -> Response<Body> {
    response.extensions_mut().insert(Unchecked);
    response
}

fn refusal(status: StatusCode, text: &'static str) -> Response<Body> {
    let mut response = Response::new(full(text));
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, header::HeaderValue::from_static("text/plain; charset=utf-8"));
    if status == StatusCode::METHOD_NOT_ALLOWED {
        headers.insert(header::ALLOW, header::HeaderValue::from_static("POST"));
    }
    response
}
