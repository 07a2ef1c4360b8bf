//! The operations on the key of a repository.

use async_trait::async_trait;
use bytes::Bytes;
use http::{Request, Response, StatusCode, header};

use super::{
    freshness::is_listing,
    lfs,
    mirror::replicate::STORED_REFERENCES,
    origin::template::{Remote, Scheme, url_encoded},
    path::{self, GitRequest},
    protocol::{object::ObjectId, packets::wants_in},
    resource::{Caller, Resource},
    serve::{
        backend::PREBUFFER_BYTES_MAX,
        bundle::{self, Bundle},
    },
    setup::Git,
};
use crate::{
    key::{Key, NodeName},
    provider::{
        AtLeast, Body, DataVersion, Description, ProviderError, SECOND_OPINION, Scope, ScrubThrottle, ServeError,
        Unchecked, UpdateContext, UpdateError, VERSION, Validation, full,
    },
    providers::{key_store::KEY_FILE, parts::plain, programs::Bridge},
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
        self.git.mirrors.validate(self.key, &Scope::all()).await
    }

    async fn copy_from(&self, peer: &NodeName, context: &UpdateContext) -> Result<bool, UpdateError> {
        let Self { git, key } = *self;
        let bridge = Bridge::new(git.mirrors.program.tools.listen().await?, context, peer, key);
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
            outcome = git.mirrors.update_from(key, Some(peer), &remote, context) => outcome,
            never = bridge.run() => match never {},
        }
    }

    fn updated(&self) {
        self.git.mirrors.indexing.begin(self.git.mirrors.store.key_dir(self.key));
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
        if !git.mirrors.store.holds(key, KEY_FILE).await? {
            return Err(ServeError::NotHeld);
        }
        if caller == Caller::Peer && request.headers().get(header::ACCEPT) == Some(&STORED_REFERENCES) {
            return git.mirrors.export_references(key).await;
        }
        let (head, body) = request.into_parts();
        let sent =
            buffer_prefix(body, PREBUFFER_BYTES_MAX).await.map_err(|error| ServeError::Failed(error.0))?.into_bytes();
        let bytes = sent.as_ref().cloned().unwrap_or_default();
        if caller == Caller::Client
            && is_listing(&head, &bytes)
            && let Some(refusal) = git.refuse_uncovered(key, &head, &bytes).await
        {
            return Ok(refusal);
        }
        let response =
            self.respond(caller, Request::from_parts(head.clone(), sent.map_or_else(|long| long, full))).await?;
        if let Some(missing) = response.headers().get(SECOND_OPINION).and_then(|id| ObjectId::parse(id.as_bytes())) {
            git.mirrors.findings.note_wants(key, missing, wants_in(&head, &bytes));
        }
        Ok(response)
    }

    async fn serve_part(&self, request: Request<Bytes>) -> Result<Option<Response<Body>>, ServeError> {
        self.git.respond_early(self.key, request).await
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
    async fn respond(&self, caller: Caller, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        let Self { git, key } = *self;
        let key_dir = git.mirrors.store.key_dir(key);
        // Read before the references: they may change in between, but not become older.
        let version = git.mirrors.store.settled_version(key).await;
        let kind = path::classify(request.method(), request.uri().path(), request.uri().query());
        let (backend, named) = match (caller, version, &kind) {
            (Caller::Peer, ..) => (&git.exports, version),
            (Caller::Client, None, GitRequest::Advertisement | GitRequest::UploadPack) => {
                (&git.backend, git.mirrors.unsettled_version(key).await)
            }
            (Caller::Client, ..) => (&git.backend, version),
        };
        let pack_cache = &git.mirrors.pack_cache;
        let durable = &git.mirrors.store.durable;
        let mut response = match kind {
            GitRequest::Advertisement => pack_cache.exchange(backend, key_dir, "/info/refs", version, request).await?,
            GitRequest::UploadPack => match bundle::is_bundle_uri_command(request).await? {
                (_, true) => bundle::list(Bundle::is_offered(durable, &key_dir).await?),
                (request, false) => pack_cache.exchange(backend, key_dir, "/git-upload-pack", version, request).await?,
            },
            GitRequest::Bundle => unchecked(Bundle::respond(durable, &key_dir, &request.into_parts().0).await?),
            GitRequest::Batch => return git.lfs.batches.respond(key, request).await,
            GitRequest::Object if caller == Caller::Peer => {
                return Ok(git.lfs.batches.export(key, request.uri().path()));
            }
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
