//! Where a client's request enters: it is refused, served from the local copy, coalesced with others, or routed.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::FutureExt;
use http::{HeaderValue, Method, Request, Response, StatusCode, header, request::Parts, response};
use tracing::Instrument;

use super::{
    age,
    blocks::{Confirmed, assemble, completeness, needs_assembly},
    early_response::send,
    hit::from_memory,
    policy::ServeStale,
    removed_parent, retry,
    route::Router,
    stale_warning, zone_reads,
};
use crate::{
    core::{
        registry::HolderState,
        router::{StaleReason, needs_validation},
    },
    key::Key,
    provider::{
        self, AT_LEAST, AtLeast, Body, CacheOutcome, Freshness, ServedBy, ToHandler, VALIDATION, Waited,
        expiry::{ANY_AGE, Lifetime, max_age_value},
        header_names::{MAX_AGE, SPLIT},
        tier::is_confirmed_within,
        version_in,
    },
    route_error::RouteError,
    runtime::{CacheKey, CacheValidator, Shared, denials::check_denied},
    util::trace,
};

type Routed = Result<Response<Body>, RouteError>;

/// Returns the response to `request` for `key`, from whichever node can give it.
///
/// Dropping the future cancels requests to other nodes, but not the fetch of a cold key.
pub(crate) async fn route(shared: &Arc<Shared>, key: &Key, request: Request<Body>) -> Routed {
    let (mut parts, body) = request.into_parts();
    AtLeast::demanded(&parts.headers).map_err(|error| RouteError::Request(format!("{AT_LEAST}: {error}")))?;
    if parts.extensions.get::<ToHandler>().is_none() {
        check_denied(&shared.context, &shared.lookup, key)?;
        if let Some(parent) = removed_parent::find(shared, key) {
            removed_parent::recheck(shared, parent).boxed().await?;
        }
    }
    if let Some(mut refusal) = shared.context.provider.as_ref().and_then(|provider| provider.refuse(key, &parts)) {
        refusal.extensions_mut().insert(here(shared));
        return Ok(refusal);
    }
    let mut lifetime = parts.extensions.get::<Lifetime>().copied();
    if let Some(provider) = &shared.context.provider
        && let Some(response) = from_memory(shared, &**provider, key, &parts, lifetime)
    {
        return Ok(response);
    }
    let is_read = matches!(parts.method, Method::GET | Method::HEAD) && parts.extensions.get::<ToHandler>().is_none();
    let provider = shared.context.provider.as_ref().filter(|_| is_read && lifetime.is_none());
    let freshness = provider.map(|provider| provider.freshness(key, &parts, &[]));
    if let Some(own) = freshness.and_then(Freshness::lifetime) {
        lifetime = Some(own);
        parts.headers.insert(MAX_AGE, ANY_AGE);
    }
    let routed = async {
        let began = tokio::time::Instant::now();
        let not_found_ttl = shared.context.config.not_found_ttl_or_default();
        let mut response = send_once(shared, key, &parts, body, None).await?;
        if response.status() == StatusCode::PRECONDITION_FAILED && matches!(freshness, Some(Freshness::MaxAge(..))) {
            // The client may know a newer version.
            parts.headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
            response = Box::pin(send_once(shared, key, &parts, provider::empty(), None)).await?;
        }
        let Some(lifetime) = lifetime else {
            let response = with_blocks(shared, key, &parts, response).await?;
            return Ok(stale_warning::add(shared, key, &parts, response).await);
        };
        let mut copy = age::of_response(shared, key, began, &mut response);
        let limit = match response.status() {
            // A held folder lacks the file.
            StatusCode::NOT_FOUND => age::client_limit(&parts).into_iter().chain([not_found_ttl]).min(),
            // A failed precondition lacks the headers that give its lifetime.
            status if status.is_client_error() => Some(Duration::ZERO),
            _ => age::client_limit(&parts),
        };
        let expired = needs_validation(lifetime, limit, &copy);
        // What an upstream tier has just sent may be as old as its own copy.
        let is_current = copy.is_fetched && is_confirmed_within(copy.own(), began.elapsed());
        if (expired.is_some() || !is_current) && completeness::is_partial(shared, key, lifetime, response.headers()) {
            response = serve_partial(shared, key, &parts, response).boxed().await?;
            copy = age::of_response(shared, key, began, &mut response);
        } else if let Some(max_age) = expired {
            drop(response);
            let waited = parts.extensions.get().map_or(Duration::ZERO, |Waited(since)| since.elapsed());
            let recheck =
                |max_age| send_once(shared, key, &parts, provider::empty(), Some(Recheck::Expired(max_age))).boxed();
            response = match limit {
                // An age limit from the request or from the status of the response applies to each attempt separately.
                Some(_) => recheck(max_age.saturating_add(waited)).await?,
                None => Box::pin(retry::as_first_attempt(shared, key, &parts, max_age, waited, recheck)).await?,
            };
            copy = age::of_response(shared, key, began, &mut response);
        }
        let mut response = with_blocks(shared, key, &parts, response).await?;
        age::publish(lifetime, &copy, &parts, response.headers_mut());
        // `Age` would claim that the response came from a cache (RFC 9111, section 5.1).
        if response.extensions().get::<ServedBy>().is_some_and(|served| served.outcome == CacheOutcome::Bypass)
            && copy.meta.initial_age.is_zero()
        {
            response.headers_mut().remove(header::AGE);
        }
        Ok(response)
    };
    routed.instrument(trace::span!("route", %key)).await
}

