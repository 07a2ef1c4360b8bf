//! One client request, and the ways in which a preset can answer it.

use std::{
    pin::pin,
    sync::{Arc, OnceLock},
    time::Duration,
};

use futures::future::BoxFuture;
use headers::{ContentLength, HeaderMapExt};
use http::{
    Extensions, HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header, request::Parts,
    uri::Authority,
};
use http_body_util::{BodyExt, Limited};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{
    admission::admit,
    document::Stored,
    download_watch::DownloadWatch,
    format::TEXT_BYTES_MAX,
    gzip::RenderedFor,
    resource::with_header,
    rules::Lifetime,
    site::{Site, request_for},
};
use crate::{
    key::Key,
    provider::{
        AT_LEAST, Body, CLIENT, CacheOutcome, Cluster, MountError, ServedBy, UpdateError, VALIDATION, content,
        digest::Digest,
        empty, expiry,
        header_names::{AGE_MS, DIGEST, DOCUMENT, SEC_PURPOSE, SHA256},
        is_resumption,
        tier::LowerTier,
    },
    providers::{files::Upstream, parts::CONDITIONS},
    route_error::RouteError,
    util::trace,
};

pub(super) type Reply = Result<Response<Body>, MountError>;

const FAILURE_TTL: Duration = Duration::from_secs(60);
pub(super) const ALWAYS_VALIDATE: Lifetime = Lifetime::Fixed(Duration::ZERO);

/// What an exchange needs from the engine.
pub(super) trait Policy: Upstream {
    fn lifetime(&self, key: &Key) -> Lifetime;

    fn is_mutable(&self, key: &Key) -> bool;

    /// Returns the key of its package, or else `key` without its query and headers.
    fn owner(&self, key: &Key) -> Key;

    /// Fails if a rule denies `key` by its name.
    fn check_denied(&self, key: &Key) -> Result<(), RouteError>;

    /// See `Preset::respond`.
    fn respond<'a>(&'a self, exchange: &'a Exchange<'a>) -> BoxFuture<'a, Reply>;

    /// Returns whether clients get 404 for `key` once its origin has removed it.
    fn hides_removed(&self, key: &Key) -> bool;

    /// See `Preset::stand_in`.
    fn stand_in(&self, path: &str, is_default: bool, accept: &str) -> Option<&'static str>;
}

#[derive(Clone)]
pub(super) struct Exchange<'a> {
    pub(super) site: &'a Site,
    pub(super) policy: &'a dyn Policy,
    pub(super) cluster: Arc<dyn Cluster>,
    pub(super) request: &'a Parts,
    /// The body of a POST that only reads.
    pub(super) body: &'a [u8],
    /// The requested key, with its query and headers.
    pub(super) key: &'a Key,
    /// Its path below the mirror.
    pub(super) path: &'a str,
    pub(super) began: Instant,
    /// Why the origin could not confirm the answer, if the response itself does not say so.
    pub(super) stale: &'a OnceLock<HeaderValue>,
    /// Is cancelled when the fetch of a key has failed by its silence.
    pub(super) silence: &'a CancellationToken,
    /// The headers of the tag or branch whose target lacks the requested file.
    pub(super) absent_from: &'a OnceLock<HeaderMap>,
    /// Present if the client is [kept waiting](super::keep_alive) while its index is being downloaded.
    pub(super) watch: Option<&'a DownloadWatch>,
}

