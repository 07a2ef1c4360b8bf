//! Responds to a request while its key is still being fetched, if the provider's [`MissPolicy`] allows it.
//!
//! ```text
//!   the request waits --a moment--> Part:  the node that fetches is asked, again and again, until it can answer
//!                                   Begin: the response begins here; its rest is what the request waits for
//! ```
//!
//! The initial delay lets a quick fetch respond normally, and a quick error keep its status. Routing continues
//! throughout, and the first response wins.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use http::{Request, Response, header};
use tokio::{sync::oneshot, time::timeout};
use tracing::debug;

use super::{
    fetch_on_miss::fetching,
    local::serve_part,
    prebuffer::prebuffer,
    resume::Resumable,
    route::{Router, Waiting, refetch},
};
use crate::{
    key::{Key, NodeName},
    net::wire::{Purpose, calls::Progress},
    provider::{
        self, Body, MissPolicy, PendingResponse,
        served_by::{Found, ServedBy},
    },
    route_error::RouteError,
    runtime::{Shared, peers::Peers},
};

/// The delay before an early response is attempted.
const EARLY_DELAY: Duration = Duration::from_millis(500);
/// The delay before asking for a complete download. A fetch that ends sooner costs no further request.
const VERIFIED_DELAY: Duration = Duration::from_millis(10);
/// The exponential backoff between requests to a fetching node that is unreachable or has no data yet.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// A range needs only a part of the fetch, so its first attempts come sooner and at this interval.
const RANGE_INTERVAL: Duration = Duration::from_millis(25);
const RANGE_ATTEMPTS: usize = 40;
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
    let Waiting { policy, request } = tokio::select! {
        biased;
        routed = &mut routing => return routed,
        Ok(waiting) = waits => waiting,
    };
    tokio::select! {
        biased;
        routed = &mut routing => return routed,
        () = tokio::time::sleep(if is_range(&request) { RANGE_INTERVAL } else { EARLY_DELAY }) => {}
        response = verified(shared, key, &request), if policy == (MissPolicy::Part { on: false }) => return Ok(response),
    }
    match policy {
        MissPolicy::Wait | MissPolicy::WaitOn => routing.await,
        MissPolicy::Part { .. } => tokio::select! {
            biased;
            routed = &mut routing => routed,
            response = part(shared, key, &request) => Ok(response),
        },
        MissPolicy::Begin => begin(shared, key, &request, routing).await,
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
    let (asker, asked) = (shared.clone(), key.clone());
    let pending = PendingResponse::new(routing, move || {
        let (shared, key) = (asker.clone(), asked.clone());
        async move { progress_at(&shared, &key, &fetching(&shared, &key)?).await }.boxed()
    });
    match provider.begin_response(key, request, pending) {
        Ok(mut response) => {
            debug!(%key, "responding before the fetch has finished");
            response.extensions_mut().insert(ServedBy { node: shared.context.name.clone(), found: Found::Fetched });
            Ok(response)
        }
        Err(mut pending) => pending.response().await,
    }
}

/// Polls the fetching node until it responds.
async fn part(shared: &Arc<Shared>, key: &Key, request: &Request<Bytes>) -> Response<Body> {
    let quick_attempts = if is_range(request) { RANGE_ATTEMPTS } else { 0 };
    let mut pauses = std::iter::repeat_n(RANGE_INTERVAL, quick_attempts).chain(pauses());
    loop {
        if let Some(response) = try_part(shared, key, request, request).await {
            return response;
        }
        tokio::time::sleep(pauses.next().unwrap_or(BACKOFF_MAX)).await;
    }
}

fn is_range(request: &Request<Bytes>) -> bool {
    request.headers().contains_key(header::RANGE)
}

fn pauses() -> impl Iterator<Item = Duration> {
    std::iter::successors(Some(BACKOFF_MIN), |pause| Some((*pause * 2).min(BACKOFF_MAX)))
}

/// Waits for a download that is complete, and that only a slow disk still delays.
async fn verified(shared: &Arc<Shared>, key: &Key, request: &Request<Bytes>) -> Response<Body> {
    let mut pause = VERIFIED_DELAY;
    loop {
        tokio::time::sleep(pause).await;
        let mut marked = request.clone();
        marked.headers_mut().insert(provider::VERIFIED, http::HeaderValue::from_static("?1"));
        if let Some(response) = Box::pin(try_part(shared, key, request, &marked)).await {
            return response;
        }
        pause *= 2;
    }
}

/// Sends `sent` to the fetching node on behalf of `request`.
async fn try_part(
    shared: &Arc<Shared>,
    key: &Key,
    request: &Request<Bytes>,
    sent: &Request<Bytes>,
) -> Option<Response<Body>> {
    let node = fetching(shared, key)?;
    let response = part_of(shared, key, &node, sent).await?;
    debug!(%key, %node, "served from a running update");
    let refetch = refetch(shared.clone(), key.clone(), node.clone());
    // A stall probe would be useless, because no other node has the key. A cut link ends the response at the idle timeout.
    let mut response = Resumable::wrap(parts_of(request), response, refetch, None);
    response.extensions_mut().insert(ServedBy { node, found: Found::Fetched });
    Some(response)
}

async fn part_of(shared: &Arc<Shared>, key: &Key, node: &NodeName, request: &Request<Bytes>) -> Option<Response<Body>> {
    let request = request.clone().map(provider::full);
    if *node == shared.context.name {
        return serve_part(shared, key, request).await.ok();
    }
    let peer = shared.peers.peer(node).await.ok()?;
    match shared.peers.exchange(&peer, key, Purpose::Part, request).await {
        Ok(response) => prebuffer(response, &shared.context.limits, std::future::ready(false)).await.ok(),
        Err(error) => {
            debug!(%key, %node, %error, "no partial data yet");
            None
        }
    }
}

fn parts_of(request: &Request<Bytes>) -> http::request::Parts {
    request.clone().into_parts().0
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_has_no_answer_yet_is_asked_less_and_less_often() {
        let seconds: Vec<f64> = pauses().take(6).map(|pause| pause.as_secs_f64()).collect();
        assert_eq!(seconds, [0.5, 1.0, 2.0, 4.0, 5.0, 5.0]);
    }
}
