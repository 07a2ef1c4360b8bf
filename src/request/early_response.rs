//! Responds to a request while its key is still being fetched, if the provider's [`MissPolicy`] allows it.
//!
//! ```text
//!   Part:  the fetching node reports that its update is readable --> the request is served from there
//!          a repository needs no running update: its leader relays the request, and the fetch waits for that
//!   Begin: the response begins here; its rest is what the request waits for
//! ```
//!
//! Routing continues throughout, and the first response wins.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use http::{Request, Response, Version, header};
use tokio::{
    sync::{oneshot, watch},
    time::timeout,
};
use tokio_util::sync::DropGuard;
use tracing::debug;

use super::{
    fetch_on_miss::{fetching, whom_to_ask},
    partial::{EARLY_DELAY, ask_part},
    policy::is_prefetch,
    restart::restartable,
    route::{Router, Waiting},
};
use crate::{
    key::{Key, NodeName},
    net::wire::{Rejection, calls::Progress},
    provider::{Body, CacheOutcome, MissPolicy, PendingResponse, ServedBy},
    route_error::RouteError,
    runtime::{Shared, peers::Peers},
};

/// The same as [`EARLY_DELAY`] for a range, which the fetching node may request by itself if the origin is slow.
const RANGE_DELAY: Duration = Duration::from_millis(100);
/// The delay doubles up to this limit while the fetching node is unreachable or refuses.
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// The timeout of a query for an update's progress.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(1);

type Routed = Result<Response<Body>, RouteError>;

/// Routes a request, and responds early if it has to wait for a fetch.
pub(super) async fn send(shared: &Arc<Shared>, key: &Key, mut router: Router) -> Routed {
    let (notify, waiting) = oneshot::channel();
    router.notify_on_wait = Some(notify);
    respond(shared, key, router.run(), waiting).await
}

/// Returns the result of `routing`, or an early response. `waits` fires when the request starts to wait for a fetch.
async fn respond(
    shared: &Arc<Shared>,
    key: &Key,
    mut routing: BoxFuture<'static, Routed>,
    waits: oneshot::Receiver<Waiting>,
) -> Routed {
    let Waiting { policy, request, readable, head_start } = tokio::select! {
        biased;
        routed = &mut routing => return routed,
        Ok(waiting) = waits => waiting,
    };
    if matches!(policy, MissPolicy::Part { .. } | MissPolicy::PartOrBegin) {
        let shared = shared.clone();
        let key = key.clone();
        let request = request.clone();
        routing = Box::pin(async move {
            tokio::select! {
                biased;
                routed = routing => routed,
                response = part(&shared, &key, &request, readable, head_start) => Ok(response),
            }
        });
    }
    if !matches!(policy, MissPolicy::Begin | MissPolicy::PartOrBegin) {
        return routing.await;
    }
    match timeout(EARLY_DELAY, &mut routing).await {
        Ok(routed) => routed,
        Err(_) => begin(shared, key, &request, routing).await,
    }
}

/// Lets the provider start a response that continues with the result of `routing`.
async fn begin(
    shared: &Arc<Shared>,
    key: &Key,
    request: &Request<Bytes>,
    routing: BoxFuture<'static, Routed>,
) -> Routed {
    let Some(provider) = &shared.context.provider else { return routing.await };
    let asker = shared.clone();
    let asked = key.clone();
    let pending = PendingResponse::new(routing, move || {
        let shared = asker.clone();
        let key = asked.clone();
        async move { progress_at(&shared, &key, &fetching(&shared, &key)?).await }.boxed()
    });
    match provider.begin_response(key, request, pending) {
        Ok(mut response) => {
            debug!(%key, "responding before the fetch has finished");
            response
                .extensions_mut()
                .insert(ServedBy { node: shared.context.name.clone(), outcome: CacheOutcome::Miss });
            Ok(response)
        }
        Err(mut pending) => pending.response().await,
    }
}

/// Waits for a response from a running update, or a relayed one. The fetch starts when `head_start` is dropped.
async fn part(
    shared: &Arc<Shared>,
    key: &Key,
    request: &Request<Bytes>,
    mut readable: watch::Receiver<Option<NodeName>>,
    mut head_start: Option<DropGuard>,
) -> Response<Body> {
    let is_repository = shared.context.provider.as_ref().is_some_and(|provider| provider.scoped(key).is_some());
    let mut delay = if request.headers().contains_key(header::RANGE) { RANGE_DELAY } else { EARLY_DELAY };
    loop {
        let node = tokio::select! {
            biased;
            () = std::future::ready(()), if head_start.is_some() => whom_to_ask(shared, key),
            Ok(()) = readable.changed() => readable.borrow().clone(),
            () = tokio::time::sleep(delay) => if is_repository { whom_to_ask(shared, key) } else { fetching(shared, key) },
        };
        let _head_start = head_start.take();
        let Some(node) = node else { continue };
        match ask_part(shared, key, &node, request).await {
            Ok(response) if needs_length(request) && !response.headers().contains_key(header::CONTENT_LENGTH) => break,
            Ok(mut response) => {
                debug!(%key, %node, "served before its fetch has ended");
                response.extensions_mut().insert(ServedBy { node, outcome: CacheOutcome::Miss });
                return restartable(shared, key, request, response);
            }
            // It has declined, and would do so again.
            Err(Some(Rejection::Malformed(_))) => break,
            Err(_) => {}
        }
        delay = (2 * delay).min(BACKOFF_MAX);
    }
    std::future::pending().await
}

/// Returns whether `request` has to wait for the end of a download of unknown length. An HTTP/1.0 client would take an aborted
/// response for a complete one. A prefetch relies on `Cache-Status`, and only the end shows whether such a download fits.
fn needs_length(request: &Request<Bytes>) -> bool {
    request.version() == Version::HTTP_10 || is_prefetch(request.headers())
}

/// Returns the bytes that the update of `key` on `node` has received, if one is running.
async fn progress_at(shared: &Arc<Shared>, key: &Key, node: &NodeName) -> Option<u64> {
    if *node == shared.context.name {
        return shared.routing.running_updates.progress(key);
    }
    progress_at_peer(&shared.peers, key, node).await
}

/// Queries a peer for the progress of its update of `key`.
pub(crate) async fn progress_at_peer(peers: &Peers, key: &Key, node: &NodeName) -> Option<u64> {
    let asked = async {
        let peer = peers.peer(node).await.ok()?;
        peer.call(Progress { key: key.clone() }, PROGRESS_TIMEOUT).await.ok()?
    };
    timeout(PROGRESS_TIMEOUT, asked).await.ok().flatten()
}
