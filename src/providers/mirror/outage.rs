//! Answers for a key without a copy while its origin fails or hangs: from another variant, or with a remembered absence.

use std::{pin::pin, time::Duration};

use futures::future::{BoxFuture, maybe_done};
use http::{HeaderName, HeaderValue, Method, StatusCode, header};
use tokio::time::{Instant, timeout};

use super::{
    exchange::{ALWAYS_VALIDATE, Exchange, Reply},
    heads,
    resource::with_header,
    rules::Lifetime,
};
use crate::{
    key::Key,
    provider::{FRESH, MountError, VALIDATION},
    route_error::RouteError,
};

/// For this long after a timeout, requests wait only briefly. Clients probe names one after the other.
const HANG_TTL: Duration = Duration::from_secs(30);
const HANG_WAIT: Duration = Duration::from_millis(250);

const TIMEOUT: HeaderValue = HeaderValue::from_static("timeout");
pub(super) const UNAVAILABLE: HeaderValue = HeaderValue::from_static("unavailable");

impl Exchange<'_> {
    /// Fetches `key`, and falls back to what is known. A fetch that takes too long continues in the background.
    pub(super) async fn route_cold(
        &self,
        key: &Key,
        lifetime: Lifetime,
        method: &Method,
        conditions: &[HeaderName],
    ) -> Reply {
        let hangs = self.site.timed_out.load().as_ref().is_some_and(|at| at.elapsed() < HANG_TTL);
        let mut fetch = pin!(self.route_listed(key, lifetime, method, conditions));
        let fall_back = |cause| Box::pin(self.last_answer(key, method, conditions, cause));
        let reply = match timeout(if hangs { HANG_WAIT } else { self.cluster.validation_timeout() }, &mut fetch).await {
            Ok(reply) => reply,
            Err(_) => tokio::select! {
                biased;
                reply = &mut fetch => reply,
                Some(known) = fall_back(TIMEOUT) => {
                    if !hangs {
                        self.site.timed_out.store(Some(Instant::now().into()));
                    }
                    return known;
                }
            },
        };
        match &reply {
            _ if is_failure(&reply) => fall_back(UNAVAILABLE).await.unwrap_or(reply),
            // The held variant finds out whether this is a removal or an outage.
            Err(MountError::Route(RouteError::NotFound { .. })) => {
                let other = Box::pin(self.stand_in(key, method, conditions)).await;
                other.filter(is_stale).unwrap_or(reply)
            }
            _ => {
                if hangs && reply.is_ok() {
                    self.site.timed_out.store(None);
                }
                reply
            }
        }
    }

    /// Returns the result of `first`, or that of `fallback` if it has one and the origin fails or hangs.
    pub(super) async fn or_in_outage<T>(
        &self,
        mut first: BoxFuture<'_, Result<T, MountError>>,
        fallback: BoxFuture<'_, Option<Result<T, MountError>>>,
    ) -> Result<T, MountError> {
        let mut fallback = pin!(maybe_done(fallback));
        let late = async {
            tokio::time::sleep(self.cluster.validation_timeout()).await;
            fallback.as_mut().await;
            fallback.as_mut().output_mut()?.take()
        };
        let result = tokio::select! {
            biased;
            result = &mut first => result,
            Some(result) = late => return result,
        };
        if !is_failure(&result) {
            return result;
        }
        fallback.as_mut().await;
        fallback.take_output().flatten().unwrap_or(result)
    }

    async fn last_answer(
        &self,
        key: &Key,
        method: &Method,
        conditions: &[HeaderName],
        cause: HeaderValue,
    ) -> Option<Reply> {
        match self.stand_in(key, method, conditions).await {
            Some(reply) if is_stale(&reply) || reply.is_err() => return Some(reply),
            // The origin works, and the requested variant is only slow.
            Some(_) if cause == TIMEOUT => return None,
            Some(reply) => {
                let _ = self.stale.set(cause);
                return Some(reply);
            }
            None => {}
        }
        let mut known = self.site.recall(key).await.map(|answer| (key.clone(), answer));
        if known.is_none()
            && let Some(other) = self.other_variant(key, "*/*")
        {
            known = self.site.recall(&other).await.map(|answer| (other, answer));
        }
        let (key, answer) = known.filter(|(_, answer)| answer.status != StatusCode::OK || method == Method::HEAD)?;
        let _ = self.stale.set(cause);
        Some(match answer.status {
            200 => Ok(heads::response(&answer)),
            _ if answer.is_absence() => Err(RouteError::NotFound { key }.into()),
            status => Err(RouteError::Forbidden { key, reason: format!("the origin responded with {status}") }.into()),
        })
    }

    /// Validates and returns the other variant of `key`, if it is held and the client can use it.
    async fn stand_in(&self, key: &Key, method: &Method, conditions: &[HeaderName]) -> Option<Reply> {
        let accept = self.request.headers.get(header::ACCEPT).and_then(|value| value.to_str().ok());
        let other = self.other_variant(key, accept.unwrap_or("*/*")).filter(|other| self.cluster.is_held(other))?;
        Some(self.route_listed(&other, ALWAYS_VALIDATE, method, conditions).await)
    }

    fn other_variant(&self, key: &Key, accept: &str) -> Option<Key> {
        let path = self.site.resource(key).path;
        let default = self.site.key(path).ok()?;
        let media_type = self.policy.stand_in(path, *key == default, accept)?;
        let variant = self.site.key(&with_header(path, &header::ACCEPT, media_type)).ok()?;
        if *key == default { Some(variant) } else { (*key == variant).then_some(default) }
    }
}

pub(super) fn is_failure<T>(result: &Result<T, MountError>) -> bool {
    matches!(result, Err(MountError::Route(error)) if error.status().is_server_error() || matches!(error, RouteError::Offline { .. }))
}

fn is_stale(reply: &Reply) -> bool {
    reply.as_ref().is_ok_and(|response| response.headers().get(VALIDATION).is_some_and(|state| state != FRESH))
}
