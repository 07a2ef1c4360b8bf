//! Implements `Provider` for a mirror. `Files` stores, replicates and serves the objects.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use http::{Request, Response, StatusCode, Uri, request::Parts};
use http_body_util::BodyExt;
use percent_encoding::percent_decode_str;

use super::{
    config::{MirrorConfig, MirrorError, MirrorKind},
    engine::{Engine, UNMIRRORED},
    escape::has_escapes,
    exchange::Policy,
    format::Format,
    frontend::MirrorFrontend,
    gate::Gate,
    outage::generations,
    registries::Registries,
    removal, replaced,
    rules::Lifetime,
};
use crate::{
    fs::{Durable, FileSystem, Os},
    key::{Key, KeyError},
    provider::{
        Body, CachedResponse, Freshness, KeyOrigins, MissPolicy, Mount, Provider, ProviderError, RemovalPolicy, Report,
        RequestPlan, ServeError, StalePolicy, UpdateContext, UpdateError, Validation, content,
        deny::is_from_tier,
        empty,
        expiry::{DEFAULT_LIFETIME, stated_max_age},
        header_names::{DOCUMENT, MAX_AGE, MOVED_TO, REMOVED},
        tier::OriginCall,
    },
    providers::{
        AllowList, ByPrefix, Files, FilesConfig, Memory, Transport,
        origin::{
            identity,
            tier_rules::{KeyLayout, TierOrigin},
        },
        parts::plain,
    },
};

/// A mirror of one origin; see the [module](super). Send requests through the gateway or the
/// [`PathTransport`](crate::client::transport::PathTransport) of a member: that node applies expiry and renders links.
///
/// ```
/// use datad_gossip::{
///     provider::Provider,
///     providers::{FilesConfig, mirror::{Mirror, MirrorConfig, MirrorKind}},
/// };
///
/// let folder = tempfile::tempdir()?;
/// let files = FilesConfig::new("https://python.example/simple", folder.path());
/// let mirror = Mirror::open(MirrorConfig::new(MirrorKind::Pypi, files))?;
/// assert_eq!(mirror.key_of("/pypi/simple/Typing_Extensions/")?.as_str(), "pypi/typing-extensions");
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Mirror {
    engine: Arc<Engine>,
    files: Files,
    mount: Mount,
    min_age: Duration,
}

impl Mirror {
    /// Validates the settings and opens the cache directory. Blocks.
    ///
    /// # Errors
    /// See [`MirrorError`].
    pub fn open(config: MirrorConfig) -> Result<Self, MirrorError> {
        Self::open_on(config, Arc::new(Os), None)
    }

    /// Like [`Mirror::open`], with a custom transport to the origin.
    ///
    /// # Errors
    /// See [`MirrorError`].
    pub fn open_with(config: MirrorConfig, transport: Arc<dyn Transport>) -> Result<Self, MirrorError> {
        Self::open_on(config, Arc::new(Os), Some(transport))
    }

    /// Like [`Mirror::open`], on a custom file system and optionally with a custom transport.
    ///
    /// # Errors
    /// See [`MirrorError`].
    pub fn open_on(
        config: MirrorConfig,
        disk: Arc<dyn FileSystem>,
        transport: Option<Arc<dyn Transport>>,
    ) -> Result<Self, MirrorError> {
        config.check()?;
        let engine = Arc::new(Engine::new(&config, transport, Durable::on(disk.clone()))?);
        let frontend = MirrorFrontend::new(engine.clone(), Gate::new(engine.clone(), &config)?);
        // The engine applies the allow list, by package.
        let storage = FilesConfig { allow: AllowList::everything(), key_depth: None, ..config.files };
        let files = Files::through(storage, engine.site.client.http.clone(), engine.clone(), disk)?;
        engine.site.spooler.attach(files.key_store());
        Ok(Self { mount: Mount(Arc::new(frontend)), engine, files, min_age: config.min_age })
    }

    /// Applies the builder methods of [`Files`] to the mirror's cache.
    #[must_use]
    pub fn with_storage(self, configure: impl FnOnce(Files) -> Files) -> Self {
        Self { files: configure(self.files), ..self }
    }

