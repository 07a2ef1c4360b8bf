//! Serves a request for a repository that no copy can serve yet. It runs at the node that has, or will have, the first copy.
//!
//! | this node | the request |
//! | --- | --- |
//! | has no copy | is relayed, if the provider can do that |
//! | lacks what it wants | is relayed if that is less than the copy would download, and otherwise waits for just its wants |
//!
//! Neither takes a slot of the updater. What is relayed becomes a [pending fetch](super::pending_fetch).

use std::{panic::AssertUnwindSafe, sync::Arc};

use bytes::Bytes;
use futures::FutureExt;
use http::{Method, Request, Response};
use tracing::{Instrument, debug, error};

use super::{local::serve_local, origin_gate::gate_of, scoped_update, served_early};
use crate::{
    core::updater::{Query, Source},
    key::Key,
    net::wire::{Purpose, Rejection},
    provider::{self, Body, LISTED, Provider, Scoped, ServeError, Unstored, UpdateError, UpdateReason, VALIDATION},
    runtime::{Shared, validations::KeyPart},
    util::{body::guarded, trace},
};

/// # Errors
/// [`Rejection::Malformed`] if the request has to wait for an update, and [`Rejection::Failed`] if the origin has failed it.
pub(super) async fn serve(
    shared: &Arc<Shared>,
    provider: &dyn Provider,
    scoped: &dyn Scoped,
    key: &Key,
    request: Request<Bytes>,
) -> Result<Response<Body>, Rejection> {
    let (head, body) = request.into_parts();
    let miss = scoped.miss(key, &head, &body).await;
    let request = Request::from_parts(head, body);
    let declined = || Rejection::Malformed("only a copy can serve this request".to_owned());
    let Some(miss) = miss else { return relay(shared, provider, key, request).await.ok_or_else(declined) };
    if !miss.is_listed && request.headers().get(VALIDATION).is_some_and(|state| state == LISTED) {
        return Err(declined());
    }
    if !miss.parts.is_empty() {
        if let Some(response) = relay(shared, provider, key, request.clone()).await {
            return Ok(response);
        }
        if !miss.is_listed {
            return Err(declined());
        }
        let _transfer = shared.routing.pending_fetches.begin_transfer(key);
        match scoped_update::run(shared, key, KeyPart::Wants(miss.parts)).await {
            Ok(_) => {}
            // A full update makes space or repairs the copy, and can fail over.
            Err(UpdateError::NoRoom(_) | UpdateError::Failed(_)) => return Err(declined()),
            Err(_) if !shared.context.is_running() => return Err(Rejection::Stopping),
            Err(error) => return Err(Rejection::Failed(error.to_string())),
        }
    }
    serve_local(shared, key, &Purpose::Serve, request.map(provider::full)).await.map_err(|_| declined())
}

/// Returns `None` if the provider relays no such request, or the origin does not answer it. The update then reports why.
async fn relay(
    shared: &Arc<Shared>,
    provider: &dyn Provider,
    key: &Key,
    request: Request<Bytes>,
) -> Option<Response<Body>> {
    if !may_relay(shared, key) {
        return None;
    }
    let (head, body) = request.into_parts();
    let is_transfer = head.method == Method::POST && !provider.scoped(key)?.is_listing(&head, &body);
    let mut request = Request::from_parts(head, body);
    let transfer = is_transfer.then(|| shared.routing.pending_fetches.begin_transfer(key));
    request.extensions_mut().insert(gate_of(shared, key));
    let relayed = AssertUnwindSafe(provider.serve_part(key, request)).catch_unwind();
    let mut response = match relayed.instrument(trace::span!("provider", %key)).await {
        Ok(Ok(response)) => response?,
        Ok(Err(error)) => {
            debug!(%key, %error, "cannot relay a request");
            if matches!(&error, ServeError::Failed(cause) if matches!(cause.downcast_ref(), Some(UpdateError::NotFound)))
            {
                let ttl = shared.context.config.not_found_ttl;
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

fn may_relay(shared: &Shared, key: &Key) -> bool {
    let routing = &shared.routing;
    let now = shared.context.uptime();
    let has_just_failed =
        routing.origins.backoff().cached_reply(now, key, Source::Origin, UpdateReason::Request).is_some();
    let was_not_found = routing.origins.backoff().suspended_until(now, key, Query::Relay).is_some();
    !shared.context.is_offline
        && !has_just_failed
        && !was_not_found
        && shared.disk.space.oversize(key).is_none()
        && routing.pending_fetches.table().has_room(key)
}
