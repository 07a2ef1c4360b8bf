//! How a request is routed, decided once when it enters the node.

use std::time::Duration;

use http::{HeaderMap, header, request::Parts};

use crate::{
    core::router::Requirement,
    key::Key,
    net::wire::Purpose,
    provider::{Freshness, Provider, StalePolicy, ToHandler, tier::LowerTier},
};

/// The routing rules of one request.
#[derive(Debug, Clone, Copy)]
pub(super) struct RequestPolicy {
    pub(super) target: Target,
    /// Whether it may be hedged, and retried after a node that may have acted on it.
    pub(super) is_idempotent: bool,
    /// Whether it may go to another node after one that refused it.
    pub(super) may_fail_over: bool,
    pub(super) max_age: Option<(Duration, StalePolicy)>,
}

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
            Some(Freshness::MaxAge(_, if_stale)) if has_no_cache(&request.headers) => Some((Duration::ZERO, if_stale)),
            Some(Freshness::MaxAge(max_age, if_stale)) => Some((LowerTier::limit(request, max_age), if_stale)),
            Some(Freshness::Any) | None => None,
        };
        Self { max_age, ..self }
    }

    pub(super) fn requirement(self) -> Requirement {
        if self.is_idempotent { Requirement::Monotonic } else { Requirement::None }
    }
}

impl Target {
    pub(super) fn purpose(self) -> Purpose {
        match self {
            Self::Provider => Purpose::Serve,
            Self::Handler => Purpose::Message { to: None },
        }
    }
}

/// `max-age=0` and `Pragma: no-cache` do not count, because git, pip and apt send them with every request.
fn has_no_cache(headers: &HeaderMap) -> bool {
    let values = headers.get_all(header::CACHE_CONTROL).iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|directive| directive.trim().eq_ignore_ascii_case("no-cache"))
}
