//! Relays a request through another member when the holder is not directly reachable.
//!
//! ```text
//!   X --x-- H      the link is cut; gossip takes other links, so X knows that H is alive and has the key
//!    \     /
//!     - M -        X asks M to pass the request on; M streams the answer back
//! ```
//!
//! A relay forwards a request once, and only to the named holder, so there are no loops. A message that is not
//! idempotent goes to a second relay only after a refusal which proves that H has not handled it. After any other failure on either
//! hop, its outcome is unknown.

use std::sync::Arc;

use http::{Request, Response};
use http_body_util::BodyExt;
use tracing::debug;

use super::{
    failure::Failure,
    holders::{ranked, until_reachable},
};
use crate::{
    key::{Key, NodeName},
    net::{
        DialError, ExchangeError,
        wire::{Purpose, Rejection},
    },
    provider::{Body, Spooled},
    runtime::Shared,
};

/// The relays that one attempt tries in turn.
const RELAYS_MAX: usize = 2;

/// Sends `request`, whose body is small or spooled, to `holder` through another member. `why` is the error of the direct
/// connection.
pub(super) async fn relay(
    shared: &Arc<Shared>,
    holder: &NodeName,
    key: &Key,
    purpose: &Purpose,
    request: Request<Body>,
    why: &DialError,
    may_repeat: bool,
) -> Result<Response<Body>, Failure> {
    let (parts, body) = request.into_parts();
    let body = match parts.extensions.get::<Spooled>() {
        Some(spooled) => spooled.outline.clone(),
        None => body.collect().await.map_err(|error| Failure::Request(error.to_string()))?.to_bytes(),
    };
    let kept = Request::from_parts(parts, body);
    // A request that must not be retried uses only a relay that is connected to the holder.
    let relays =
        if may_repeat { relays(shared, holder).await } else { Vec::from_iter(shared.peers.find_relay(holder).await) };
    for name in relays.into_iter().take(RELAYS_MAX) {
        let Ok(peer) = shared.peers.peer(&name).await else { continue };
        // The relay's connection to a node that has stopped may still look open.
        if !may_repeat && !shared.lookup.view.load().is_staying(holder) {
            break;
        }
        let request = Spooled::restore(kept.clone());
        let answer = tokio::select! {
            answer = shared.peers.exchange(&peer, key, purpose.through(holder.clone()), request) => answer,
            // The direct link is back, and the relay may have died.
            _ = until_reachable(shared, key, std::slice::from_ref(holder)), if may_repeat => break,
        };
        match answer {
            Ok(response) => {
                debug!(%key, %holder, relay = %name, "relayed through another member");
                return Ok(response);
            }
            Err(ExchangeError::Refused(
                Rejection::NotForwarded(_) | Rejection::Overloaded | Rejection::Busy { .. },
            )) => {}
            Err(ExchangeError::Refused(Rejection::Unreachable(_)) | ExchangeError::Call(_)) if may_repeat => {}
            Err(refused) => return Err(refused.into()),
        }
    }
    Err(Failure::NotSent(Spooled::restore(kept).into_body(), why.to_string()))
}

/// Returns the members that may relay to `target`, best first.
pub(super) async fn relays(shared: &Shared, target: &NodeName) -> Vec<NodeName> {
    let mut relays = ranked(shared, shared.peers.possible_relays(target));
    if relays.len() > 1
        && let Some(confirmed) = shared.peers.find_relay(target).await
    {
        relays.sort_by_key(|relay| *relay != confirmed);
    }
    relays
}

/// Forwards a peer's request to `holder`.
///
/// # Errors
/// The holder's rejection, [`Rejection::NotForwarded`], or [`Rejection::Unreachable`] once the holder may have got the request.
pub(crate) async fn pass_on(
    shared: &Arc<Shared>,
    holder: &NodeName,
    key: &Key,
    purpose: Purpose,
    request: Request<Body>,
) -> Result<Response<Body>, Rejection> {
    let peer = shared.peers.peer(holder).await.map_err(|error| Rejection::NotForwarded(error.to_string()))?;
    shared.peers.exchange(&peer, key, purpose, request).await.map_err(|error| match error {
        ExchangeError::Refused(refusal) => refusal,
        other => Rejection::Unreachable(other.to_string()),
    })
}