    /// Serves mirrors with distinct names beside the provider of all other keys, and container registries also at `/v2/`. The
    /// result has the [kind](Provider::kind) of `others`, so that a rolling restart can add a mirror.
    #[must_use]
    pub fn mount(mirrors: Vec<Self>, others: Option<Arc<dyn Provider>>) -> ByPrefix {
        let oci = mirrors.iter().filter(|mirror| mirror.engine.kind == MirrorKind::Oci);
        let registries = Registries::new(oci.map(|mirror| &mirror.engine.site));
        let others = others.unwrap_or_else(|| Arc::new(Memory::new(|_| async { Err(UpdateError::NotFound) })));
        let all = ByPrefix::new(others).with_alias(Arc::new(move |uri| registries.alias(uri)));
        mirrors.into_iter().fold(all, |all, mirror| all.with(mirror.engine.site.prefix.clone(), Arc::new(mirror)))
    }

    async fn update_from_origin(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError> {
        let Self { engine, files, .. } = self;
        let site = &self.engine.site;
        if generations::is_history(key) && context.derived.is_none() {
            // The origin has never had it.
            context.report_changed(false);
            return (!context.is_damaged() && files.has(key).await?).then_some(()).ok_or(UpdateError::NotFound);
        }
        if engine.preset.is_generation(site.resource(key).path)
            && !context.is_damaged()
            && !context.is_suspect
            && files.has(key).await?
        {
            context.report_changed(false);
            return Ok(());
        }
        let lists = engine.preset.lists_replaceable(site.resource(key).path);
        let artifacts = || async move { if lists { replaced::listed(engine, files, key).await } else { None } };
        let before = artifacts().await.unwrap_or_default();
        match files.update(key, context.clone()).await {
            Err(UpdateError::NotFound) => {
                removal::confirm(engine, files, key).await?;
                let _ = context.stored_deletion.set(());
                return Box::pin(files.mark_removed(key, &site.fingerprint, None, &context)).await;
            }
            Err(UpdateError::Refused(reason)) if self.hides(key, &reason).await => {
                return Box::pin(files.mark_removed(key, &site.fingerprint, Some(&reason), &context)).await;
            }
            Err(UpdateError::NoStore) if files.has(key).await? => {
                if let Some(cluster) = site.cluster() {
                    cluster.report(key, Report::Superseded);
                }
                return Err(UpdateError::NoStore);
            }
            result => result?,
        }
        let stored =
            || async { Some(files.serve(key, Request::new(empty())).await.ok()?.collect().await.ok()?.to_bytes()) };
        engine.link_in_background(engine.preset.links_of(site.resource(key).path, Box::pin(stored())).await);
        site.prefetch(engine.preset.companions(site, site.resource(key).path, Box::pin(stored())).await);
        if matches!(engine.kind, MirrorKind::Npm | MirrorKind::Pypi)
            && engine.is_mutable(key)
            && context.changed() != Some(false)
        {
            site.check_other_variants(key);
        }
        // The clients that wait for this index request its artifacts next.
        if let Some((after, cluster)) = artifacts().await.zip(site.cluster()) {
            replaced::replace(&*cluster, &after - &before).await;
        }
        Ok(())
    }

    /// Returns whether a refusal has to hide the copy of `key`, so that no outage brings it back.
    async fn hides(&self, key: &Key, reason: &str) -> bool {
        is_from_tier(reason) && self.engine.is_mutable(key) && self.files.removal(key).await.is_some()
    }

    /// Returns the file that a block belongs to, or `key` itself.
    fn file_of(&self, key: &Key) -> Key {
        self.files.parent_of(key).unwrap_or_else(|| key.clone())
    }
}

impl fmt::Debug for Mirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Mirror").field(&self.mount).finish()
    }
}

/// Addresses a request to the key's own object.
fn for_object<B>(mut request: Request<B>) -> Request<B> {
    *request.uri_mut() = Uri::default();
    request
}

#[async_trait]
impl Provider for Mirror {
    fn inner(&self) -> Option<&dyn Provider> {
        Some(&self.files)
    }

    /// Leaves refusals to the frontend, because the URL of a request is not the path of its file.
    fn refuse(&self, _key: &Key, _request: &Parts) -> Option<Response<Body>> {
        None
    }

