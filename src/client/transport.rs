//! Transports: [`tower::Service`]s through which an embedding program sends its requests.
//!
//! [`KeyTransport`] is bound to one key, whatever the path; [`PathTransport`] derives the key from
//! each request's path. Both are cheap to clone, always ready, stream bodies in both directions,
//! and cancel what they started elsewhere when the future is dropped.

use std::{
    pin::pin,
    sync::Arc,
    task::{Context, Poll},
};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode, Uri};
use tower::Service;

use super::barrier::{Barrier, Unsaved};
use crate::{
    key::{Key, KeyError},
    provider::{self, Body, BoxError, Mount, MountError, RequestPlan, tier::LowerTier},
    request::{hit::from_memory, route},
    route_error::RouteError,
    runtime::{Names, Shared, usage::Outcome},
};

/// Sends requests to the holders of one key.
#[derive(Clone)]
pub struct KeyTransport {
    shared: Arc<Shared>,
    key: Key,
    prefix: Arc<str>,
    barrier: Barrier,
}

impl KeyTransport {
    pub(crate) fn new(shared: Arc<Shared>, key: Key, barrier: Barrier) -> Self {
        Self { shared, key, prefix: "".into(), barrier }
    }

    /// Prepends `prefix` to the path of every request, for providers that expect keys below a
    /// prefix.
    #[must_use]
    pub fn with_path_prefix(mut self, prefix: &str) -> Self {
        self.prefix = prefix.trim_end_matches('/').into();
        self
    }

    /// The key.
    #[must_use]
    pub fn key(&self) -> &Key {
        &self.key
    }

    /// The nodes that a request would be sent to now. Every request looks them up again, so there
    /// is nothing to keep up to date.
    #[must_use]
    pub fn nodes(&self) -> Names {
        self.shared.lookup.ready_holders(&self.key)
    }

    /// Pulls the latest claims from every live member, and returns the holders of the key. Use it to see another node's
    /// change without waiting for replication. Cancel safe.
    pub async fn sync_with_registry(&self) -> Names {
        crate::operations::pull::sync(&self.shared).await;
        self.nodes()
    }
}

impl std::fmt::Debug for KeyTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyTransport").field("key", &self.key).finish_non_exhaustive()
    }
}

impl<B> Service<Request<B>> for KeyTransport
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response<Body>;
    type Error = RouteError;
    type Future = BoxFuture<'static, Result<Response<Body>, RouteError>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), RouteError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        self.clone().respond(request.map(provider::body))
    }
}

