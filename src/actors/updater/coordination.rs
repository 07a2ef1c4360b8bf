//! Coordinates a job with other nodes, so that the origin gets one request and no copy replaces newer data.

use futures::future::join_all;
use tracing::debug;

use super::Parts;
use crate::{
    core::{
        balancer::EvictionReason,
        registry::{HolderState, Versions},
        updater::fetch_plan::{Others, is_fetched},
    },
    key::{Key, NodeName},
    operations::{last_copy::LastCopyGuard, pull::pull_through},
    provider::UpdateError,
    request::progress_at_peer,
};

/// Yields to an older node that fetches the same key. Two nodes may both consider themselves the leader during a
/// membership change, while a forget spreads, or after holders lose a key. Both have claimed `Fetching`, so the younger
/// one soon sees the other. Only younger nodes yield, which rules out deadlock.
pub(super) async fn yield_to_older(parts: &Parts, key: &Key) {
    if parts.lookup.view.load().alive().count() <= 1 {
        return;
    }
    tokio::time::sleep(parts.context.config.profile.gossip_interval).await;
    let_others_finish(parts, key, Others::Elders).await;
}

/// Waits until a holder of `key` is connected or none is alive, for as long as a connection may be silent.
pub(super) async fn let_holders_reconnect(parts: &Parts, key: &Key) {
    let profile = &parts.context.config.profile;
    let reconnected = async {
        loop {
            let holders = parts.lookup.ready_holders(key);
            if holders.is_empty() || holders.iter().any(|holder| parts.peers.is_connected(holder)) {
                return;
            }
            tokio::time::sleep(profile.gossip_interval).await;
        }
    };
    let _ = tokio::time::timeout(profile.idle_timeout, reconnected).await;
}

/// Waits while `others` fetch `key` and no node has it: for as long as a client's request for the
/// key would, and longer while the fetch makes progress. Returns whether it waited.
pub(super) async fn let_others_finish(parts: &Parts, key: &Key, others: Others) -> bool {
    let is_fetched = || is_fetched(&parts.lookup.view.load(), &parts.lookup.live_holders(key), others);
    if !is_fetched() {
        return false;
    }
    let ended = async {
        while is_fetched() {
            tokio::time::sleep(parts.context.config.profile.gossip_interval).await;
        }
    };
    tokio::pin!(ended);
    let mut seen = None;
    while tokio::time::timeout(parts.context.config.request_timeout, &mut ended).await.is_err() {
        let bytes = progress_elsewhere(parts, key).await;
        if bytes == seen {
            debug!(%key, "another node's fetch has stalled; no longer waiting for it");
            break;
        }
        seen = bytes;
    }
    true
}

/// Returns how many bytes the other nodes that fetch `key` have received so far, as far as they answer. `None` if none
/// does.
async fn progress_elsewhere(parts: &Parts, key: &Key) -> Option<u64> {
    let holders = parts.lookup.live_holders(key).into_iter();
    let others = holders.filter(|(name, state)| *state == HolderState::Fetching && *name != parts.context.name);
    let asked = others.map(|(name, _)| async move { progress_at_peer(&parts.peers, key, &name).await });
    join_all(asked).await.into_iter().flatten().reduce(u64::saturating_add)
}

/// Returns whether all owners have got `key` while a stand-in's repair was queued.
pub(super) fn is_repaired_elsewhere(parts: &Parts, key: &Key) -> bool {
    let view = parts.lookup.view.load();
    let owners = parts.lookup.owners(&view, key);
    let ready = parts.lookup.ready_holders(key);
    // A single owner may be handing off the key before its departure is known here.
    owners.len() >= parts.lookup.policy.replicas(key).max(2)
        && owners.iter().all(|owner| *owner != parts.context.name && view.is_staying(owner) && ready.contains(owner))
}

/// Returns whether the copy that is about to be removed is needed after all: an owner has lost its own since the
/// removal was planned, or has found it damaged. An eviction spares only a last copy that may not go.
pub(super) async fn is_missed(parts: &Parts, key: &Key) -> bool {
    if parts.disk.integrity.is_damaged(key) {
        return false;
    }
    let eviction = parts.disk.eviction(key).filter(|_| parts.lookup.policy.pinned(key).is_none());
    if parts.disk.accepts() && eviction.is_none() {
        let view = parts.lookup.view.snapshot();
        return parts.lookup.ready_holders(key).len() < parts.lookup.live_owners(&view, key).len();
    }
    let is_last = !parts.lookup.live_holders(key).iter().any(|(_, state)| state.has_it());
    let Some((EvictionReason::LastCopy, until)) = eviction else { return is_last };
    let Parts { context, lookup, gossip, routing, .. } = parts;
    !LastCopyGuard { context, lookup, gossip, origins: &routing.origins }.may_remove(key, until).await
}

/// Returns whether the copy here is newer than those of all `peers`: another update may have brought it since a copy
/// from them was planned. What this node knows of them may be older than the plan, so it reads their ledgers before it
/// says yes.
///
/// # Errors
/// It seems newer, but a peer cannot confirm that. A copy might then bring back older data.
pub(super) async fn has_the_newest(parts: &Parts, key: &Key, peers: &[NodeName]) -> Result<bool, UpdateError> {
    let seems_newest = async || {
        let all = peers.iter().chain([&parts.context.name]).cloned().collect();
        let versions = parts.registry.versions(key.clone(), all).await;
        // A provider need not report versions.
        let are_known = |versions: &Versions| versions.copied.is_known();
        versions.is_ok_and(|versions| are_known(&versions) && versions.peers.first() == Some(&parts.context.name))
    };
    if peers.is_empty() || parts.disk.integrity.is_damaged(key) || !seems_newest().await {
        return Ok(false);
    }
    let are_current = join_all(peers.iter().map(|peer| pull_ledger(parts, peer))).await;
    match seems_newest().await {
        true if are_current.contains(&false) => {
            Err(UpdateError::Unavailable("cannot compare versions with an unreachable holder".into()))
        }
        is_newest => Ok(is_newest),
    }
}

