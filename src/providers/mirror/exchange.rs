//! One client request, and the ways in which a preset can answer it.
//!
//! Only a stored response tells how long it is fresh. So a key is first requested without a maximum age, which is the fast path.
//! If that copy has expired, the request is repeated with one, and the cluster validates the key.

use std::{sync::Arc, time::Duration};

use headers::{ContentLength, HeaderMapExt};
use http::{HeaderMap, HeaderName, HeaderValue, Method, Response, StatusCode, header, request::Parts, uri::Authority};
use http_body_util::{BodyExt, Limited};
use tokio::time::Instant;

use super::{
    admission::{admit, local_error},
    document::Stored,
    expiry,
    format::TEXT_BYTES_MAX,
    resource::with_header,
    rules::{Lifetime, matching},
    site::{Confirmation, Site, base_name, request_for},
};
use crate::{
    key::Key,
    provider::{
        AT_LEAST, Body, CLIENT, Cluster, MountError, UpdateError, VALIDATION, ValidatedAge, body, empty,
        header_names::{AGE_MS, DOCUMENT},
        served_by::{Found, ServedBy},
        tier::{LowerTier, report_age},
        version_in,
    },
    providers::{files::Upstream, origin_error::OriginError},
    route_error::{FailureKind, RouteError},
    util::body::GuardedBody,
};

const CONDITIONS: [HeaderName; 6] = [
    header::IF_MATCH,
    header::IF_MODIFIED_SINCE,
    header::IF_NONE_MATCH,
    header::IF_RANGE,
    header::IF_UNMODIFIED_SINCE,
    header::RANGE,
];
/// The headers of a response that is passed through, besides those that rules keep.
const PASSED: [HeaderName; 11] = [
    header::ACCEPT_RANGES,
    header::AGE,
    header::CACHE_CONTROL,
    header::CONTENT_DISPOSITION,
    header::CONTENT_ENCODING,
    header::CONTENT_LANGUAGE,
    header::CONTENT_LENGTH,
    header::CONTENT_RANGE,
    header::CONTENT_TYPE,
    header::ETAG,
    header::LAST_MODIFIED,
];
/// Up to this age, a copy that was fetched for a request satisfies any maximum age.
const JUST_FETCHED: Duration = Duration::from_secs(1);

pub(super) type Reply = Result<Response<Body>, MountError>;

/// What an exchange needs from the engine.
pub(super) trait Policy: Send + Sync {
    fn lifetime(&self, key: &Key) -> Lifetime;

    /// Returns the origin, without the check for `no-store`.
    fn origin(&self) -> &dyn Upstream;
}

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
}

/// The parts of a client's request that go to the holders.
#[derive(Default)]
struct Selection {
    method: Method,
    headers: HeaderMap,
}

