//! Serves a request for a repository that no copy can serve yet. It runs at the node that has, or will have, the first copy.
//!
//! | this node | the request |
//! | --- | --- |
//! | has no copy | is relayed, if the provider can do that |
//! | lacks what it wants | waits for just its wants, or is relayed if those take long and it needs less than the copy would download |
//! | lacks optional parts | waits for those that the origin has, or is relayed if they are many |
//! | has no space for what it wants | is relayed, whatever it needs |
//!
//! None takes a slot of the updater. What is relayed becomes a [pending fetch](super::pending_fetch).

use std::{panic::AssertUnwindSafe, sync::Arc};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use http::{Method, Request, Response};
use tracing::{Instrument, debug, error};

use super::{absence, local::serve_local, origin_gate::gate_of, scoped_update, served_early};
use crate::{
    core::updater::{Query, Source},
    key::Key,
    net::wire::{Purpose, Rejection},
    provider::{
        AtLeast, Body, LISTED, Miss, PassThrough, Provider, Scoped, ServeError, Spooled, Unstored, UpdateError,
        UpdateReason, VALIDATION, header_names::NO_SPACE,
    },
    runtime::{Shared, validations::KeyPart},
    util::{body::guarded, trace},
};

/// Each optional part takes its own request to the origin, because one that the origin lacks fails a whole fetch. This many run
/// at once. For more, a relay is quicker.
const OPTIONAL_PARTS_MAX: usize = 16;

/// Whether a copy can get what a request wants.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Space {
    Available,
    Lacking,
}

/// # Errors
/// [`Rejection::Malformed`] if the request has to wait for an update, and [`Rejection::Failed`] if the origin has failed it.
pub(super) async fn serve(
    shared: &Arc<Shared>,
    provider: &dyn Provider,
    scoped: &dyn Scoped,
    key: &Key,
    request: Request<Bytes>,
) -> Result<Response<Body>, Rejection> {
    if request.headers().contains_key(NO_SPACE) {
        return relay(shared, provider, key, request, Space::Lacking).await.ok_or_else(declined);
    }
    let (head, body) = request.into_parts();
    let miss = scoped.miss(key, &head, &body).await;
    let request = Request::from_parts(head, body);
    let Some(mut miss) = miss else {
        if absence::is_rechecked(shared, key) && was_not_found(shared, key) {
            // The caller asks again if the key turns out to exist.
            return Err(Rejection::NotHeld);
        }
        return relay(shared, provider, key, request, Space::Available).await.ok_or_else(declined);
    };
    if !miss.is_listed && request.headers().get(VALIDATION).is_some_and(|state| state == LISTED) {
        return Err(declined());
    }
    let optional = std::mem::take(&mut miss.optional);
    if !miss.parts.is_empty()
        && let Some(response) = fetch_or_relay(shared, provider, key, &request, miss).await?
    {
        return Ok(response);
    }
    if let Some(response) = fetch_optional(shared, provider, key, &request, optional).await? {
        return Ok(response);
    }
    serve_local(shared, key, &Purpose::Serve, Spooled::restore(request)).await.map_err(|_| declined())
}

/// Returns the origin's response, or `None` once the copy has those of `parts` that the origin serves.
async fn fetch_optional(
    shared: &Arc<Shared>,
    provider: &dyn Provider,
    key: &Key,
    request: &Request<Bytes>,
    parts: Vec<String>,
) -> Result<Option<Response<Body>>, Rejection> {
    if parts.len() > OPTIONAL_PARTS_MAX
        && let Some(response) = relay(shared, provider, key, request.clone(), Space::Lacking).await
    {
        return Ok(Some(response));
    }
    let fetch = |part| scoped_update::run(shared, key, KeyPart::Named(part));
    match stream::iter(parts).map(fetch).buffer_unordered(OPTIONAL_PARTS_MAX).try_collect::<Vec<_>>().await {
        Ok(_) => Ok(None),
        Err(UpdateError::NoRoom(_)) => {
            relay(shared, provider, key, request.clone(), Space::Lacking).await.map(Some).ok_or_else(declined)
        }
        Err(_) if !shared.context.is_running() => Err(Rejection::Stopping),
        Err(error) => Err(Rejection::Failed(error.to_string())),
    }
}

