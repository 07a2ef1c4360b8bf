//! Where a client's request enters: it is refused, served from the local copy, coalesced with others, or routed.

use std::sync::Arc;

use bytes::Bytes;
use http::{Request, Response, response};
use tracing::Instrument;

use super::{
    blocks::{assemble, needs_assembly},
    early_response::send,
    route::Router,
    zone_reads,
};
use crate::{
    core::registry::HolderState,
    key::Key,
    provider::{
        AT_LEAST, AtLeast, Body, VALIDATION,
        served_by::{Found, ServedBy},
        version_in,
    },
    route_error::RouteError,
    runtime::{CacheKey, CacheValidator, Shared},
    util::trace,
};

type Routed = Result<Response<Body>, RouteError>;

/// Returns the response to `request` for `key`, from whichever node can give it.
///
/// Dropping the future cancels requests to other nodes, but not the fetch of a cold key.
pub(crate) async fn route(shared: &Arc<Shared>, key: &Key, request: Request<Body>) -> Routed {
    let (parts, body) = request.into_parts();
    AtLeast::demanded(&parts.headers).map_err(|error| RouteError::Request(format!("{AT_LEAST}: {error}")))?;
    let here = || ServedBy { node: shared.context.name.clone(), found: Found::Held };
    if let Some(mut refusal) = shared.context.provider.as_ref().and_then(|provider| provider.refuse(key, &parts)) {
        refusal.extensions_mut().insert(here());
        return Ok(refusal);
    }
    let routed = async {
        let mut router = Router::new(shared.clone(), key.clone(), Request::from_parts(parts, body)).await?;
        let (request, response) = match router.try_local() {
            Some(response) if !needs_assembly(&response) => return Ok(router.finish(here(), response)),
            Some(response) => (router.parts.clone(), router.finish(here(), response)),
            None => match cache_key(shared, key, &router) {
                Some(cache_key) => (router.parts.clone(), Box::pin(coalesce(shared, key, &cache_key, router)).await?),
                None => (router.parts.clone(), Box::pin(send(shared, key, router)).await?),
            },
        };
        if needs_assembly(&response) { Box::pin(assemble(shared, key, request, response)).await } else { Ok(response) }
    };
    routed.instrument(trace::span!("route", %key)).await
}

/// Returns the cache key of a cacheable request for a key that only other nodes hold.
fn cache_key(shared: &Shared, key: &Key, router: &Router) -> Option<CacheKey> {
    let is_cacheable = router.policy.max_age.is_none()
        && router.body.kept().is_some_and(Bytes::is_empty)
        && !shared.lookup.own_claim(key).is_some_and(HolderState::is_there)
        && shared.context.provider.as_ref()?.is_cacheable(&router.parts)
        && !shared.lookup.ready_holders(key).is_empty();
    is_cacheable.then(|| CacheKey::new(key, &router.parts))
}

async fn coalesce(shared: &Arc<Shared>, key: &Key, cache_key: &CacheKey, mut router: Router) -> Routed {
    let (coalescer, known) = (&shared.routing.coalescer, KnownVersions { shared, key });
    let (method, mut is_own) = (router.parts.method.clone(), false);
    let send = |uses| {
        is_own = true;
        router.parts.headers.extend(uses);
        Box::pin(send(shared, key, router))
    };
    let mut response = match coalescer.cached(cache_key, &known) {
        Some(response) => response,
        None => coalescer.share(&shared.context.limits, cache_key, &known, send).await?,
    };
    let status = response.status();
    if !is_own && let Some(served_by) = response.extensions_mut().get_mut::<ServedBy>() {
        served_by.found = Found::Shared;
        zone_reads::note(shared, key, &served_by.node, &method, status);
    }
    Ok(response)
}

/// Checks cached responses against what this node knows about their key.
struct KnownVersions<'a> {
    shared: &'a Shared,
    key: &'a Key,
}

impl CacheValidator for KnownVersions<'_> {
    fn changes(&self) -> u64 {
        self.shared.lookup.index.changes(self.key)
    }

    fn is_fresh(&self, response: &response::Parts) -> bool {
        // A holder with other settings may have applied a maximum age.
        !response.headers.contains_key(VALIDATION)
            && response.extensions.get::<ServedBy>().is_some_and(|served_by| served_by.found != Found::Old)
            && version_in(&response.headers)
                .is_some_and(|version| !self.shared.routing.seen.is_older(self.key, version))
    }
}
