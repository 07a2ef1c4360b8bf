//! Sends one attempt to one node, and records the node's latency and failures.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use http::{Request, Response};
use tokio::time::Instant;

use super::{
    correct_claim::correct_claim, failure::Failure, local::serve_local, policy::Target, relay::relay,
    stall_probe::probing,
};
use crate::{
    core::router::PeerHealth,
    key::{Key, NodeName},
    provider::{self, Body},
    route_error::AttemptError,
    runtime::Shared,
};

pub(super) type AttemptResult = Result<Response<Body>, Failure>;

/// Sends a request to the local provider, and corrects this node's claim if the data is missing or damaged.
pub(super) async fn attempt_here(
    shared: &Arc<Shared>,
    key: &Key,
    target: Target,
    request: Request<Body>,
) -> AttemptResult {
    let outcome = serve_local(shared, key, &target.purpose(), request).await;
    if let Err(rejection) = &outcome {
        correct_claim(shared, key, rejection).await;
    }
    outcome.map_err(Failure::from)
}

/// Sends a request to `node`. A message may be relayed. With `may_repeat`, any request may be, and is abandoned as soon as the node is
/// known to be dead.
pub(super) async fn attempt_at(
    shared: &Arc<Shared>,
    node: &NodeName,
    key: &Key,
    target: Target,
    request: Request<Body>,
    may_repeat: bool,
) -> AttemptResult {
    if *node == shared.context.name {
        return attempt_here(shared, key, target, request).await;
    }
    let purpose = target.purpose();
    let is_timed = target == Target::Provider;
    let health = shared.routing.peer_stats.load().health(node).cloned().unwrap_or_default();
    let started = Instant::now();
    let mut guard = Unanswered { shared, health: &health, started, answered: !is_timed };
    let in_flight = health.begin();
    let relayed = AtomicBool::new(false);
    let reached = AtomicBool::new(false);
    let asked = async {
        let is_message = target == Target::Handler;
        let peer = if is_message { shared.peers.peer_unless_cut(node).await } else { shared.peers.peer(node).await };
        match peer {
            Ok(peer) => {
                reached.store(true, Ordering::Relaxed);
                let answer = shared.peers.exchange(&peer, key, purpose, request);
                probing(shared, key, node, answer).await.map_err(Failure::from)
            }
            Err(error) if may_repeat || is_message => {
                // Even if the relay succeeds, prefer directly reachable holders from now on.
                health.failed(shared.context.uptime());
                relayed.store(true, Ordering::Relaxed);
                relay(shared, node, key, &purpose, request, &error, may_repeat).await
            }
            Err(error) => Err(Failure::NotSent(request.into_body(), error.to_string())),
        }
    };
    // A node that looks dead from here may be reachable for the peer that named it.
    let seems_alive = shared.lookup.view.load().is_alive(node);
    let outcome = tokio::select! {
        outcome = asked => outcome,
        // The connection would time out much later.
        _ = shared.lookup.view.wait_for(|view| !view.is_alive(node)), if may_repeat && seems_alive => {
            let why = "it died".to_owned();
            if reached.load(Ordering::Relaxed) {
                Err(Failure::Node(AttemptError::Unreachable(why)))
            } else {
                Err(Failure::NotSent(provider::empty(), why))
            }
        }
    };
    guard.answered = true;
    drop(in_flight);
    match &outcome {
        _ if relayed.into_inner() => {}
        Ok(_) if !is_timed => health.answered(),
        Ok(_) => health.succeeded(started.elapsed()),
        Err(Failure::Node(AttemptError::Unreachable(_)) | Failure::NotSent(..)) => {
            health.failed(shared.context.uptime())
        }
        Err(_) => {}
    }
    outcome
}

/// Counts a cancelled attempt against the holder if it was unusually slow.
struct Unanswered<'a> {
    shared: &'a Shared,
    health: &'a PeerHealth,
    started: Instant,
    answered: bool,
}

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        if !self.answered {
            let unusual = self.shared.context.config.profile.hedge_after;
            self.health.given_up(self.shared.context.uptime(), self.started.elapsed(), unusual);
        }
    }
}
