//! The response to a request whose key is still being fetched, where its provider can do better
//! than wait ([`MissPolicy`]).
//!
//! ```text
//!   the request waits --a moment--> Part:  the node that fetches is asked, again and again, until it can answer
//!                                   Begin: the response begins here; its rest is what the request waits for
//! ```
//!
//! The moment is for keys that are fetched quickly: nothing changes for them, and an error keeps
//! its status. What must hold: the request itself goes on unchanged, and the first response from
//! either is the answer.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, future::BoxFuture};
use http::{Request, Response};
use tokio::{sync::oneshot, time::timeout};
use tracing::debug;

use super::{
    fetch_on_miss::fetching,
    local::serve_part,
    prebuffer::prebuffer,
    resume::Resumable,
    route::{Waiting, refetch},
    served_by::{Found, ServedBy},
};
use crate::{
    key::{Key, NodeName},
    net::wire::{Purpose, calls::Progress},
    provider::{self, Body, MissPolicy, PendingResponse},
    route_error::RouteError,
    runtime::{Shared, peers::Peers},
};

/// How long a request waits before anything else is tried.
const EARLY_DELAY: Duration = Duration::from_millis(500);
/// Pause before the request asks the fetching node again, if that node had no answer or cannot be
/// reached. The pause doubles each time, up to the longest.
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// How long a node has to report how far its update is.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(1);

type Routed = Result<Response<Body>, RouteError>;

/// The response of `routing`, a request for `key`, or an earlier one. `waits` gets a message when
/// the request waits for a fetch.
pub(super) async fn respond(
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
        () = tokio::time::sleep(EARLY_DELAY) => {}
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

/// The provider's beginning of a response, which continues with that of `routing`.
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
            debug!(%key, "the response begins before the key is here");
            response.extensions_mut().insert(ServedBy { node: shared.context.name.clone(), found: Found::Fetched });
            Ok(response)
        }
        Err(mut pending) => pending.response().await,
    }
}

/// Asks the node that fetches the key until it answers.
async fn part(shared: &Arc<Shared>, key: &Key, request: &Request<Bytes>) -> Response<Body> {
    let mut pauses = pauses();
    loop {
        if let Some(node) = fetching(shared, key)
            && let Some(response) = part_of(shared, key, &node, request).await
        {
            debug!(%key, %node, "answered from what an update has received so far");
            let refetch = refetch(shared.clone(), key.clone(), node.clone());
            // No other node has it, so the sender is not watched: on a cut link, the response ends
            // after the idle timeout.
            let mut response = Resumable::wrap(parts_of(request), response, refetch, None);
            response.extensions_mut().insert(ServedBy { node, found: Found::Fetched });
            return response;
        }
        tokio::time::sleep(pauses.next().unwrap_or(BACKOFF_MAX)).await;
    }
}

fn pauses() -> impl Iterator<Item = Duration> {
    std::iter::successors(Some(BACKOFF_MIN), |pause| Some((*pause * 2).min(BACKOFF_MAX)))
}

async fn part_of(shared: &Arc<Shared>, key: &Key, node: &NodeName, request: &Request<Bytes>) -> Option<Response<Body>> {
    let request = request.clone().map(provider::full);
    if *node == shared.context.name {
        return serve_part(shared, key, request).await.ok();
    }
    let peer = shared.peers.peer(node).await.ok()?;
    match peer.exchange(key, Purpose::Part, request).await {
        Ok(response) => prebuffer(response, &shared.context.limits, std::future::ready(false)).await.ok(),
        Err(error) => {
            debug!(%key, %node, %error, "no part of it yet");
            None
        }
    }
}

fn parts_of(request: &Request<Bytes>) -> http::request::Parts {
    request.clone().into_parts().0
}

/// How many bytes the update of `key` on `node` has received so far, if one runs there and `node`
/// answers.
async fn progress_at(shared: &Arc<Shared>, key: &Key, node: &NodeName) -> Option<u64> {
    if *node == shared.context.name {
        return shared.routing.running_updates.progress(key);
    }
    progress_at_peer(&shared.peers, key, node).await
}

/// The same of a peer.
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
