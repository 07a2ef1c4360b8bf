//! Several kinds of data in one cluster.

use std::{collections::BTreeMap, fmt, sync::Arc};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use http::{HeaderValue, Request, Response, Uri, request::Parts};
use percent_encoding::percent_decode_str;

use crate::{
    key::{Key, KeyError},
    provider::{
        Admission, BlockSource, Body, CachedResponse, Capacity, DataVersion, Description, Freshness, KeyOrigins, Lane,
        Metric, MissPolicy, Mount, Ownership, PendingResponse, Provider, ProviderError, RemovalPolicy, RequestPlan,
        Scoped, ScrubThrottle, ServeError, UpdateContext, UpdateError, Validation, WatchOwnership,
    },
};

/// Routes keys to providers by prefix, for example files below `artifacts/` and git repositories elsewhere. Prefixes
/// are not stripped from keys or paths. All nodes of a cluster need the same prefixes.
///
/// ```
/// use std::sync::Arc;
/// use datad_gossip::{key::Key, providers::{ByPrefix, Memory}};
///
/// let texts = Memory::new(|key: Key| async move { Ok(format!("the text {key}").into()) });
/// let numbers = Memory::new(|key: Key| async move { Ok(key.as_str().len().to_string().into()) });
/// let both = ByPrefix::new(Arc::new(texts)).with("numbers/", Arc::new(numbers));
/// ```
#[derive(Clone)]
pub struct ByPrefix {
    others: Arc<dyn Provider>,
    /// The longest prefixes first.
    parts: Vec<(String, Arc<dyn Provider>)>,
    alias: Option<Alias>,
}

/// Maps a request outside all prefixes to the URI that it stands for.
type Alias = Arc<dyn Fn(&Uri) -> Option<Result<Uri, KeyError>> + Send + Sync>;

impl ByPrefix {
    /// Creates a provider that routes all keys to `others`.
    #[must_use]
    pub fn new(others: Arc<dyn Provider>) -> Self {
        Self { others, parts: Vec::new(), alias: None }
    }

    #[cfg(feature = "files")]
    pub(super) fn with_alias(self, alias: Alias) -> Self {
        Self { alias: Some(alias), ..self }
    }

    /// Routes keys that begin with `prefix` to `provider`. The longest matching prefix wins.
    #[must_use]
    pub fn with(mut self, prefix: impl Into<String>, provider: Arc<dyn Provider>) -> Self {
        self.parts.push((prefix.into(), provider));
        self.parts.sort_by_key(|(prefix, _)| std::cmp::Reverse(prefix.len()));
        self
    }

    fn of(&self, key: &Key) -> &Arc<dyn Provider> {
        self.part_of(key.as_str()).map_or(&self.others, |(_, provider)| provider)
    }

    fn part_of(&self, text: &str) -> Option<&(String, Arc<dyn Provider>)> {
        self.parts.iter().find(|(prefix, _)| text.starts_with(prefix))
    }

    /// Finds the provider of a request path, which need not be a valid key.
    fn at(&self, path: &str) -> &Arc<dyn Provider> {
        let text = percent_decode_str(path.strip_prefix('/').unwrap_or(path)).decode_utf8_lossy();
        self.part_of(&text).map_or(&self.others, |(_, provider)| provider)
    }

    /// Checks that `key` belongs to the `part` that derived it.
    fn check(&self, part: &Arc<dyn Provider>, key: &Key) -> Result<(), KeyError> {
        let outside = || KeyError::Refused(format!("{key} is outside the prefix of the requested path"));
        std::ptr::eq(part, self.of(key)).then_some(()).ok_or_else(outside)
    }

    fn all(&self) -> impl Iterator<Item = &Arc<dyn Provider>> {
        std::iter::once(&self.others).chain(self.parts.iter().map(|(_, provider)| provider))
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods, reason = "a default would ignore the parts")]
impl Provider for ByPrefix {
    fn inner(&self) -> Option<&dyn Provider> {
        None
    }

    fn key_of(&self, path: &str) -> Result<Key, KeyError> {
        let target = self.alias.as_ref().and_then(|alias| alias(&path.parse().ok()?)?.ok());
        let path = target.as_ref().map_or(path, Uri::path);
        let part = self.at(path);
        part.key_of(path).and_then(|key| self.check(part, &key).map(|()| key))
    }