impl KeyTransport {
    /// Routes a request. It is not generic, so the caller's crate does not compile the router again.
    fn respond(self, mut request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, RouteError>> {
        let Self { shared, key, prefix, barrier } = self;
        Box::pin(async move {
            barrier.pass().await.map_err(not_sent)?;
            if !prefix.is_empty() {
                let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
                *request.uri_mut() = format!("{prefix}{target}")
                    .parse()
                    .map_err(|error: http::uri::InvalidUri| RouteError::Request(error.to_string()))?;
            }
            let request = unrouted(request).await;
            shared.context.while_running(&key, pin!(route(&shared, &key, request))).await
        })
    }
}

fn not_sent(error: Unsaved) -> RouteError {
    RouteError::Request(error.to_string())
}

/// Maps a request path to its key, in place of the provider.
pub(crate) type KeyOf = Arc<dyn Fn(&str) -> Result<Key, KeyError> + Send + Sync>;

/// Sends each request to the holders of the key that its path names.
#[derive(Clone)]
pub struct PathTransport {
    shared: Arc<Shared>,
    key_of: Option<KeyOf>,
    barrier: Barrier,
}

/// Why a [`PathTransport`] has no response.
#[derive(Debug, Clone, thiserror::Error)]
#[non_exhaustive]
pub enum PathError {
    /// The path names no key.
    #[error(transparent)]
    Key(#[from] KeyError),
    /// No node gave a response.
    #[error(transparent)]
    Route(#[from] RouteError),
}

impl PathError {
    /// Returns the HTTP status for this error.
    #[must_use]
    pub fn status(&self) -> StatusCode {
        match self {
            Self::Key(_) => StatusCode::BAD_REQUEST,
            Self::Route(error) => error.status(),
        }
    }
}

impl PathTransport {
    pub(crate) fn new(shared: Arc<Shared>, key_of: Option<KeyOf>, barrier: Barrier) -> Self {
        Self { shared, key_of, barrier }
    }

    /// Returns this node's id in `CDN-Loop`.
    #[cfg(feature = "gateway")]
    pub(crate) fn tier_id(&self) -> provider::tier::NodeId {
        self.shared.routing.tiers.id
    }

    /// Returns whether a lower tier's request for `key` is worth waiting for.
    ///
    /// The check of a held key ends by itself if the origin is silent. The fetch of a mirror's key does not, but every member then probes
    /// that key. Other cold requests are answered as soon as their origin answers, so the lower tier's own clock is right.
    #[cfg(feature = "gateway")]
    pub(crate) fn progress(&self, key: &Key) -> provider::tier::Progress {
        let Shared { context, lookup, routing, .. } = &*self.shared;
        let is_held = !lookup.ready_holders(key).is_empty();
        if is_held || (context.mount_of(key).is_some() && !routing.origins.is_silent(key)) {
            provider::tier::Progress::Working
        } else {
            provider::tier::Progress::Failed
        }
    }

    /// The key that `path` belongs to, according to the provider; without a provider, the path
    /// itself.
    ///
    /// # Errors
    /// The path names no key.
    pub fn key_of(&self, path: &str) -> Result<Key, KeyError> {
        match (&self.key_of, &self.shared.context.provider) {
            (Some(key_of), _) => key_of(path),
            (None, Some(provider)) => provider.key_of(path),
            (None, None) => Key::from_path(path),
        }
    }

    /// The key that a request for `uri` belongs to, as [`key_of`](Self::key_of).
    ///
    /// # Errors
    /// The path names no key.
    pub fn key_of_request(&self, uri: &Uri) -> Result<Key, KeyError> {
        match &self.shared.context.provider {
            Some(provider) if self.key_of.is_none() => provider.key_of_request(uri),
            _ => self.key_of(uri.path()),
        }
    }

    #[cfg(feature = "gateway")]
    pub(crate) fn has_mounts(&self) -> bool {
        self.shared.context.provider.as_ref().is_some_and(|provider| !provider.mounts().is_empty())
    }

    /// Returns the mirror that `key` belongs to, if any.
    #[cfg(feature = "gateway")]
    pub(crate) fn mount_of(&self, key: &Key) -> Option<&Mount> {
        self.shared.context.mount_of(key)
    }

    /// Returns whether there are mirrors, and no origin for any other key.
    #[cfg(feature = "gateway")]
    pub(crate) fn has_only_mirrors(&self) -> bool {
        let origins =
            self.shared.context.provider.as_ref().map(|provider| provider.origin_settings()).unwrap_or_default();
        !origins.is_empty() && origins.keys().all(|setting| setting.starts_with("mirror."))
    }

    /// Parses the URL of a request.
    pub(crate) fn plan(&self, uri: &Uri) -> Result<RequestPlan<'_>, KeyError> {
        let Some(provider) = self.shared.context.provider.as_deref() else {
            return self.key_of(uri.path()).map(|key| RequestPlan::new(key.clone(), None, key));
        };
        let plan = match &self.key_of {
            Some(key_of) => {
                key_of(uri.path()).map(|key| RequestPlan::new(provider.acl_key(&key), provider.mount_of(&key), key))
            }
            None => provider.request_plan(uri),
        };
        Ok(plan?.within(provider))
    }

    /// Passes a request to its mirror, or else to the holders of its key.
    pub(crate) async fn send(
        &self,
        plan: &RequestPlan<'_>,
        request: Request<Body>,
    ) -> Result<Response<Body>, MountError> {
        let RequestPlan { key, mount: Some(Mount(mirror)), provider: Some(provider), verbatim, .. } = plan else {
            return Ok(Box::pin(route(&self.shared, &plan.key, request)).await?);
        };
        let (parts, body) = request.into_parts();
        if verbatim.is_some()
            && !provider::is_resumption(&parts.headers)
            && !LowerTier::wants_digest(&parts)
            && mirror.is_unrestricted(&self.shared.lookup.policy.denied.load(), key)
            && let Some(response) = from_memory(&self.shared, *provider, key, &parts, *verbatim)
        {
            return Ok(response);
        }
        mirror.respond(key, Request::from_parts(parts, body)).await
    }

    /// See [`Provider::redirect_write`](provider::Provider::redirect_write).
    #[cfg(feature = "gateway")]
    pub(crate) async fn redirect_write(
        &self,
        plan: &RequestPlan<'_>,
        request: &http::request::Parts,
        body: &[u8],
        has_cluster_token: bool,
    ) -> Option<Response<Body>> {
        let mut response = plan.provider?.redirect_write(&plan.key, request, body, has_cluster_token)?;
        if let Some(tier) = response.extensions_mut().remove::<Arc<dyn crate::provider::tier::Relocate>>()
            && !self.shared.context.is_offline
            && let Some(location) = response.headers_mut().get_mut(http::header::LOCATION)
            && let Some(ready) = tier.relocate(location).await
        {
            *location = ready;
        }
        Some(response)
    }
}

impl std::fmt::Debug for PathTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PathTransport")
    }
}

