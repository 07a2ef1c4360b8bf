//! Requests that an update sends to the nodes it copies from.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
};

use async_trait::async_trait;
use http::{Request, Response};

use crate::{
    core::{registry::HolderState, router::CopyRateLimiter},
    key::{Key, NodeName},
    net::{
        ExchangeError,
        wire::{Purpose, Rejection},
    },
    provider::{self, Body, BoxError, PeerFetch, UpdateReason},
    runtime::{Context, batched_exports::BatchedExport, lookup::Lookup, peers::Peers, routing::Routing},
    util::body::ThrottledBody,
};

/// Returns the other nodes from which `key` can be copied, best first.
pub(crate) fn ranked_sources(context: &Context, lookup: &Lookup, routing: &Routing, key: &Key) -> Vec<NodeName> {
    let holders = lookup.live_holders(key).into_iter();
    let ready = holders.filter(|(name, state)| *state == HolderState::Ready && *name != context.name);
    let names = ready.map(|(name, _)| name).collect();
    routing.peer_stats.load().ranked(names, context.uptime(), |name| lookup.is_near(name))
}

/// The peers that replied that they do not hold the key, which a provider's error does not reveal. Clones share the
/// set.
#[derive(Debug, Clone, Default)]
pub(crate) struct NotHeld(Arc<Mutex<BTreeSet<NodeName>>>);

impl NotHeld {
    /// Returns whether `peers` is not empty and all of them replied so.
    pub(crate) fn includes_all(&self, peers: &[NodeName]) -> bool {
        let said = self.0.lock().expect("no panic under this lock");
        !peers.is_empty() && peers.iter().all(|peer| said.contains(peer))
    }

    fn note(&self, peer: &NodeName) {
        self.0.lock().expect("no panic under this lock").insert(peer.clone());
    }
}

/// Requests that an update sends to the nodes it copies from.
pub(crate) struct PeerClient {
    context: Arc<Context>,
    peers: Arc<Peers>,
    copy_rate: Arc<CopyRateLimiter>,
    reason: UpdateReason,
    not_held: NotHeld,
    /// A response that has arrived before its request.
    batched: Option<BatchedExport>,
}

impl PeerClient {
    pub(crate) fn new(
        context: &Arc<Context>,
        peers: &Arc<Peers>,
        routing: &Routing,
        reason: UpdateReason,
        not_held: NotHeld,
        batched: Option<BatchedExport>,
    ) -> Self {
        let copy_rate = routing.copy_rate.clone();
        Self { context: context.clone(), peers: peers.clone(), copy_rate, reason, not_held, batched }
    }
}

#[async_trait]
impl PeerFetch for PeerClient {
    async fn fetch(&self, peer: &NodeName, key: &Key, request: Request<Body>) -> Result<Response<Body>, BoxError> {
        if let Some(response) = self.batched.as_ref().and_then(|batched| batched.respond(peer, key, &request)) {
            return Ok(response);
        }
        let (connected, purpose) = match self.peers.peer(peer).await {
            Ok(connected) => (connected, Purpose::Export),
            Err(error) => {
                let relay = self.peers.find_relay(peer).await.ok_or(error)?;
                (self.peers.peer(&relay).await?, Purpose::Export.through(peer.clone()))
            }
        };
        let timeout = self.context.config.request_timeout;
        let answer = tokio::time::timeout(timeout, self.peers.exchange(&connected, key, purpose, request)).await;
        let answer = answer.map_err(|_| Rejection::Failed(format!("timed out after {timeout:?}")))?;
        if matches!(answer, Err(ExchangeError::Refused(Rejection::NotHeld))) {
            self.not_held.note(peer);
        }
        let answer = answer?;
        Ok(match self.reason {
            UpdateReason::Repair | UpdateReason::Rebalance => {
                let rate = self.copy_rate.clone();
                let began = self.context.began();
                let limiter = move |bytes| rate.take(began.elapsed(), bytes);
                answer.map(|body| provider::body(ThrottledBody::new(body, usize::MAX, limiter)))
            }
            UpdateReason::Request | UpdateReason::Refresh => answer,
        })
    }
}
