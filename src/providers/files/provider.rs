//! Implements `Provider` for files.

use std::collections::BTreeMap;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use http::{Method, Request, Response, Uri, request::Parts};

use super::{
    blocks::resolve_stub,
    respond::{WITH_CONTENT, object_name},
    setup::Files,
    source::Source,
};
use crate::{
    key::{Key, KeyError},
    provider::{
        Block, BlockSource, Body, CachedResponse, Capacity, DataVersion, Description, Freshness, KeyOrigins, Lane,
        MissPolicy, Mount, PassThrough, Provider, ProviderError, RemovalPolicy, ScrubThrottle, ServeError,
        UpdateContext, UpdateError, Validation, header_names::SHA256,
    },
    providers::{
        escape::object_key,
        exists_at_origin,
        origin::{
            identity,
            tier_rules::{KeyLayout, TierOrigin},
        },
    },
};

#[async_trait]
impl Provider for Files {
    fn key_of(&self, path: &str) -> Result<Key, KeyError> {
        let whole = if self.has_bucket_objects() { object_key(path) } else { Key::from_path(path) }?;
        let Some(depth) = self.key_depth else { return Ok(whole) };
        Key::new(whole.components().take(depth).collect::<Vec<_>>().join("/"))
    }

    /// Rejects queries that could select another object, because a key is only a path.
    fn key_of_request(&self, uri: &Uri) -> Result<Key, KeyError> {
        if self.source.is_listing(uri) {
            return Err(KeyError::Listing);
        }
        self.source.check_query(uri.query()).map_err(KeyError::Refused)?;
        self.key_of(uri.path())
    }

    fn parent_of(&self, key: &Key) -> Option<Key> {
        Block::parse(key).map(|block| block.version.file)
    }

    fn block_source(&self, _key: &Key) -> Option<&dyn BlockSource> {
        matches!(self.source, Source::Web(_) | Source::Store(_)).then_some(self)
    }

    /// All keys come from the one source.
    fn origin_of(&self, _key: &Key) -> String {
        self.mount.as_ref().map(|mount| mount.0.name().to_owned()).unwrap_or_default()
    }

    fn key_origins(&self) -> KeyOrigins {
        let Source::Web(web) = &self.source else { return KeyOrigins::default() };
        KeyOrigins::one("", TierOrigin::at_folder(&web.client, "", KeyLayout::Paths))
    }

    fn origin_settings(&self) -> BTreeMap<String, String> {
        let url = match &self.source {
            Source::Web(web) => &web.client.origin,
            Source::Store(store) => &store.url,
            // A directory may be mounted anywhere.
            Source::Directory(_) | Source::Code(_) => return BTreeMap::new(),
        };
        let setting =
            self.mount.as_ref().map_or_else(|| "files".to_owned(), |mount| format!("mirror.{}", mount.0.name()));
        [(setting, identity::describe(url))].into()
    }

    fn mounts(&self) -> Vec<Mount> {
        self.mount.iter().cloned().collect()
    }

    fn mount_of(&self, _key: &Key) -> Option<&Mount> {
        self.mount.as_ref()
    }

    /// Includes the key depth but not the source, whose path may differ between machines.
    fn kind(&self) -> Option<String> {
        Some(self.key_depth.map_or_else(|| "files".to_owned(), |depth| format!("files to depth {depth}")))
    }

    fn may_fetch(&self, key: &Key) -> Result<(), String> {
        self.check(key).map_err(|error| error.to_string())
    }

    fn may_fetch_some(&self, pattern: &Key) -> Result<(), String> {
        self.allow.check_pattern(pattern)
    }

    fn refuse(&self, key: &Key, request: &http::request::Parts) -> Option<Response<Body>> {
        self.refusal(key, request)
    }

    async fn has(&self, key: &Key) -> Result<bool, ProviderError> {
        // An invalid manifest counts as absent, so the next update replaces it.
        Ok(self.cache.exists(key).await? && self.cache.manifest(key).await?.is_some())
    }

    fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
        self.cache.keys()
    }

    fn cached(&self, key: &Key, request: &Parts) -> Option<CachedResponse> {
        object_name(key, request.uri.path()).filter(|name| name == key)?;
        self.cached_object(key, request)
    }

    fn is_built_in(&self, _key: &Key) -> bool {
        true
    }

    fn passes_through(&self, _key: &Key) -> bool {
        !matches!(self.source, Source::Code(_))
    }

    fn lane(&self, key: &Key) -> Lane {
        match self.source {
            Source::Code(_) => Lane::Updaters,
            _ if Block::parse(key).is_some_and(|block| block.is_small()) => Lane::Small,
            _ if self.is_prefix(key) || Block::parse(key).is_some() => Lane::Large,
            _ => Lane::Small,
        }
    }

    async fn update(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError> {
        self.check(key)?;
        if (self.freshness)(key) != Freshness::Any {
            context.require_validation()?;
        }
        if context.peers().is_empty() {
            if matches!(self.source, Source::Code(_)) {
                context.note_silent();
            }
            self.fetch_from_source(key, &context).await
        } else {
            Box::pin(self.copy_from_peers(key, &context)).await
        }
    }

    async fn version(&self, key: &Key) -> Result<Option<DataVersion>, ProviderError> {
        self.cache.version(key).await?.map(Some).ok_or_else(|| ProviderError::new("the key is not held here"))
    }

    async fn upgrade_storage(&self) -> Result<(), ProviderError> {
        Ok(self.cache.convert().await?)
    }

    fn freshness(&self, key: &Key, request: &Parts, _body: &[u8]) -> Freshness {
        if self.parent_of(key).is_some() {
            return Freshness::Any;
        }
        let file = self.key_depth.and_then(|_| Key::from_path(request.uri.path()).ok());
        (self.freshness)(file.as_ref().unwrap_or(key))
    }

    fn removal_policy(&self, key: &Key) -> RemovalPolicy {
        self.removal_policies.of(key)
    }

    fn awaits_checks(&self, _key: &Key) -> bool {
        !matches!(self.source, Source::Code(_))
    }

    async fn validate(&self, key: &Key) -> Result<Validation, UpdateError> {
        if self.source.has_metadata() { self.compare_with_source(key).await } else { Ok(Validation::Unknown) }
    }

    async fn verify(&self, key: &Key, throttle: &ScrubThrottle) -> Result<(), ServeError> {
        self.compare(key, throttle).await
    }

    async fn remove(&self, key: &Key) -> Result<(), ProviderError> {
        Ok(self.cache.remove(key).await?)
    }

    fn is_cacheable(&self, request: &http::request::Parts) -> bool {
        request.method == Method::GET
    }

    async fn serve(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        let request = request.into_parts().0;
        if request.extensions.get::<PassThrough>().is_some() {
            // The reader of a split file has its own way to the origin.
            let name = object_name(key, request.uri.path())
                .filter(|_| Block::parse(key).is_none())
                .ok_or(ServeError::NotHeld)?;
            let passed = async {
                self.check(key)?;
                self.pass_through(&name, request).await
            };
            return Box::pin(passed).await.map_err(|error| ServeError::Failed(error.into()));
        }
        let response = self.respond(key, &request).await?;
        resolve_stub(key, &request, response, |head| async move { self.respond(key, &head).await }).await
    }

    async fn head_from_origin(&self, key: &Key, request: &Parts) -> Result<Option<Response<Body>>, UpdateError> {
        self.head_from_source(key, request).await
    }

    /// Streams downloads to clients as they arrive. Copies from a directory are fast enough to wait for.
    fn miss_policy(&self, _key: &Key, request: &Parts, _body: &[u8]) -> MissPolicy {
        let comes_in_parts = request.method == Method::GET
            && !request.headers.contains_key(SHA256)
            && !matches!(self.source, Source::Directory { .. });
        if comes_in_parts { MissPolicy::Part { on: false } } else { MissPolicy::Wait }
    }

    async fn serve_part(&self, key: &Key, request: Request<Bytes>) -> Result<Option<Response<Body>>, ServeError> {
        let request = request.into_parts().0;
        let Some(name) = &object_name(key, request.uri.path()) else { return Ok(None) };
        if let Some(response) = self.serve_late_range(name, &request).await {
            return Ok(Some(response));
        }
        let Some(response) = self.incoming.respond(name, &request).await? else { return Ok(None) };
        let ask_again = |head| async move { self.incoming.respond(name, &head).await?.ok_or(ServeError::NotHeld) };
        Ok(resolve_stub(name, &request, response, ask_again).await.ok())
    }

    async fn is_at_origin(&self, key: &Key) -> Result<Option<bool>, UpdateError> {
        self.check(key)?;
        if !self.source.has_metadata() {
            return Ok(None);
        }
        // A block is expendable while its file exists: it can be fetched again, or its version has been replaced.
        exists_at_origin(self.probe_source(self.parent_of(key).as_ref().unwrap_or(key)).await)
    }

    async fn describe(&self, key: &Key) -> Result<Description, ProviderError> {
        let manifest = self.cache.manifest(key).await?.ok_or_else(|| ProviderError::new("the key is not held here"))?;
        Ok(Description {
            version: Some(manifest.version()),
            bytes: Some(manifest.objects.values().map(|object| object.size).sum()),
            updated_ms: self.cache.updated_ms(key).await,
        })
    }

    async fn capacity(&self) -> Result<Option<Capacity>, ProviderError> {
        Ok(Some(self.cache.capacity().await?))
    }

    async fn probe_storage(&self) -> std::io::Result<()> {
        self.cache.store.probe().await
    }

    async fn export(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        if request.method() != Method::GET {
            return self.respond(key, &request.into_parts().0).await;
        }
        self.export_to_peer(key, &request.into_parts().0).await
    }

    fn small_export(&self, _key: &Key) -> Option<&'static str> {
        Some(WITH_CONTENT)
    }
}