    fn key_of_request(&self, uri: &Uri) -> Result<Key, KeyError> {
        self.request_plan(uri).map(|plan| plan.key)
    }

    fn request_plan(&self, uri: &Uri) -> Result<RequestPlan<'_>, KeyError> {
        let target = self.alias.as_ref().and_then(|alias| alias(uri)).transpose()?;
        let uri = target.as_ref().unwrap_or(uri);
        // S3 clients leave out the slash after a bucket.
        if uri.query().is_some()
            && let Some((_, bucket)) =
                self.parts.iter().find(|(prefix, _)| prefix.strip_suffix('/') == uri.path().strip_prefix('/'))
            && let Err(KeyError::Listing) = bucket.request_plan(uri)
        {
            return Err(KeyError::Listing);
        }
        let part = self.at(uri.path());
        let plan = part.request_plan(uri)?.within(&**part);
        self.check(part, &plan.key).map(|()| plan)
    }

    fn key_of_repository(&self, urls: &[&str], path: Option<&str>) -> Option<Key> {
        self.all().find_map(|provider| provider.key_of_repository(urls, path))
    }

    fn parent_of(&self, key: &Key) -> Option<Key> {
        self.of(key).parent_of(key)
    }

    fn scoped(&self, key: &Key) -> Option<&dyn Scoped> {
        self.of(key).scoped(key)
    }

    fn block_source(&self, key: &Key) -> Option<&dyn BlockSource> {
        self.of(key).block_source(key)
    }

    fn origin_of(&self, key: &Key) -> String {
        self.of(key).origin_of(key)
    }

    fn kind(&self) -> Option<String> {
        let name = |provider: &Arc<dyn Provider>| provider.kind().unwrap_or_else(|| "data".to_owned());
        // Named mirrors are announced separately, so that members may differ in them during a rolling restart.
        let is_mirror = |provider: &Arc<dyn Provider>| provider.mounts().iter().any(|mount| !mount.0.name().is_empty());
        let parts = self.parts.iter().filter(|(_, provider)| !is_mirror(provider));
        let parts = parts.map(|(prefix, provider)| format!(", {} at {prefix}", name(provider)));
        Some(name(&self.others) + &parts.collect::<String>())
    }

    fn origin_settings(&self) -> BTreeMap<String, String> {
        self.all().flat_map(|provider| provider.origin_settings()).collect()
    }

    fn key_origins(&self) -> KeyOrigins {
        let mut origins = self.others.key_origins();
        for (prefix, provider) in self.parts.iter().rev() {
            origins.mount(prefix, provider.key_origins());
        }
        origins
    }

    fn sources(&self) -> BTreeMap<String, String> {
        let mut sources = self.others.sources();
        // Shorter prefixes come first, so that longer ones replace them.
        for (prefix, provider) in self.parts.iter().rev() {
            for (inner, name) in provider.sources() {
                if inner.starts_with(prefix) {
                    sources.insert(inner, name);
                } else if prefix.starts_with(&inner) {
                    sources.insert(prefix.clone(), name);
                }
            }
        }
        sources
    }

    fn mounts(&self) -> Vec<Mount> {
        self.all().flat_map(|provider| provider.mounts()).collect()
    }

    fn mount_of(&self, key: &Key) -> Option<&Mount> {
        self.of(key).mount_of(key)
    }

    fn may_fetch(&self, key: &Key) -> Result<(), String> {
        self.of(key).may_fetch(key)
    }

    fn may_fetch_some(&self, pattern: &Key) -> Result<(), String> {
        let fixed = pattern.as_str().split(['*', '?']).next().unwrap_or_default();
        if let Some((_, provider)) = self.part_of(fixed) {
            return provider.may_fetch_some(pattern);
        }
        let allowed = self.others.may_fetch_some(pattern);
        let is_in_a_part = |(prefix, provider): &(String, Arc<dyn Provider>)| {
            prefix.starts_with(fixed) && provider.may_fetch_some(pattern).is_ok()
        };
        if self.parts.iter().any(is_in_a_part) { Ok(()) } else { allowed }
    }

    fn acl_key(&self, key: &Key) -> Key {
        self.of(key).acl_key(key)
    }

    fn redirect_write(
        &self,
        key: &Key,
        request: &Parts,
        body: &[u8],
        has_cluster_token: bool,
    ) -> Option<Response<Body>> {
        self.of(key).redirect_write(key, request, body, has_cluster_token)
    }

    fn refuse(&self, key: &Key, request: &Parts) -> Option<Response<Body>> {
        self.of(key).refuse(key, request)
    }

    async fn has(&self, key: &Key) -> Result<bool, ProviderError> {
        self.of(key).has(key).await
    }

    fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
        // A prefix that was added later hides what another provider has stored below it.
        let lists = self.all().map(|provider| {
            let is_own = move |key: &Key| std::future::ready(Arc::ptr_eq(self.of(key), provider));
            provider.keys().try_filter(is_own).boxed()
        });
        stream::iter(lists.collect::<Vec<_>>()).flatten().boxed()
    }

    fn cached(&self, key: &Key, request: &http::request::Parts) -> Option<CachedResponse> {
        self.of(key).cached(key, request)
    }

    fn is_built_in(&self, key: &Key) -> bool {
        self.of(key).is_built_in(key)
    }

    fn passes_through(&self, key: &Key) -> bool {
        self.of(key).passes_through(key)
    }

    fn lane(&self, key: &Key) -> Lane {
        self.of(key).lane(key)
    }

    async fn update(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError> {
        self.of(key).update(key, context).await
    }

    async fn version(&self, key: &Key) -> Result<Option<DataVersion>, ProviderError> {
        self.of(key).version(key).await
    }

    async fn has_part(&self, key: &Key, part: &str) -> Result<bool, ProviderError> {
        self.of(key).has_part(key, part).await
    }

    async fn verify(&self, key: &Key, reading: &ScrubThrottle) -> Result<(), ServeError> {
        self.of(key).verify(key, reading).await
    }

    async fn remove(&self, key: &Key) -> Result<(), ProviderError> {
        self.of(key).remove(key).await
    }

    async fn upgrade_storage(&self) -> Result<(), ProviderError> {
        let mut outcome = self.others.upgrade_storage().await;
        for (_, provider) in &self.parts {
            outcome = outcome.and(provider.upgrade_storage().await);
        }
        outcome
    }

    fn follow_ownership(&self, watch: WatchOwnership<'_>) {
        for (prefix, provider) in &self.parts {
            provider.follow_ownership(&|below| watch(if below.starts_with(prefix) { below } else { prefix }));
        }
        self.others.follow_ownership(&|below| {
            let this = self.clone();
            let is_other = move |change: &Ownership| this.part_of(change.key().as_str()).is_none();
            watch(below).filter(move |change| std::future::ready(is_other(change))).boxed()
        });
    }

    fn is_cacheable(&self, request: &Parts) -> bool {
        self.at(request.uri.path()).is_cacheable(request)
    }

    fn has_affinity(&self, request: &Parts) -> bool {
        self.at(request.uri.path()).has_affinity(request)
    }

    async fn serve(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        self.of(key).serve(key, request).await
    }

    async fn head_from_origin(&self, key: &Key, request: &Parts) -> Result<Option<Response<Body>>, UpdateError> {
        self.of(key).head_from_origin(key, request).await
    }

    fn miss_policy(&self, key: &Key, request: &Parts, body: &[u8]) -> MissPolicy {
        self.of(key).miss_policy(key, request, body)
    }

    fn freshness(&self, key: &Key, request: &Parts, body: &[u8]) -> Freshness {
        self.of(key).freshness(key, request, body)
    }

    fn removal_policy(&self, key: &Key) -> RemovalPolicy {
        self.of(key).removal_policy(key)
    }

    fn awaits_checks(&self, key: &Key) -> bool {
        self.of(key).awaits_checks(key)
    }

    async fn validate(&self, key: &Key) -> Result<Validation, UpdateError> {
        self.of(key).validate(key).await
    }

    async fn serve_part(&self, key: &Key, request: Request<Bytes>) -> Result<Option<Response<Body>>, ServeError> {
        self.of(key).serve_part(key, request).await
    }

    fn begin_response(
        &self,
        key: &Key,
        request: &Request<Bytes>,
        awaited: PendingResponse,
    ) -> Result<Response<Body>, PendingResponse> {
        self.of(key).begin_response(key, request, awaited)
    }

    fn is_disposable(&self, key: &Key) -> bool {
        self.of(key).is_disposable(key)
    }

    async fn is_at_origin(&self, key: &Key) -> Result<Option<bool>, UpdateError> {
        self.of(key).is_at_origin(key).await
    }

    async fn authorize(&self, key: &Key, credential: Option<&HeaderValue>) -> Result<Admission, UpdateError> {
        self.of(key).authorize(key, credential).await
    }

    async fn export(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
        self.of(key).export(key, request).await
    }

    fn small_export(&self, key: &Key) -> Option<&'static str> {
        self.of(key).small_export(key)
    }

    /// Reports the provider with the least free space, which fills up first.
    async fn capacity(&self) -> Result<Option<Capacity>, ProviderError> {
        let mut fullest: Option<Capacity> = None;
        for provider in self.all() {
            if let Some(capacity) = provider.capacity().await? {
                fullest = fullest.filter(|most| most.share() >= capacity.share()).or(Some(capacity));
            }
        }
        Ok(fullest)
    }

    async fn probe_storage(&self) -> std::io::Result<()> {
        for provider in self.all() {
            provider.probe_storage().await?;
        }
        Ok(())
    }

    async fn describe(&self, key: &Key) -> Result<Description, ProviderError> {
        self.of(key).describe(key).await
    }

    fn metrics(&self) -> Vec<Metric> {
        self.all().flat_map(|provider| provider.metrics()).collect()
    }

    fn is_idempotent(&self, request: &Parts) -> bool {
        self.at(request.uri.path()).is_idempotent(request)
    }
}