    /// Accepts a key as well as a URL path, because operators name both.
    fn key_of(&self, path: &str) -> Result<Key, KeyError> {
        let site = &self.engine.site;
        let literal = Key::new(percent_decode_str(path.strip_prefix('/').unwrap_or(path)).decode_utf8_lossy());
        match (
            literal.ok().filter(|key| site.resource(&self.file_of(key)).is_canonical() || content::id(key).is_some()),
            self.engine.key_of(path, None),
        ) {
            (Some(literal), _) if has_escapes(literal.as_str()) => Ok(literal),
            (Some(literal), Ok(key)) if site.resource(&key).path == UNMIRRORED => Ok(literal),
            (_, key) => key,
        }
    }

    fn key_of_request(&self, uri: &Uri) -> Result<Key, KeyError> {
        self.engine.key_of(uri.path(), uri.query())
    }

    fn request_plan(&self, uri: &Uri) -> Result<RequestPlan<'_>, KeyError> {
        let engine = &self.engine;
        let key = self.key_of_request(uri)?;
        let path = engine.site.resource(&key).path;
        let acl_key = engine.owner_at(&key, path);
        let verbatim = engine.verbatim_lifetime(&key, path);
        Ok(RequestPlan { key, acl_key, mount: Some(&self.mount), verbatim, provider: None })
    }

    fn parent_of(&self, key: &Key) -> Option<Key> {
        Some(self.engine.owner(&self.file_of(key))).filter(|owner| owner != key)
    }

    fn origin_of(&self, _key: &Key) -> String {
        self.engine.site.name().to_owned()
    }

    /// A mirror without a name serves plain files. Their last copy is evicted only if the origin is known to have the
    /// file, or to have deleted it.
    fn is_disposable(&self, key: &Key) -> bool {
        !self.engine.site.prefix.is_empty() && !self.engine.keeps_deleted(&self.file_of(key))
    }

    /// The artifacts of packages stay available, so that lock files keep working.
    fn removal_policy(&self, key: &Key) -> RemovalPolicy {
        let engine = &self.engine;
        if engine.keeps_deleted(key) {
            RemovalPolicy::Keep
        } else if engine.kind == MirrorKind::Files {
            RemovalPolicy::default()
        } else if engine.is_mutable(key) {
            RemovalPolicy::RefuseDenied
        } else {
            RemovalPolicy::Keep
        }
    }

    fn origin_settings(&self) -> BTreeMap<String, String> {
        let Engine { site, kind, .. } = &*self.engine;
        let name = self.engine.site.name();
        let setting = if name.is_empty() { "files".to_owned() } else { format!("mirror.{name}") };
        let min_age = if self.min_age.is_zero() {
            String::new()
        } else {
            format!(", min-age {}", humantime::format_duration(self.min_age))
        };
        [(setting, format!("{kind} at {}{min_age}", identity::describe(&site.client.http.origin)))].into()
    }

    fn key_origins(&self) -> KeyOrigins {
        let site = &self.engine.site;
        let layout = match self.engine.kind {
            MirrorKind::Pypi => KeyLayout::Python,
            MirrorKind::Apt | MirrorKind::Conda => KeyLayout::NamesInFiles,
            MirrorKind::Oci => KeyLayout::Registry,
            _ => KeyLayout::Paths,
        };
        KeyOrigins::one(&site.prefix, TierOrigin::at_folder(&site.client.http, &site.prefix, layout))
    }

    fn kind(&self) -> Option<String> {
        Some(self.engine.kind.to_string())
    }

    fn mounts(&self) -> Vec<Mount> {
        vec![self.mount.clone()]
    }

    fn mount_of(&self, _key: &Key) -> Option<&Mount> {
        Some(&self.mount)
    }

    fn may_fetch(&self, key: &Key) -> Result<(), String> {
        self.engine.check(&self.file_of(key)).map_err(|error| error.to_string())
    }

    fn may_fetch_some(&self, pattern: &Key) -> Result<(), String> {
        self.engine.allow.check_pattern(pattern)
    }

    fn is_cacheable(&self, request: &Parts) -> bool {
        self.files.is_cacheable(request)
    }

    fn freshness(&self, key: &Key, request: &Parts, _body: &[u8]) -> Freshness {
        let max_age = match request.headers.get(MAX_AGE) {
            Some(stated) => stated_max_age(stated),
            None if self.files.parent_of(key).is_some() => None,
            // The request comes from an observer.
            None => match self.engine.lifetime(key) {
                Lifetime::Forever => None,
                Lifetime::Fixed(max_age) | Lifetime::AtMost(max_age) => Some(max_age),
                Lifetime::Origin => Some(DEFAULT_LIFETIME),
            },
        };
        // A frontend applies the policy itself, because it also reads indexes for immutable content.
        let stale = if request.headers.contains_key(MAX_AGE) { StalePolicy::Serve } else { self.engine.site.stale };
        max_age.map_or(Freshness::Any, |max_age| Freshness::MaxAge(max_age, stale))
    }

    async fn validate(&self, key: &Key) -> Result<Validation, UpdateError> {
        match self.files.validate(key).await {
            Err(UpdateError::NoStore) => Ok(Validation::Changed(None)),
            Err(UpdateError::Refused(reason)) if self.hides(key, &reason).await => Ok(self
                .files
                .denied_version(key, &reason)
                .await
                .map_or(Validation::Changed(None), Validation::Unchanged)),
            Err(UpdateError::NotFound) => {
                removal::confirm(&self.engine, &self.files, key).await.map(|()| Validation::Changed(None))
            }
            result => result,
        }
    }

    async fn update(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError> {
        self.engine.check(&self.file_of(key))?;
        context.require_validation()?;
        if !context.peers().is_empty() {
            return self.files.update(key, context).await;
        }
        let decided_locally = context.decided_locally.clone();
        let result = self.update_from_origin(key, context).await;
        if OriginCall::has_sent_nothing() {
            let _ = decided_locally.set(());
        }
        result
    }

    fn small_export(&self, key: &Key) -> Option<&'static str> {
        self.files.small_export(key)
    }

    fn cached(&self, key: &Key, request: &Parts) -> Option<CachedResponse> {
        let cached = self.files.cached_object(key, request)?;
        // Only a frontend can complete the links of a document or a page, or judge a removal or a redirect.
        let needs_frontend = cached
            .response
            .headers()
            .keys()
            .any(|name| name == DOCUMENT || name == REMOVED || name == MOVED_TO || name == http::header::LINK);
        (!needs_frontend || request.headers.contains_key(MAX_AGE)).then_some(cached)
    }

    async fn serve(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        let is_from_frontend = request.headers().contains_key(MAX_AGE);
        let response = self.files.serve(key, for_object(request)).await?;
        if !is_from_frontend && response.headers().contains_key(REMOVED) {
            return Ok(plain(StatusCode::NOT_FOUND, "the origin has removed this\n"));
        }
        // Only a frontend can render the stored form of a document.
        if !is_from_frontend && response.headers().contains_key(DOCUMENT) {
            let reason = "package metadata must be requested by its URL at a member that has this mirror\n";
            return Ok(plain(StatusCode::MISDIRECTED_REQUEST, reason));
        }
        Ok(response)
    }

    async fn head_from_origin(&self, key: &Key, request: &Parts) -> Result<Option<Response<Body>>, UpdateError> {
        self.engine.check(&self.file_of(key))?;
        let (request, ()) = for_object(Request::from_parts(request.clone(), ())).into_parts();
        self.files.head_from_origin(key, &request).await
    }

    fn miss_policy(&self, key: &Key, request: &Parts, body: &[u8]) -> MissPolicy {
        let preset = self.engine.preset;
        let path = self.engine.site.resource(key).path;
        // A link is of no use before it is claimed.
        let streams = content::parse_link(key).is_none()
            && preset.streams(path)
            && !matches!(preset.format(path), Format::Text(_));
        if streams { self.files.miss_policy(key, request, body) } else { MissPolicy::WaitOn }
    }

    async fn serve_part(&self, key: &Key, request: Request<Bytes>) -> Result<Option<Response<Body>>, ServeError> {
        self.files.serve_part(key, for_object(request)).await
    }

    async fn has(&self, key: &Key) -> Result<bool, ProviderError> {
        self.files.has(key).await
    }

    fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
        self.files.keys()
    }

    async fn remove(&self, key: &Key) -> Result<(), ProviderError> {
        self.files.remove(key).await
    }
}