/// Returns the origin's response, or `None` once the copy has what the request wants.
async fn fetch_or_relay(
    shared: &Arc<Shared>,
    provider: &dyn Provider,
    key: &Key,
    request: &Request<Bytes>,
    miss: Miss,
) -> Result<Option<Response<Body>>, Rejection> {
    let space = if shared.disk.space.has_refused(key) { Space::Lacking } else { Space::Available };
    let is_absent = |part: &String| shared.routing.origins.lacks(key, &AtLeast::Part(part.clone()));
    if !miss.is_listed && space == Space::Available && miss.parts.iter().any(is_absent) {
        // A relay would ask the origin for each retry.
        return Err(declined());
    }
    let _transfer = miss.is_listed.then(|| shared.routing.pending_fetches.begin_transfer(key));
    let wants = KeyPart::Wants(miss.parts);
    let may_wait = space == Space::Available && !miss.relay_delay.is_zero();
    if may_wait && scoped_update::attempt(shared, key, wants.clone(), miss.relay_delay).await {
        return Ok(None);
    }
    if let Some(response) = relay(shared, provider, key, request.clone(), space).await {
        return Ok(Some(response));
    }
    if !miss.is_listed {
        return Err(declined());
    }
    match scoped_update::run(shared, key, wants).await {
        Ok(_) => Ok(None),
        Err(UpdateError::NoRoom(_)) => {
            relay(shared, provider, key, request.clone(), Space::Lacking).await.map(Some).ok_or_else(declined)
        }
        // A full update repairs the copy, and can fail over.
        Err(UpdateError::Failed(_)) => Err(declined()),
        Err(_) if !shared.context.is_running() => Err(Rejection::Stopping),
        Err(error) => Err(Rejection::Failed(error.to_string())),
    }
}

fn declined() -> Rejection {
    Rejection::Malformed("only a copy can serve this request".to_owned())
}

/// Returns `None` if the provider relays no such request, or the origin does not answer it. The update then reports why.
async fn relay(
    shared: &Arc<Shared>,
    provider: &dyn Provider,
    key: &Key,
    request: Request<Bytes>,
    space: Space,
) -> Option<Response<Body>> {
    if !may_relay(shared, key, space) {
        return None;
    }
    let (head, body) = request.into_parts();
    let is_transfer = head.method == Method::POST && !provider.scoped(key)?.is_listing(&head, &body);
    let mut request = Request::from_parts(head, body);
    let transfer = is_transfer.then(|| shared.routing.pending_fetches.begin_transfer(key));
    request.extensions_mut().insert(gate_of(shared, key));
    if space == Space::Lacking {
        request.extensions_mut().insert(PassThrough);
    }
    let relayed = AssertUnwindSafe(provider.serve_part(key, request)).catch_unwind();
    let mut response = match relayed.instrument(trace::span!("provider", %key)).await {
        Ok(Ok(response)) => response?,
        Ok(Err(error)) => {
            debug!(%key, %error, "cannot relay a request");
            if matches!(&error, ServeError::Failed(cause) if matches!(cause.downcast_ref(), Some(UpdateError::NotFound)))
            {
                let ttl = shared.context.config.not_found_ttl_or_default();
                shared.routing.origins.backoff().suspend(shared.context.uptime(), key, Query::Relay, ttl);
            }
            return None;
        }
        Err(_) => {
            error!(%key, "the provider panicked while relaying a request");
            return None;
        }
    };
    if let Some(unstored) = response.extensions_mut().remove::<Unstored>() {
        served_early::record(shared, key, unstored).await;
    }
    Some(response.map(|body| guarded(body, transfer)))
}

fn may_relay(shared: &Shared, key: &Key, space: Space) -> bool {
    let routing = &shared.routing;
    let now = shared.context.uptime();
    let has_just_failed =
        routing.origins.backoff().cached_reply(now, key, Source::Origin, UpdateReason::Request).is_some();
    let may_get_copy = !has_just_failed && shared.disk.space.oversize(key).is_none();
    !shared.context.is_offline
        && (may_get_copy || space == Space::Lacking)
        && !was_not_found(shared, key)
        && routing.pending_fetches.table().has_room(key)
}

fn was_not_found(shared: &Shared, key: &Key) -> bool {
    shared.routing.origins.backoff().suspended_until(shared.context.uptime(), key, Query::Relay).is_some()
}
