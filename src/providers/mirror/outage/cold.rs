//! Fallbacks for a key without a copy: another variant, or the origin's remembered answer.

use std::sync::OnceLock;

use async_trait::async_trait;
use futures::future::BoxFuture;
use http::{HeaderName, HeaderValue, Method, header};

use super::{
    decide::Kind,
    driver::{Equal, Fallback, staleness},
};
use crate::{
    key::Key,
    provider::{Body, deny::is_from_tier},
    providers::mirror::{
        exchange::{ALWAYS_VALIDATE, Exchange, Reply},
        heads,
        resource::with_header,
        rules::Lifetime,
    },
    route_error::RouteError,
};

/// A held variant that the client can use.
pub(in crate::providers::mirror) struct Variant<'a> {
    validation: BoxFuture<'a, Option<Reply>>,
    reply: Option<Reply>,
    /// Has the cause if the validation ends with a stale removal.
    stale: &'a OnceLock<HeaderValue>,
}

impl<'a> Variant<'a> {
    /// `validation` validates the variant, and returns it.
    pub(crate) fn new(exchange: &Exchange<'a>, validation: BoxFuture<'a, Option<Reply>>) -> Self {
        Self { validation, reply: None, stale: exchange.stale }
    }
}

#[async_trait]
impl Fallback<Body> for Variant<'_> {
    fn kind(&self) -> Kind {
        Kind::Variant
    }

    async fn validate(&mut self) -> Option<HeaderValue> {
        self.reply = self.validation.as_mut().await;
        let marked = self.reply.as_ref()?.as_ref().ok().and_then(|response| staleness(response.headers()));
        marked.or_else(|| self.stale.get().cloned())
    }

    async fn serve(&mut self) -> Option<Reply> {
        self.reply.take()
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
        let fetch = Box::pin(self.route_listed(key, lifetime, method, conditions));
        let accept = self.request.headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
        match self.other_variant(key, accept.unwrap_or("*/*")).filter(|other| self.cluster.is_held(other)) {
            Some(other) => {
                let validation = async { Some(self.route_listed(&other, ALWAYS_VALIDATE, method, conditions).await) };
                self.with_fallback(fetch, &mut Variant::new(self, Box::pin(validation))).await
            }
            None => self.with_fallback(fetch, &mut Equal(Box::pin(self.remembered(key, method)))).await,
        }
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
