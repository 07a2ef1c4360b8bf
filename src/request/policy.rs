//! How a request is routed, decided once when it enters the node.

use std::time::Duration;

use http::{HeaderMap, request::Parts};

use super::age::client_limit;
use crate::{
    core::{
        router::{CopyAge, Requirement, needs_validation},
        updater::Consumer,
    },
    key::Key,
    net::wire::Purpose,
    provider::{
        CLIENT, Freshness, Provider, StalePolicy, ToHandler,
        expiry::{self, Lifetime},
        header_names::{MAX_AGE, SEC_PURPOSE},
    },
};

/// The routing rules of one request.
#[derive(Debug, Clone, Copy)]
pub(super) struct RequestPolicy {
    pub(super) target: Target,
    /// Whether it may be hedged, and retried after a node that may have acted on it.
    pub(super) is_idempotent: bool,
    /// Whether it may go to another node after one that refused it.
    pub(super) may_fail_over: bool,
    pub(super) max_age: Option<(Duration, ServeStale)>,
}

/// When a copy that is too old is served all the same, marked as stale.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ServeStale {
    Never,
    /// If the origin cannot be asked. git must not get an old tip once a newer one is known.
    IfCheckFails,
    /// Also if the origin has changed, and its new content is broken or cannot be downloaded.
    IfUpdateFails,
}

impl From<StalePolicy> for ServeStale {
    fn from(policy: StalePolicy) -> Self {
        if policy == StalePolicy::Serve { Self::IfCheckFails } else { Self::Never }
    }
}

/// A request extension: its sender has no provider, so it cannot repeat a request for a repository after a miss.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FromObserver;

/// What handles a request at the holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Target {
    Provider,
    /// A message handler of the application. Its latency says nothing about the node.
    Handler,
}

impl RequestPolicy {
    /// Derives the rules that do not depend on the body. An observer has no provider.
    pub(super) fn new(provider: Option<&dyn Provider>, request: &Parts) -> Self {
        if let Some(message) = request.extensions.get::<ToHandler>() {
            return Self {
                target: Target::Handler,
                is_idempotent: message.may_repeat,
                may_fail_over: true,
                max_age: None,
            };
        }
        let is_idempotent = provider.map_or(request.method.is_idempotent(), |provider| provider.is_idempotent(request));
        Self { target: Target::Provider, is_idempotent, may_fail_over: is_idempotent, max_age: None }
    }

    /// Adds the maximum age that the provider and the client demand.
    pub(super) fn with_freshness(
        self,
        provider: Option<&dyn Provider>,
        key: &Key,
        request: &Parts,
        body: &[u8],
    ) -> Self {
        let provider = provider.filter(|_| self.is_idempotent && self.target == Target::Provider);
        let max_age = match provider.map(|provider| provider.freshness(key, request, body)) {
            Some(Freshness::MaxAge(max_age, if_stale)) => {
                needs_validation(Lifetime::Fixed(max_age), client_limit(request), &CopyAge::default())
                    .zip(Some(if_stale.into()))
            }
            Some(Freshness::ByHeaders) => stated_or(request, expiry::DEFAULT_LIFETIME),
            Some(Freshness::Expires(max_age)) => stated_or(request, max_age),
            Some(Freshness::Any) | None => None,
        };
        Self { max_age, ..self }
    }

    /// Requires a validation, no older than `max_age`, of a key that its origin has removed or denied. The copy
    /// predates that answer, so a failed update must not fall back to it.
    pub(super) fn with_recheck(self, max_age: Duration) -> Self {
        let max_age = match self.max_age {
            Some((own, ServeStale::Never)) => (own.min(max_age), ServeStale::Never),
            Some((own, _)) => (own.min(max_age), ServeStale::IfCheckFails),
            None => (max_age, ServeStale::IfCheckFails),
        };
        Self { max_age: Some(max_age), ..self }
    }

    pub(super) fn requirement(self) -> Requirement {
        if self.is_idempotent { Requirement::Monotonic } else { Requirement::None }
    }
}

/// Returns the maximum age that the entry node has stated. An observer states none, and its request gets `default`.
fn stated_or(request: &Parts, default: Duration) -> Option<(Duration, ServeStale)> {
    let max_age = match request.headers.get(MAX_AGE) {
        Some(stated) => expiry::stated_max_age(stated)?,
        None => client_limit(request).unwrap_or(default).min(default),
    };
    Some((max_age, ServeStale::IfUpdateFails))
}

impl Target {
    pub(super) fn purpose(self) -> Purpose {
        match self {
            Self::Provider => Purpose::Serve,
            Self::Handler => Purpose::Message { to: None },
        }
    }
}

pub(super) fn is_prefetch(headers: &HeaderMap) -> bool {
    headers.get(SEC_PURPOSE).is_some_and(|purpose| purpose.as_bytes().starts_with(b"prefetch"))
}

/// Returns whose share of a lane the fetch for `request` uses.
pub(super) fn consumer_of(request: &Parts) -> Consumer {
    if is_prefetch(&request.headers) {
        return Consumer::Background;
    }
    request.headers.get(CLIENT).and_then(|id| id.to_str().ok()?.parse().ok()).map_or(Consumer::Node, Consumer::Client)
}