impl Exchange<'_> {
    /// Responds as if the client had requested `key`.
    pub(super) async fn respond_as(&self, key: &Key) -> Reply {
        self.policy.check_denied(key)?;
        let path = self.site.resource(key).path;
        let reply = self.policy.respond(&Exchange { key, path, ..self.clone() }).await;
        if is_failure(&reply) && !self.policy.is_mutable(key) {
            self.site.failures.insert(self.policy.owner(key), (key.clone(), Instant::now()));
        }
        reply
    }

    /// Returns an immutable key of the same package as `key` that could not be served a moment ago.
    pub(super) fn recent_failure(&self, key: &Key) -> Option<Key> {
        let (failed, at) = self.site.failures.get(&self.policy.owner(key))?;
        (at.elapsed() < FAILURE_TTL).then_some(failed)
    }

    /// Serves `key` as it is stored, with the client's conditions and range.
    pub(super) async fn serve(&self, key: &Key) -> Reply {
        let route = |conditions| self.route(key, self.policy.lifetime(key), self.request.method.clone(), conditions);
        let response = route(&CONDITIONS).await?;
        if is_resumption(&self.request.headers)
            && response.status() == StatusCode::PARTIAL_CONTENT
            && self.site.was_corrupt(key).await
        {
            drop(response);
            return Box::pin(route(&[])).await;
        }
        Ok(response)
    }

    /// Serves the requested key, which `index` links to. Clients with a lock file never request the index, so a cold artifact
    /// first caches its variant for `media_type`. Otherwise each artifact would download it again.
    pub(super) async fn serve_artifact(&self, index: &str, media_type: &str) -> Reply {
        if !self.cluster.is_held_or_fetching(self.key) {
            let variant = self.site.key(&with_header(index, &header::ACCEPT, media_type))?;
            if !self.cluster.is_held(&variant) && !self.cluster.is_held(&self.site.key(index)?) {
                // The fetch of the artifact reports a failure.
                self.silence.run_until_cancelled(Box::pin(self.whole(&variant, Lifetime::Forever))).await;
            }
        }
        self.serve(self.key).await
    }

    /// Serves the requested key, which is a document. Ranges do not apply.
    pub(super) async fn serve_document(&self) -> Reply {
        let lifetime = self.policy.lifetime(self.key);
        let conditions = [header::IF_MATCH, header::IF_NONE_MATCH];
        let (mut head, stored) = self.route(self.key, lifetime, Method::GET, &conditions).await?.into_parts();
        head.headers.remove(header::ACCEPT_RANGES);
        if head.headers.remove(DOCUMENT).is_none() || head.status != StatusCode::OK {
            return Ok(Response::from_parts(head, stored));
        }
        let (length, content) = self.render(&mut head.extensions, stored).await?;
        head.headers.typed_insert(ContentLength(length));
        head.headers.append(header::VARY, HeaderValue::from_static("x-forwarded-host, x-forwarded-proto"));
        Ok(Response::from_parts(head, if self.request.method == Method::HEAD { empty() } else { content }))
    }

    /// Gets all of `key`, whatever the client asked for.
    pub(super) async fn whole(&self, key: &Key, lifetime: Lifetime) -> Reply {
        let response = self.route(key, lifetime, Method::GET, &[]).await?;
        match response.status() {
            StatusCode::OK => Ok(response),
            status => Err(self.failure(format!("the holder of {key} responded with {status}"))),
        }
    }

    /// Reads a small object.
    pub(super) async fn text(&self, key: &Key, lifetime: Lifetime) -> Result<Response<String>, MountError> {
        self.text_of(self.whole(key, lifetime).await?).await
    }

    pub(super) async fn text_of(&self, response: Response<Body>) -> Result<Response<String>, MountError> {
        let (mut head, mut content) = response.into_parts();
        if head.headers.contains_key(DOCUMENT) {
            (_, content) = self.render(&mut head.extensions, content).await?;
        }
        let bytes = Limited::new(content, TEXT_BYTES_MAX).collect().await.map_err(|error| self.failure(error))?;
        Ok(Response::from_parts(head, String::from_utf8_lossy(&bytes.to_bytes()).into_owned()))
    }

    /// Returns the cluster's URL as this client reaches it, without a final slash.
    pub(super) fn cluster_url(&self) -> Result<String, MountError> {
        if let Some(url) = &self.site.public_url {
            return Ok(url.as_str().trim_end_matches('/').to_owned());
        }
        let headers = &self.request.headers;
        let parse = |name: &str| headers.get(name)?.to_str().ok()?.split(',').next()?.trim().parse::<Authority>().ok();
        let host = parse("x-forwarded-host").or_else(|| parse("host"));
        let host = host.or_else(|| self.request.uri.authority().cloned()).filter(|host| !host.as_str().contains('@'));
        let host = host.ok_or_else(|| RouteError::Request("it has no valid Host header".to_owned()))?;
        let is_https = headers.get("x-forwarded-proto").is_some_and(|scheme| scheme.as_bytes().starts_with(b"https"));
        Ok(format!("{}://{host}", if is_https { "https" } else { "http" }))
    }

    /// Returns the mirror's URL as this client reaches it, without a final slash.
    pub(super) fn mirror_url(&self) -> Result<String, MountError> {
        Ok(format!("{}/{}", self.cluster_url()?, self.site.name()).trim_end_matches('/').to_owned())
    }

    pub(super) fn not_found(&self) -> MountError {
        RouteError::NotFound { key: self.key.clone() }.into()
    }

    /// Builds a 502.
    pub(super) fn failure(&self, reason: impl ToString) -> MountError {
        UpdateError::Unavailable(reason.to_string()).at(self.cluster.node().clone(), self.key.clone()).into()
    }

    /// Returns the length and the body of a stored document for this client.
    async fn render(&self, extensions: &mut Extensions, stored: Body) -> Result<(u64, Body), MountError> {
        let base = self.mirror_url()?;
        let stored = Stored::open(stored).await.map_err(|error| self.failure(error))?;
        if stored.placeholders > 0 {
            extensions.insert(RenderedFor(base.clone()));
        }
        stored.render(base).await.map_err(|error| self.failure(error))
    }

    /// Returns a response within its lifetime, or one that is marked as stale. These `conditions` of the client apply.
    async fn route(&self, key: &Key, lifetime: Lifetime, method: Method, conditions: &[HeaderName]) -> Reply {
        let routed = pin!(async {
            match self.cluster.is_held(key) {
                true => self.route_listed(key, lifetime, &method, conditions).await,
                false => Box::pin(self.fetch_or_recall(key, lifetime, &method, conditions)).await,
            }
        });
        match self.watch {
            Some(watch) => self.watching(watch, key, conditions, routed).await,
            None => routed.await,
        }
    }

    /// Requests `key` from its holders, even if its origin has removed it.
    pub(super) async fn route_stored(
        &self,
        key: &Key,
        lifetime: Lifetime,
        method: &Method,
        conditions: &[HeaderName],
    ) -> Reply {
        // The client has paid for the link to shared content.
        admit(
            &*self.cluster,
            self.site.name(),
            key,
            self.request.extensions.get().filter(|_| content::id(key).is_none()),
        )?;
        let mut request = request_for(key);
        *request.method_mut() = method.clone();
        *request.version_mut() = self.request.version;
        request.extensions_mut().clone_from(&self.request.extensions);
        request.extensions_mut().insert(lifetime);
        for (name, value) in &self.request.headers {
            let is_context = name == CLIENT || name == SEC_PURPOSE || trace::FIELDS.contains(name);
            let is_reload = name == header::CACHE_CONTROL && expiry::has(&self.request.headers, "no-cache");
            if is_context || is_reload || conditions.contains(name) || name == AT_LEAST && key == self.key {
                request.headers_mut().append(name, value.clone());
            }
        }
        if key == self.key && LowerTier::wants_digest(self.request) {
            request.headers_mut().insert(SHA256, HeaderValue::from_static("?1"));
            return Ok(with_digest(self.cluster.request(key, request).await?));
        }
        Ok(self.cluster.request(key, request).await?)
    }
}