impl Exchange<'_> {
    /// Serves `key` as it is stored, with the client's conditions and range.
    pub(super) async fn serve(&self, key: &Key) -> Reply {
        let selection = Selection { method: self.request.method.clone(), headers: self.client_headers(&CONDITIONS) };
        match self.fresh(key, self.policy.lifetime(key), &selection).await {
            Err(MountError::Route(error)) if error.kind() == FailureKind::NoStore => {
                Box::pin(self.pass_through(key, selection)).await
            }
            reply => reply,
        }
    }

    /// Serves the requested key, which `index` links to. Clients with a lock file never request the index, so a cold artifact
    /// first caches its variant for `media_type`. Otherwise each artifact would download it again.
    pub(super) async fn serve_artifact(&self, index: &str, media_type: &str) -> Reply {
        if !self.cluster.is_held_or_fetching(self.key) {
            let variant = self.site.key(&with_header(index, &header::ACCEPT, media_type))?;
            if !self.cluster.is_held(&variant) && !self.cluster.is_held(&self.site.key(index)?) {
                // The fetch of the artifact reports a failure.
                let _ = Box::pin(self.whole(&variant, Lifetime::Forever)).await;
            }
        }
        self.serve(self.key).await
    }

    /// Serves the requested key, which is a document. Ranges do not apply.
    pub(super) async fn serve_document(&self) -> Reply {
        let headers = self.client_headers(&[header::IF_MATCH, header::IF_NONE_MATCH]);
        let selection = Selection { method: Method::GET, headers };
        let (mut head, stored) = self.fresh(self.key, self.policy.lifetime(self.key), &selection).await?.into_parts();
        head.headers.remove(header::ACCEPT_RANGES);
        if head.headers.remove(DOCUMENT).is_none() || head.status != StatusCode::OK {
            return Ok(Response::from_parts(head, stored));
        }
        let (length, content) = self.render(stored).await?;
        head.headers.typed_insert(ContentLength(length));
        head.headers.append(header::VARY, HeaderValue::from_static("x-forwarded-host, x-forwarded-proto"));
        Ok(Response::from_parts(head, if self.request.method == Method::HEAD { empty() } else { content }))
    }

    /// Serves the path that `target` derives from the requested key, which is a pointer. The response is as fresh as the pointer.
    pub(super) async fn serve_pointer(&self, target: impl FnOnce(&str) -> String) -> Reply {
        let pointer = self.text(self.key, self.policy.lifetime(self.key)).await?;
        let mut response = self.serve(&self.site.key(&target(pointer.body()))?).await?;
        copy_freshness(pointer.headers(), response.headers_mut());
        Ok(response)
    }

    /// Gets all of `key`, whatever the client asked for.
    pub(super) async fn whole(&self, key: &Key, lifetime: Lifetime) -> Reply {
        let response = self.fresh(key, lifetime, &Selection::default()).await?;
        match response.status() {
            StatusCode::OK => Ok(response),
            status => Err(self.failure(format!("the holder of {key} responded with {status}"))),
        }
    }

    /// Reads a small object.
    pub(super) async fn text(&self, key: &Key, lifetime: Lifetime) -> Result<Response<String>, MountError> {
        let (head, mut content) = self.whole(key, lifetime).await?.into_parts();
        if head.headers.contains_key(DOCUMENT) {
            (_, content) = self.render(content).await?;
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
        self.error(UpdateError::Unavailable(reason.to_string()))
    }

    fn error(&self, error: UpdateError) -> MountError {
        local_error(&*self.cluster, self.key.clone(), error)
    }

    /// Returns the length and the body of a stored document for this client.
    async fn render(&self, stored: Body) -> Result<(u64, Body), MountError> {
        let base = self.mirror_url()?;
        let rendered = async { Stored::open(stored).await?.render(base).await };
        rendered.await.map_err(|error| self.failure(error))
    }

    /// Returns a response within its lifetime, or one that is marked as stale.
    async fn fresh(&self, key: &Key, lifetime: Lifetime, selection: &Selection) -> Reply {
        admit(&*self.cluster, self.site.name(), key, self.request.extensions.get())?;
        let mut response = self.route(key, None, selection).await?;
        let mut age = self.age(key, &response);
        if let Some(max_age) = self.expired(lifetime, &response, age) {
            drop(response);
            response = Box::pin(self.validated(key, max_age, selection)).await?;
            age = self.age(key, &response);
        }
        let (age, headers) = (age.unwrap_or_default(), response.headers_mut());
        if lifetime != Lifetime::Forever {
            let initial = if lifetime == Lifetime::Origin { age.initial } else { Duration::ZERO };
            report_age(self.request, headers, age.own + initial);
        }
        let shown = match lifetime {
            Lifetime::Fixed(_) | Lifetime::AtMost(_) => {
                expiry::set_max_age(headers, self.max_age(lifetime, headers, age).unwrap_or_default());
                age.own
            }
            Lifetime::Forever | Lifetime::Origin => {
                expiry::publish(headers);
                age.own + age.initial
            }
        };
        headers.insert(header::AGE, shown.as_secs().into());
        Ok(response)
    }

    /// Returns the maximum age to validate with, if `response` is too old.
    fn expired(&self, lifetime: Lifetime, response: &Response<Body>, age: Option<Age>) -> Option<Duration> {
        let is_fetched = response.extensions().get::<ServedBy>().is_some_and(|served| served.found == Found::Fetched);
        let max_age = self.max_age(lifetime, response.headers(), age.unwrap_or_default())?;
        // A response without a version comes straight from the origin.
        let version = version_in(response.headers())?;
        // A copy from an upstream tier may be stale or old even though it has just been fetched.
        let is_reload = expiry::has(&self.request.headers, "no-cache");
        let has_own_limit = || is_reload || LowerTier::of(self.request).is_some();
        if is_fetched && version.is_dated() && !(has_own_limit() && age.is_some_and(|age| age.own > JUST_FETCHED)) {
            return None;
        }
        // A failed precondition lacks the headers that give its lifetime.
        if is_reload || response.status().is_client_error() {
            return Some(Duration::ZERO);
        }
        let Some(age) = age else { return Some(max_age) };
        let max_age = if lifetime == Lifetime::Origin { max_age.saturating_sub(age.initial) } else { max_age };
        let max_age = LowerTier::limit(self.request, max_age);
        (age.own >= max_age).then_some(max_age)
    }

    fn max_age(&self, lifetime: Lifetime, headers: &HeaderMap, age: Age) -> Option<Duration> {
        let of_origin = || expiry::lifetime(headers, self.site.now() - age.own);
        match lifetime {
            Lifetime::Forever => None,
            Lifetime::Fixed(max_age) => Some(max_age),
            Lifetime::AtMost(limit) => Some(of_origin().min(limit)),
            Lifetime::Origin => Some(of_origin()),
        }
    }

    /// Returns the age of a copy, unless its fetch time is unknown or ahead of this node's clock.
    fn age(&self, key: &Key, response: &Response<Body>) -> Option<Age> {
        let version = version_in(response.headers())?;
        let initial = expiry::initial_age(response.headers());
        let fetched = version.age(self.cluster.unix_ms()).map(|own| Age { own, initial });
        let validated = self.site.validations.get(key).filter(|known| known.version.is_same_data(version));
        let validated = validated.map(|known| Age { own: known.age + known.at.elapsed(), initial: Duration::ZERO });
        fetched.into_iter().chain(validated).min_by_key(|age| age.own)
    }

    async fn validated(&self, key: &Key, max_age: Duration, selection: &Selection) -> Reply {
        let at = Instant::now();
        match self.route(key, Some(max_age), selection).await {
            Ok(response) => {
                if let Some((version, &ValidatedAge(age))) =
                    version_in(response.headers()).zip(response.extensions().get())
                {
                    self.site.validations.insert(key.clone(), Confirmation { version, age, at });
                }
                Ok(response)
            }
            // The origin has changed, but its new content is broken or cannot be downloaded.
            Err(error @ RouteError::Failed { .. })
                if error.kind() != FailureKind::NoStore && self.cluster.is_held(key) =>
            {
                tracing::debug!(%key, %error, "serving the previous copy");
                let mut response = self.route(key, None, selection).await?;
                response.headers_mut().insert(VALIDATION, HeaderValue::from_static("unavailable"));
                Ok(response)
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn route(
        &self,
        key: &Key,
        max_age: Option<Duration>,
        selection: &Selection,
    ) -> Result<Response<Body>, RouteError> {
        let mut request = request_for(key, max_age);
        *request.method_mut() = selection.method.clone();
        request.extensions_mut().clone_from(&self.request.extensions);
        let headers = request.headers_mut();
        headers.extend(selection.headers.clone());
        for name in [CLIENT, AT_LEAST, HeaderName::from_static("traceparent"), HeaderName::from_static("tracestate")] {
            if let Some(value) = self.request.headers.get(&name).filter(|_| name != AT_LEAST || key == self.key) {
                headers.insert(name, value.clone());
            }
        }
        self.cluster.request(key, request).await
    }

    /// Streams a response from the origin without storing it.
    async fn pass_through(&self, key: &Key, selection: Selection) -> Reply {
        let permit = self.cluster.acquire(key).await.map_err(|error| self.error(error))?;
        let sent = self.policy.origin().send(selection.method, key, selection.headers).await;
        let sent = sent.and_then(|(url, response)| match response.status().as_u16() {
            200..=299 | 304 | 412 | 416 => Ok(response),
            _ => Err(OriginError::from_response(&url, response.status(), response.headers()).into()),
        });
        self.cluster.record(key, sent.as_ref().err());
        let (head, content) = sent.map_err(|error| self.error(error))?.into_parts();
        let mut response = Response::new(body(GuardedBody::new(content, permit)));
        *response.status_mut() = head.status;
        let rules = matching(&self.site.rules, base_name(key));
        let names: Vec<_> = PASSED.into_iter().chain(rules.flat_map(|rule| rule.kept_headers.clone())).collect();
        *response.headers_mut() = select(&head.headers, &names);
        expiry::publish(response.headers_mut());
        response.headers_mut().insert("cache-status", HeaderValue::from_static("datad-gossip; fwd=bypass"));
        Ok(response)
    }

    fn client_headers(&self, names: &[HeaderName]) -> HeaderMap {
        select(&self.request.headers, names)
    }
}

#[derive(Clone, Copy, Default)]
struct Age {
    /// The time since the last fetch or validation.
    own: Duration,
    /// The time that the response had spent in upstream caches by then.
    initial: Duration,
}

/// Gives a derived response the age and the lifetime of its source.
pub(super) fn copy_freshness(source: &HeaderMap, derived: &mut HeaderMap) {
    derived.extend(select(source, &[header::AGE, header::CACHE_CONTROL, AGE_MS, VALIDATION]));
}

fn select(headers: &HeaderMap, names: &[HeaderName]) -> HeaderMap {
    headers.iter().filter(|(name, _)| names.contains(name)).map(|(name, value)| (name.clone(), value.clone())).collect()
}