impl<B> Service<Request<B>> for PathTransport
where
    B: http_body::Body<Data = Bytes> + Send + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response<Body>;
    type Error = PathError;
    type Future = BoxFuture<'static, Result<Response<Body>, PathError>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), PathError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        self.clone().respond(request.map(provider::body))
    }
}

impl PathTransport {
    /// Routes a request. It is not generic, so the caller's crate does not compile the router again.
    fn respond(self, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, PathError>> {
        Box::pin(async move {
            self.barrier.pass().await.map_err(not_sent)?;
            let plan = self.plan(request.uri())?;
            let began = tokio::time::Instant::now();
            let sent = pin!(self.send(&plan, unrouted(request).await));
            let result = self.shared.context.while_running(&plan.key, sent).await.map_err(|error| match error {
                MountError::Key(error) => PathError::Key(error),
                MountError::Route(error) => error.into(),
                MountError::Quota(_) => unreachable!("only the gateway sets quotas"),
            });
            let outcome = match &result {
                Ok(response) => Outcome::of(response.status(), response.extensions().get()),
                Err(error) => Outcome::of(error.status(), None),
            };
            self.shared.traffic.usage.meter(&plan.key).count_request(outcome, began.elapsed());
            result
        })
    }
}

/// Resets what an enclosing axum router has recorded in `request`, so that a router in a local provider sees what one in a
/// remote provider does. axum keeps path parameters in a private extension, so the only way to clear them is to overwrite it
/// with that of a request without any.
pub(crate) async fn unrouted<B>(request: Request<B>) -> Request<B> {
    #[cfg(feature = "gateway")]
    if !request.extensions().is_empty() {
        let mut request = request;
        let mut blank = Request::new(axum::body::Body::empty());
        *blank.uri_mut() = request.uri().clone();
        let echo = axum::routing::any(|extensions: http::Extensions| std::future::ready(extensions));
        let Ok(routed) = axum::Router::<()>::new().fallback_service(echo).call(blank).await;
        request.extensions_mut().extend(routed.into_parts().0.extensions);
        return request;
    }
    request
}