/// Turns this node's `response` about a split file into one for a peer that knows no blocks.
pub(crate) async fn complete_for_peer(
    shared: &Arc<Shared>,
    key: &Key,
    request: &Parts,
    mut response: Response<Body>,
) -> Routed {
    let own = shared.context.provider.as_ref().and_then(|provider| provider.freshness(key, request, &[]).lifetime());
    let lifetime = own.or_else(|| shared.context.mount_of(key)?.0.verbatim_lifetime(key));
    if lifetime.is_some_and(|lifetime| completeness::is_partial(shared, key, lifetime, response.headers())) {
        response = serve_partial(shared, key, request, response).boxed().await?;
    }
    with_blocks(shared, key, request, response).await
}

/// Replaces the `unchecked` response about a partly held file with one that the origin has confirmed, unless it fails.
async fn serve_partial(shared: &Arc<Shared>, key: &Key, request: &Parts, unchecked: Response<Body>) -> Routed {
    completeness::resume_refill(shared, key);
    let is_fetched = unchecked.extensions().get::<ServedBy>().is_some_and(|served| served.outcome.is_from_origin());
    if completeness::starts_cold(shared, key, unchecked.headers()) {
        let asked_at = shared.context.uptime();
        let response = with_blocks(shared, key, request, unchecked).await?;
        if response.extensions().get::<Confirmed>().is_some() {
            if let Some(version) = version_in(response.headers()) {
                shared.routing.validations.confirm(key, version, asked_at, Duration::ZERO);
            }
            return Ok(response);
        }
    }
    let response = send_once(shared, key, request, provider::empty(), Some(Recheck::Partial { is_fetched })).await?;
    if response.headers().get(VALIDATION).is_some_and(|state| state == StaleReason::Deleted.label()) {
        return Err(RouteError::NotFound { key: key.clone() });
    }
    Ok(response)
}

/// Why a request is routed again, with a validation.
#[derive(Debug, Clone, Copy)]
enum Recheck {
    /// The first response was older than this.
    Expired(Duration),
    /// The file is only partly held. If the first response `is_fetched`, that fetch may still be running.
    Partial { is_fetched: bool },
}

async fn send_once(shared: &Arc<Shared>, key: &Key, parts: &Parts, body: Body, recheck: Option<Recheck>) -> Routed {
    let mut router = Router::new(shared.clone(), key.clone(), Request::from_parts(parts.clone(), body)).await?;
    if let Some(recheck) = recheck {
        let (max_age, serve_stale) = match recheck {
            Recheck::Expired(max_age) => (max_age, ServeStale::IfUpdateFails),
            Recheck::Partial { .. } => (Duration::ZERO, ServeStale::IfCheckFails),
        };
        router.policy.max_age = Some((max_age, serve_stale));
        router.parts.headers.insert(MAX_AGE, max_age_value(max_age));
    }
    if let Some(response) = router.try_local() {
        return Ok(router.finish(here(shared), response));
    }
    if matches!(recheck, Some(Recheck::Partial { is_fetched: true })) {
        // An early response would be the unconfirmed one again.
        return router.run().await;
    }
    match cache_key(shared, key, &router) {
        Some(cache_key) => Box::pin(coalesce(shared, key, &cache_key, router)).await,
        None => Box::pin(send(shared, key, router)).await,
    }
}

async fn with_blocks(shared: &Arc<Shared>, key: &Key, request: &Parts, mut response: Response<Body>) -> Routed {
    if needs_assembly(&response) {
        response = assemble(shared, key, request.clone(), response).boxed().await?;
    }
    response.headers_mut().remove(SPLIT);
    Ok(response)
}

fn here(shared: &Shared) -> ServedBy {
    ServedBy { node: shared.context.name.clone(), outcome: CacheOutcome::Hit }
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
    let coalescer = &shared.routing.coalescer;
    let known = KnownVersions { shared, key };
    let method = router.parts.method.clone();
    let mut is_own = false;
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
        served_by.outcome = CacheOutcome::Shared;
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
            && response.extensions.get::<ServedBy>().is_some_and(|served_by| served_by.outcome != CacheOutcome::Stale)
            && version_in(&response.headers)
                .is_some_and(|version| !self.shared.routing.seen.is_older(self.key, version))
    }
}
