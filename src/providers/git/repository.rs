//! The operations on the key of a repository.

use std::io;

use async_trait::async_trait;
use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header, request::Parts};

use super::{
    freshness::{is_checked, is_listing},
    lfs,
    mirror::{maintenance::Cause, replicate::STORED_REFERENCES},
    origin::template::{Remote, Scheme, url_encoded},
    path::{self, GitRequest},
    protocol::{
        fetch::{Deepening, FetchRequest},
        object::ObjectId,
        packets::speaks_version_2,
    },
    resource::{Caller, Resource},
    serve::{
        backend::PREBUFFER_BYTES_MAX,
        bundle::{self, Bundle},
        long_request::{LongRequest, all_ids},
        pack_cache::CacheKey,
    },
    setup::Git,
};
use crate::{
    key::{Key, NodeName},
    provider::{
        AtLeast, Body, DataVersion, Description, ProviderError, SECOND_OPINION, Scope, ScrubThrottle, ServeError,
        Unchecked, UpdateContext, UpdateError, UpdateReason, VERSION, Validation, full, tier::OriginCall,
    },
    providers::{
        key_store::KEY_FILE,
        parts::plain,
        programs::{Bridge, Priority},
    },
    util::body::buffer_prefix,
};

/// One repository, mirrored or not.
pub(super) struct Repository<'a> {
    pub(super) git: &'a Git,
    pub(super) key: &'a Key,
}

#[async_trait]
impl Resource for Repository<'_> {
    async fn fetch(&self, context: &UpdateContext) -> Result<bool, UpdateError> {
        let Self { git, key } = *self;
        let holds_copy = git.mirrors.store.holds(key, KEY_FILE).await?;
        // Without a maximum age, a validation follows the first clone anyway.
        let has_max_age = !git.freshness.max_age(key).is_zero();
        let update = |remote: Remote| async move {
            if !holds_copy && has_max_age && remote.scheme.is_http() && !remote.host_from_key {
                git.origin.observe_staleness(&remote).await;
            }
            git.mirrors.update_from(key, None, &remote, context).await
        };
        git.origin.run(key, holds_copy, update).await
    }

    async fn validate(&self) -> Result<Validation, UpdateError> {
        let mirrors = &self.git.mirrors;
        let validation = mirrors.validate(self.key, &Scope::all()).await?;
        if matches!(validation, Validation::Changed(_))
            && let Some(listing) = mirrors.findings.latest(self.key, &Scope::all())
        {
            OriginCall::offer(listing);
        }
        Ok(validation)
    }

    async fn copy_from(&self, peer: &NodeName, context: &UpdateContext) -> Result<bool, UpdateError> {
        let Self { git, key } = *self;
        let bridge = Bridge::new(git.mirrors.program.tools.listen().await?, context, peer, key);
        // A request may come to wait for the update of an existing mirror.
        let is_awaited = context.reason() == UpdateReason::Request || git.mirrors.store.holds(key, KEY_FILE).await?;
        let remote = Remote {
            url: format!("{}{}.git", bridge.origin(), url_encoded(key)),
            origin: bridge.origin(),
            authorization: Some(bridge.authorization()),
            scheme: Scheme::Http,
            addresses: Vec::new(),
            proxied: false,
            host_from_key: false,
            priority: if is_awaited { Priority::Normal } else { Priority::Copy },
        };
        tokio::select! {
            outcome = git.mirrors.update_from(key, Some(peer), &remote, context) => outcome,
            never = bridge.run() => match never {},
        }
    }

    fn updated(&self) {
        self.git.mirrors.schedule_maintenance(self.key, Cause::Updated);
    }

    /// Looks for HEAD, which a repository without commits lacks.
    async fn probe_origin(&self) -> Result<(), UpdateError> {
        let Self { git, key } = *self;
        // Only keys that some node holds are probed, so a denial never counts as a deletion.
        let has_head = git.origin.run(key, true, |remote| async move { git.mirrors.has_head(key, &remote).await });
        if has_head.await? { Ok(()) } else { Err(UpdateError::NotFound) }
    }

    async fn serve(&self, caller: Caller, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        let Self { git, key } = *self;
        // The node that has answered an LFS batch need not have a mirror.
        if caller == Caller::Peer
            && path::classify(request.method(), request.uri().path(), request.uri().query()) == GitRequest::Object
        {
            return Ok(git.lfs.batches.export(key, request.uri().path()));
        }
        if !git.mirrors.store.holds(key, KEY_FILE).await? {
            return Err(ServeError::NotHeld);
        }
        if caller == Caller::Peer && request.headers().get(header::ACCEPT) == Some(&STORED_REFERENCES) {
            return git.mirrors.export_references(key).await;
        }
        let (head, body) = request.into_parts();
        let sent =
            buffer_prefix(body, PREBUFFER_BYTES_MAX).await.map_err(|error| ServeError::Failed(error.0))?.into_bytes();
        let bytes = match LongRequest::of(&head) {
            Some(long) => long.outline.bytes.clone(),
            None => sent.as_ref().cloned().unwrap_or_default(),
        };
        let early = match caller {
            Caller::Client if is_listing(&head, &bytes) => git.instead_of_listing(key, &head, &bytes).await,
            Caller::Client => git.refuse_awaited(key, &head, &bytes).await?,
            Caller::Peer => None,
        };
        // Decided before git runs, because a commit that arrives meanwhile may not be in its response.
        let is_in_doubt = caller == Caller::Client && self.may_deepen_too_little(&head, &bytes).await?;
        let is_known = !bytes.is_empty() || (sent.is_ok() && LongRequest::of(&head).is_none());
        let cacheable = (is_known && !is_in_doubt).then_some(&bytes[..]);
        let mut response = match early {
            Some(response) => response,
            None => self.respond(caller, &head, cacheable, sent.map_or_else(|long| long, full)).await?,
        };
        if let Some(missing) = response.headers().get(SECOND_OPINION).and_then(|id| ObjectId::parse(id.as_bytes())) {
            let wants = all_ids(&head, &bytes, "want").await?;
            git.mirrors.findings.note_wants(key, missing, Vec::from_iter(wants.value));
        } else if is_in_doubt {
            response.headers_mut().insert(SECOND_OPINION, HeaderValue::from_static("?1"));
        }
        Ok(response)
    }

    async fn serve_part(&self, request: Request<Bytes>) -> Result<Option<Response<Body>>, ServeError> {
        self.git.relay(self.key, request).await
    }

    /// Returns whether the mirror has the object, and references that are at least as new.
    async fn has_part(&self, object: &str) -> Result<bool, ProviderError> {
        self.git.mirrors.has_object(self.key, object).await
    }

    async fn version(&self) -> Result<Option<DataVersion>, ProviderError> {
        self.git.mirrors.data_version(self.key).await
    }

    async fn verify(&self, throttle: &ScrubThrottle) -> Result<(), ServeError> {
        self.git.mirrors.verify(self.key, throttle).await
    }

    async fn describe(&self) -> Result<Description, ProviderError> {
        self.git.mirrors.describe(self.key).await
    }
}

