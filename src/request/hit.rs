//! Serves a fresh copy from the local memory cache. Nothing here waits or can fail, so it needs no router.

use http::{Response, request::Parts};

use super::{age, removal};
use crate::{
    core::{
        registry::HolderState,
        router::{Nature, needs_validation},
    },
    key::Key,
    provider::{AT_LEAST, Body, CacheOutcome, CachedResponse, Freshness, Provider, ServedBy, expiry::Lifetime},
    runtime::Shared,
};

/// Returns the response if this is a hit. Without a `lifetime`, the provider's freshness applies.
pub(crate) fn from_memory(
    shared: &Shared,
    provider: &dyn Provider,
    key: &Key,
    request: &Parts,
    lifetime: Option<Lifetime>,
) -> Option<Response<Body>> {
    let seen = &shared.routing.seen;
    if shared.lookup.own_claim(key) != Some(HolderState::Ready) || request.headers.contains_key(AT_LEAST) {
        return None;
    }
    if removal::refusal(shared, key).is_some() {
        return None;
    }
    let CachedResponse { mut response, meta, version } = provider.cached(key, request)?;
    let lifetime = match lifetime.ok_or_else(|| provider.freshness(key, request, &[])) {
        Ok(lifetime) => Some(lifetime),
        Err(Freshness::MaxAge(..)) => return None,
        Err(freshness) => freshness.lifetime(),
    };
    if let Some(lifetime) = lifetime {
        let copy = age::of_version(shared, key, version, meta);
        needs_validation(lifetime, age::client_limit(request), &copy).is_none().then_some(())?;
        age::publish(lifetime, &copy, request, response.headers_mut());
    }
    if !seen.note(key, version, false) {
        return None;
    }
    shared.routing.counts.began(Nature::First);
    shared.traffic.note_use(key);
    response.extensions_mut().insert(ServedBy { node: shared.context.name.clone(), outcome: CacheOutcome::Hit });
    Some(response)
}