impl fmt::Debug for ByPrefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ByPrefix").field(&self.kind()).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        provider::empty,
        providers::{
            Memory,
            testing::{alone, key},
        },
    };

    fn memory(text: &'static str) -> Arc<Memory> {
        Arc::new(Memory::new(move |_| async move { Ok(text.into()) }))
    }

    #[tokio::test]
    async fn each_key_belongs_to_the_provider_of_its_longest_prefix() {
        let both = ByPrefix::new(memory("other")).with("a/", memory("a")).with("a/b/", memory("a and b"));
        for (name, expected) in [("x", "other"), ("a", "other"), ("a/x", "a"), ("a/b", "a"), ("a/b/x", "a and b")] {
            assert_eq!(both.key_of(&format!("/{name}")).unwrap(), key(name));
            both.update(&key(name), alone()).await.unwrap();
            let response = both.serve(&key(name), Request::new(empty())).await.unwrap();
            let body = http_body_util::BodyExt::collect(response.into_body()).await.unwrap().to_bytes();
            assert_eq!(body, expected, "{name}");
        }
        assert_eq!(both.keys().count().await, 5);
    }

    /// Makes one key of all paths with the same first component.
    struct Coarse(Arc<Memory>);

    #[async_trait]
    impl Provider for Coarse {
        fn key_of(&self, path: &str) -> Result<Key, KeyError> {
            Key::new(Key::from_path(path)?.components().next().unwrap_or_default())
        }
        async fn has(&self, key: &Key) -> Result<bool, ProviderError> {
            self.0.has(key).await
        }
        fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
            self.0.keys()
        }
        async fn update(&self, key: &Key, context: UpdateContext) -> Result<(), UpdateError> {
            self.0.update(key, context).await
        }
        async fn remove(&self, key: &Key) -> Result<(), ProviderError> {
            self.0.remove(key).await
        }
        async fn serve(&self, key: &Key, request: Request<Body>) -> Result<Response<Body>, ServeError> {
            self.0.serve(key, request).await
        }
    }

    #[test]
    fn a_provider_gets_no_keys_of_another_one() {
        let both = ByPrefix::new(memory("other")).with("a/", Arc::new(Coarse(memory("a"))));
        assert!(matches!(both.key_of("/a/b"), Err(KeyError::Refused(_))));
        let both = ByPrefix::new(memory("other")).with("a", Arc::new(Coarse(memory("a"))));
        assert_eq!(both.key_of("/a/b").unwrap(), key("a"));
    }
}
