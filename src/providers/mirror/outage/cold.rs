//! Fallbacks for a key without a copy: another variant, or the origin's remembered answer.

use std::{sync::OnceLock, time::Duration};

use async_trait::async_trait;
use futures::{FutureExt, future::BoxFuture};
use http::{HeaderName, HeaderValue, Method, header};
use tokio::time::timeout;

use super::{
    decide::Kind,
    driver::{Equal, Fallback, UNAVAILABLE, staleness},
};
use crate::{
    key::Key,
    provider::{Body, VALIDATION, deny::is_from_tier},
    providers::mirror::{
        exchange::{ALWAYS_VALIDATE, Exchange, Reply},
        heads,
        resource::with_header,
        rules::Lifetime,
    },
    route_error::RouteError,
};

/// How long a variant is validated once the request for the current answer has failed by its silence. The check then goes on.
const LATE_VALIDATION_TIMEOUT: Duration = Duration::from_millis(250);

/// Requests a variant with this lifetime.
type Open<'a> = dyn Fn(Lifetime) -> BoxFuture<'a, Option<Reply>> + Sync + 'a;

/// A held variant that the client can use.
pub(in crate::providers::mirror) struct Variant<'a> {
    open: &'a Open<'a>,
    validated: Option<Reply>,
    /// Has the cause if the validation ends with a stale removal.
    stale: &'a OnceLock<HeaderValue>,
}

impl<'a> Variant<'a> {
    pub(crate) fn new(exchange: &Exchange<'a>, open: &'a Open<'a>) -> Self {
        Self { open, validated: None, stale: exchange.stale }
    }
}

#[async_trait]
impl Fallback<Body> for Variant<'_> {
    fn kind(&self) -> Kind {
        Kind::Variant
    }

    async fn validate(&mut self) -> Option<HeaderValue> {
        self.validated = (self.open)(ALWAYS_VALIDATE).await;
        let marked = self.validated.as_ref()?.as_ref().ok().and_then(|response| staleness(response.headers()));
        marked.or_else(|| self.stale.get().cloned())
    }

    async fn serve(&mut self) -> Option<Reply> {
        if self.validated.is_some() {
            return self.validated.take();
        }
        if let Ok(reply) = timeout(LATE_VALIDATION_TIMEOUT, (self.open)(ALWAYS_VALIDATE)).await {
            return reply;
        }
        let mut reply = (self.open)(Lifetime::Forever).await?;
        if let Ok(response) = &mut reply {
            response.headers_mut().insert(VALIDATION, UNAVAILABLE);
        }
        Some(reply)
    }
}

impl Exchange<'_> {
    /// Requests a `key` that is not held.
    pub(crate) async fn fetch_or_recall(
        &self,
        key: &Key,
        lifetime: Lifetime,
        method: &Method,
        conditions: &[HeaderName],
    ) -> Reply {
        let fetch = Box::pin(self.watched(key, Box::pin(self.route_listed(key, lifetime, method, conditions))));
        let accept = self.request.headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
        match &self.other_variant(key, accept.unwrap_or("*/*")).filter(|other| self.cluster.is_held(other)) {
            Some(other) => {
                let open = |lifetime| self.route_listed(other, lifetime, method, conditions).map(Some).boxed();
                self.with_fallback(fetch, &mut Variant::new(self, &open)).await
            }
            None => self.with_fallback(fetch, &mut Equal(Box::pin(self.remembered(key, method)))).await,
        }
    }

    /// Runs the `fetch` of `key`, and tells all fallbacks of this exchange if it fails by its silence.
    pub(crate) async fn watched(&self, key: &Key, mut fetch: BoxFuture<'_, Reply>) -> Reply {
        tokio::select! {
            biased;
            reply = &mut fetch => return reply,
            () = self.cluster.until_fetch_fails(key) => self.silence.cancel(),
        }
        fetch.await
    }

    async fn remembered(&self, key: &Key, method: &Method) -> Option<Reply> {
        for key in [key.clone()].into_iter().chain(self.other_variant(key, "*/*")) {
            let Some(answer) = self.site.recall(&key).await else { continue };
            let error = match answer.status {
                200 => return (method == Method::HEAD).then(|| Ok(heads::response(&answer))),
                _ if answer.is_absence() => RouteError::NotFound { key },
                _ if is_from_tier(&answer.reason) => RouteError::Denied { key, reason: answer.reason },
                status => RouteError::Forbidden { key, reason: format!("the origin responded with {status}") },
            };
            return Some(Err(error.into()));
        }
        None
    }

    fn other_variant(&self, key: &Key, accept: &str) -> Option<Key> {
        let path = self.site.resource(key).path;
        let default = self.site.key(path).ok()?;
        let media_type = self.policy.stand_in(path, *key == default, accept)?;
        let variant = self.site.key(&with_header(path, &header::ACCEPT, media_type)).ok()?;
        if *key == default { Some(variant) } else { (*key == variant).then_some(default) }
    }
}