/// States the hash of a stored copy as its digest, for a lower tier. A split file already has that of its index.
fn with_digest(mut response: Response<Body>) -> Response<Body> {
    let outcome = response.extensions().get::<ServedBy>().map(|served| served.outcome);
    let is_stored = !matches!(outcome, Some(CacheOutcome::NotStored | CacheOutcome::Bypass));
    let hash = response.headers_mut().remove(SHA256).filter(|_| is_stored);
    if let Some(digest) = hash.and_then(|hash| Digest::new("sha256", hash.to_str().ok()?)) {
        response.headers_mut().insert(DIGEST, digest.to_string().parse().expect("a digest is ASCII"));
    }
    response
}

/// Gives a derived response the age and the lifetime of its source.
pub(super) fn copy_freshness(source: &HeaderMap, derived: &mut HeaderMap) {
    derived.extend(select(source, &[header::AGE, header::CACHE_CONTROL, AGE_MS, VALIDATION]));
}

pub(super) fn select(headers: &HeaderMap, names: &[HeaderName]) -> HeaderMap {
    headers.iter().filter(|(name, _)| names.contains(name)).map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Returns whether the origin or the cluster has failed, as opposed to giving an answer.
pub(super) fn is_failure<T>(result: &Result<T, MountError>) -> bool {
    matches!(result, Err(MountError::Route(error)) if error.status().is_server_error() || matches!(error, RouteError::Offline { .. }))
}