/// Pulls the ledger of `peer`, through a relay if necessary. Returns whether it is current: a relay may be behind.
async fn pull_ledger(parts: &Parts, peer: &NodeName) -> bool {
    let is_current = pull_through(&parts.peers, &parts.ledgers, peer, peer).await.is_ok();
    if !is_current && let Some(relay) = parts.peers.find_relay(peer).await {
        let _ = pull_through(&parts.peers, &parts.ledgers, peer, &relay).await;
    }
    is_current
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{
            Arc,
            atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
        },
        time::Duration,
    };

    use async_trait::async_trait;
    use futures::{
        StreamExt,
        stream::{self, BoxStream},
    };
    use http::{Request, Response};

    use super::*;
    use crate::{
        net::wire::Ensured,
        node::{
            Node,
            fixtures::{config, nodes},
        },
        provider::{Body, Provider, ProviderError, ServeError, UpdateContext, UpdateError, UpdateReason},
    };

    const TIMEOUT: Duration = Duration::from_secs(30);

    /// An origin that sends a byte now and then until `ends` is set.
    #[derive(Default)]
    struct Origin {
        asks: AtomicUsize,
        sent: AtomicU64,
        ends: AtomicBool,
    }

    struct Slow {
        origin: Arc<Origin>,
        held: AtomicBool,
    }

    #[async_trait]
    impl Provider for Slow {
        async fn has(&self, _key: &Key) -> Result<bool, ProviderError> {
            Ok(self.held.load(Ordering::SeqCst))
        }

        fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
            stream::empty().boxed()
        }

        async fn update(&self, _key: &Key, context: UpdateContext) -> Result<(), UpdateError> {
            if context.peers().is_empty() {
                self.origin.asks.fetch_add(1, Ordering::SeqCst);
                while !self.origin.ends.load(Ordering::SeqCst) {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    self.origin.sent.fetch_add(1, Ordering::SeqCst);
                    context.note_progress(1);
                }
            }
            self.held.store(true, Ordering::SeqCst);
            Ok(())
        }

        async fn remove(&self, _key: &Key) -> Result<(), ProviderError> {
            Ok(())
        }

        async fn serve(&self, _key: &Key, _request: Request<Body>) -> Result<Response<Body>, ServeError> {
            Err(ServeError::NotHeld)
        }
    }

    async fn eventually(what: &str, condition: impl Fn() -> bool) {
        let holds = async {
            while !condition() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(TIMEOUT, holds).await.unwrap_or_else(|_| panic!("never happened: {what}"));
    }

    #[tokio::test]
    async fn a_node_does_not_ask_the_origin_while_another_fetches_the_key_however_long_that_takes() {
        let origin = Arc::new(Origin::default());
        let mut config = config(2);
        config.request_timeout = Duration::from_millis(300);
        config.update_timeout = Duration::from_secs(1);
        let nodes = nodes(config, [(); 2].map(|()| Slow { origin: origin.clone(), held: AtomicBool::default() })).await;
        let key = Key::new("k").unwrap();
        let fetch = |node: &Node| {
            let shared = node.shared().clone();
            let key = key.clone();
            let origin = crate::core::updater::OriginAccess::Cached;
            let reason = UpdateReason::Request;
            tokio::spawn(async move { shared.ports.updater.ensure(key, origin, reason).await.unwrap() })
        };
        let first = fetch(&nodes[0]);
        eventually("the other node knows the claim", || {
            origin.asks.load(Ordering::SeqCst) == 1
                && nodes[1].shared().lookup.holders(&key).iter().any(|(_, state)| *state == HolderState::Fetching)
        })
        .await;
        let second = fetch(&nodes[1]);
        let begun = origin.sent.load(Ordering::SeqCst);
        // Runs for several times as long as a request waits.
        eventually("many bytes have arrived", || origin.sent.load(Ordering::SeqCst) > begun + 100).await;
        assert_eq!(origin.asks.load(Ordering::SeqCst), 1);
        origin.ends.store(true, Ordering::SeqCst);
        for fetched in [first, second] {
            let ensured = tokio::time::timeout(TIMEOUT, fetched).await.unwrap().unwrap();
            assert!(matches!(ensured, Ensured::Ready(_)), "{ensured:?}");
        }
        assert_eq!(origin.asks.load(Ordering::SeqCst), 1);
        // A node waits as long for the update of a key that it holds.
        origin.ends.store(false, Ordering::SeqCst);
        let begun = origin.sent.load(Ordering::SeqCst);
        let ends = async {
            eventually("many bytes have arrived", || origin.sent.load(Ordering::SeqCst) > begun + 100).await;
            origin.ends.store(true, Ordering::SeqCst);
        };
        let client = nodes[0].client();
        let (updated, ()) = tokio::join!(client.update(&key), ends);
        assert!(updated.unwrap().iter().all(|replica| replica.error.is_none()));
    }
}