impl Repository<'_> {
    /// Returns whether the origin might deepen a shallow commit that the mirror skips.
    async fn may_deepen_too_little(&self, head: &Parts, body: &[u8]) -> Result<bool, ServeError> {
        let deepening = match FetchRequest::read(head, body).and_then(|fetch| fetch.deepening()) {
            Some(Deepening::Relative) if is_checked(head) => return Ok(false),
            Some(deepening) => deepening,
            None => return Ok(false),
        };
        let commits = all_ids(head, body, "shallow").await?;
        Ok(match deepening {
            Deepening::Relative => !self.git.mirrors.reaches(self.key, &commits.value).await.unwrap_or(false),
            Deepening::Complete => !self.git.mirrors.lacking(self.key, commits.value).await.is_empty(),
        })
    }

    /// `cacheable` is the content or the outline of `body`, if the response may be cached.
    async fn respond(
        &self,
        caller: Caller,
        head: &Parts,
        cacheable: Option<&[u8]>,
        body: Body,
    ) -> Result<Response<Body>, ServeError> {
        let Self { git, key } = *self;
        let request = Request::from_parts(head.clone(), body);
        let key_dir = git.mirrors.store.key_dir(key);
        // Read before the references: they may change in between, but not become older.
        let version = git.mirrors.store.settled_version(key).await;
        let kind = path::classify(request.method(), request.uri().path(), request.uri().query());
        let (backend, named) = match (caller, version, &kind) {
            (Caller::Peer, ..) => (&git.exports, version),
            (Caller::Client, None, GitRequest::Advertisement | GitRequest::UploadPack | GitRequest::Bundle) => {
                (&git.backend, git.mirrors.unsettled_version(key).await)
            }
            (Caller::Client, ..) => (&git.backend, version),
        };
        let pack_cache = &git.mirrors.pack_cache;
        let cache_key = async { self.cache_key(caller, version, head, cacheable?).await };
        let mut response = match kind {
            GitRequest::Advertisement => {
                let response = pack_cache.exchange(backend, key_dir, "/info/refs", cache_key.await, request).await?;
                let has_bundle = speaks_version_2(head) && self.bundle().await?.is_some_and(|bundle| bundle.is_large());
                if has_bundle { bundle::offer(response).await? } else { response }
            }
            GitRequest::UploadPack => match bundle::is_bundle_uri_command(request).await? {
                (_, true) => match self.bundle().await?.filter(Bundle::is_large) {
                    Some(bundle) => bundle::list(self.is_current(&bundle).await),
                    None => bundle::list(false),
                },
                (request, false) => {
                    pack_cache.exchange(backend, key_dir, "/git-upload-pack", cache_key.await, request).await?
                }
            },
            GitRequest::Bundle => self.serve_bundle(caller, head).await?,
            GitRequest::Batch => return git.lfs.batches.respond(key, request).await,
            GitRequest::Push => return Ok(plain(StatusCode::FORBIDDEN, "this mirror accepts no pushes\n")),
            GitRequest::Locks => {
                return Ok(lfs::refusal(StatusCode::NOT_IMPLEMENTED, "this mirror keeps no LFS locks"));
            }
            GitRequest::Object => return Ok(lfs::refusal(StatusCode::NOT_FOUND, "this is the key of a repository")),
            GitRequest::RefusedLfs(status, text) => return Ok(lfs::refusal(status, text)),
            GitRequest::Refused(status, text) => return Ok(refusal(status, text)),
        };
        response.headers_mut().extend(named.map(|version| (VERSION, AtLeast::Version(version).to_value())));
        Ok(response)
    }

    /// Returns `None` if the response depends on all references, and they are being updated.
    async fn cache_key(
        &self,
        caller: Caller,
        version: Option<DataVersion>,
        head: &Parts,
        body: &[u8],
    ) -> Option<CacheKey> {
        let mirrors = &self.git.mirrors;
        let key_dir = mirrors.store.key_dir(self.key);
        let omitted = LongRequest::of(head).map(|long| &long.outline.digest[..]);
        let Some(fetch) = FetchRequest::read(head, body).filter(|_| head.method == Method::POST) else {
            let encoding = head.headers.get(header::CONTENT_ENCODING).map(HeaderValue::as_bytes);
            let cache_key = CacheKey::new(&key_dir, caller, head, body).with(encoding.into_iter().chain(omitted));
            let lists_capabilities = head.method == Method::GET && speaks_version_2(head);
            return Some(if lists_capabilities { cache_key } else { cache_key.at_version(version?) });
        };
        let cache_key = CacheKey::new(&key_dir, caller, head, &fetch.encode()).with(omitted);
        Some(match fetch.scope() {
            scope if scope.is_all() => cache_key.at_version(version?),
            scope => cache_key.reading(scope, &[mirrors.references(self.key).await.ok()?]),
        })
    }

    async fn bundle(&self) -> io::Result<Option<Bundle>> {
        let store = &self.git.mirrors.store;
        Bundle::of(&store.durable, &store.key_dir(self.key)).await
    }

    /// A clone works without the bundle, so a failed check only withholds it.
    async fn is_current(&self, bundle: &Bundle) -> bool {
        let checked = self.git.mirrors.is_current(self.key, bundle).await;
        checked
            .inspect_err(|error| tracing::debug!(key = %self.key, %error, "cannot check the bundle"))
            .unwrap_or(false)
    }

    async fn serve_bundle(&self, caller: Caller, head: &Parts) -> io::Result<Response<Body>> {
        if let Some(bundle) = self.bundle().await?
            && (caller == Caller::Peer || self.is_current(&bundle).await)
        {
            return Ok(unchecked(bundle.respond(head)));
        }
        let mut response = plain(StatusCode::NOT_FOUND, "this mirror has no bundle: clone without it\n");
        response.headers_mut().insert(SECOND_OPINION, HeaderValue::from_static("?1"));
        Ok(response)
    }
}

/// Marks a response as unverified: git copies packed objects without checking them.
fn unchecked(mut response: Response<Body>) -> Response<Body> {
    response.extensions_mut().insert(Unchecked);
    response
}

pub(super) fn refusal(status: StatusCode, text: &'static str) -> Response<Body> {
    let mut response = plain(status, text);
    if status == StatusCode::METHOD_NOT_ALLOWED {
        response.headers_mut().insert(header::ALLOW, header::HeaderValue::from_static("POST"));
    }
    response
}
