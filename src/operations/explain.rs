//! Explains the placement of a key, with a report from each node that is involved.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures::{FutureExt, future::BoxFuture};
use serde::{Deserialize, Serialize};

use crate::{
    core::{balancer::PlannedAction, membership::MemberState, registry::HoldingState},
    key::{Key, NodeName, Zone},
    net::{
        CallError,
        wire::{
            calls::Explain,
            reports::{Holding, KeyReport},
        },
    },
    provider::Description,
    runtime::{Received, Shared},
};

/// The timeout for another node's report.
const TIMEOUT: Duration = Duration::from_secs(3);
/// Shorter than [`TIMEOUT`], so that a report without a description still arrives in time.
const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The placement of a key, its reasons, and the planned actions.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Explanation {
    /// The key.
    pub key: Key,
    /// The required number of replicas.
    pub replicas: usize,
    /// The rule that sets it: `pinned`, `prefix` or `default`.
    pub replicas_from: &'static str,
    /// How many of them are extra replicas of a hot key.
    pub extra: usize,
    /// The walk around the ring, as this node sees it, until there are enough owners. With zones, the other holders
    /// follow.
    pub places: Vec<RingStep>,
    /// Reports of the owners, of other nodes that are involved with the key, and of the node that
    /// was asked, by name.
    pub nodes: Vec<NodeReport>,
    /// Live nodes that did not respond.
    pub silent: Vec<Unanswered>,
}

/// A node on the key's walk around the ring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct RingStep {
    /// The node.
    pub node: NodeName,
    /// Its zone, if it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<Zone>,
    /// Whether the node is an owner rather than skipped.
    pub owner: bool,
    /// The reason.
    pub why: String,
}

/// What one node reports about itself and a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NodeReport {
    /// The node.
    pub node: NodeName,
    /// What it claims.
    pub state: Option<HoldingState>,
    /// The provider's description of the local copy, if any.
    pub data: Option<Description>,
    /// Milliseconds until the next background refresh is due, if there is a policy. An idle key may skip it.
    pub refresh_in_ms: Option<u64>,
    /// What it is about to do.
    pub intention: PlannedAction,
    /// The fingerprint of the node's ring. It differs between nodes that know different members.
    pub ring: u64,
}

impl From<KeyReport> for NodeReport {
    fn from(KeyReport { node, state, data, refresh_in_ms, intention, ring }: KeyReport) -> Self {
        let state = state.map(|state| match state {
            Holding::Fetching => HoldingState::Fetching,
            Holding::Ready => HoldingState::Ready,
            Holding::Failed => HoldingState::Failed,
        });
        Self { node, state, data: data.map(Into::into), refresh_in_ms, intention: intention.into(), ring }
    }
}

impl From<NodeReport> for KeyReport {
    fn from(NodeReport { node, state, data, refresh_in_ms, intention, ring }: NodeReport) -> Self {
        let state = state.map(|state| match state {
            HoldingState::Fetching => Holding::Fetching,
            HoldingState::Ready | HoldingState::Stale => Holding::Ready,
            HoldingState::Failed => Holding::Failed,
        });
        Self { node, state, data: data.map(Into::into), refresh_in_ms, intention: intention.into(), ring }
    }
}

/// A node that did not respond.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Unanswered {
    /// The node.
    pub node: NodeName,
    /// The reason.
    pub reason: String,
}

/// Asks all nodes that are involved with `key`. Cancel safe.
pub(crate) fn explain<'a>(shared: &'a Arc<Shared>, key: &'a Key) -> BoxFuture<'a, Explanation> {
    Box::pin(async move {
        let places = places(shared, key);
        let view = shared.lookup.view.snapshot();
        let replicas = shared.lookup.replicas(&view, key);
        let usual = shared.lookup.policy.replicas(key);
        let mut concerned: Vec<NodeName> = places.iter().map(|place| place.node.clone()).collect();
        concerned.extend(shared.lookup.live_holders(key).into_iter().map(|(name, _)| name));
        concerned.push(shared.context.name.clone());
        concerned.retain(|name| view.is_alive(name) || *name == shared.context.name);
        concerned.sort();
        concerned.dedup();
        let asked = concerned.into_iter().map(|node| async {
            let reply = if node == shared.context.name {
                local_report(shared, key).await
            } else {
                ask(shared, &node, key).await
            };
            reply.map_err(|reason| Unanswered { node, reason })
        });
        let mut nodes = Vec::new();
        let mut silent = Vec::new();
        for reply in futures::future::join_all(asked).await {
            match reply {
                Ok(report) => nodes.push(report),
                Err(unknown) => silent.push(unknown),
            }
        }
        let replicas_from = if shared.lookup.policy.pinned(key).is_some() {
            "pinned"
        } else if shared.lookup.policy.has_prefix(key) {
            "prefix"
        } else {
            "default"
        };
        let extra = replicas.saturating_sub(usual);
        Explanation { key: key.clone(), replicas, replicas_from, extra, places, nodes, silent }
    })
}

fn places(shared: &Shared, key: &Key) -> Vec<RingStep> {
    let view = shared.lookup.view.snapshot();
    let owners = shared.lookup.owners(&view, key);
    let replicas = shared.lookup.replicas(&view, key);
    let mut places = Vec::new();
    let mut met = 0;
    let holders = shared.lookup.ready_holders(key);
    let step = |name: &NodeName, owner, why: &str| RingStep {
        node: name.clone(),
        zone: view.zone_of(name).cloned(),
        owner,
        why: why.to_owned(),
    };
    for name in view.ring().walk(key) {
        if met == replicas {
            if view.ring().has_zones() && holders.contains(name) {
                places.push(step(name, false, "holds an extra copy, which can be evicted"));
            }
            continue;
        }
        let owner = owners.contains(name);
        met += usize::from(owner);
        let why = match view.member(name).map(|member| member.state) {
            _ if !owner && (!view.is_full(name) || holders.contains(name)) => "its zone already has a replica",
            _ if !owner => "full: accepts no new keys and does not hold this one",
            Some(MemberState::Dead) if view.brake().is_some() => "dead in a mass failure: keeps its place",
            Some(MemberState::Dead) => "recently dead: keeps its place until the repair delay ends",
            _ if view.is_full(name) => "next on the ring; full, but holds the key",
            _ if view.ring().has_zones() => "next on the ring in its zone",
            _ => "next on the ring",
        };
        places.push(step(name, owner, why));
    }
    places
}

async fn ask(shared: &Arc<Shared>, node: &NodeName, key: &Key) -> Result<NodeReport, String> {
    let asked = async { shared.peers.peer(node).await?.call(Explain { key: key.clone() }, TIMEOUT).await };
    asked.await.map(|report| NodeReport::from(*report)).map_err(|error: CallError| error.to_string())
}

/// Returns the size of `key`, if a holder reports it.
pub(crate) async fn size(shared: &Arc<Shared>, key: &Key) -> Option<u64> {
    let holders = shared.lookup.ready_holders(key);
    if holders.contains(&shared.context.name) {
        return describe(shared, key).await?.bytes;
    }
    ask(shared, holders.first()?, key).await.ok()?.data?.bytes
}

/// Builds this node's report about `key`.
///
/// # Errors
/// The node is stopping.
pub(crate) async fn local_report(shared: &Arc<Shared>, key: &Key) -> Result<NodeReport, String> {
    let intention = shared.ports.balancer.explain(key.clone()).await.map_err(|gone| gone.to_string())?;
    let state = shared.lookup.own_claim(key).map(HoldingState::from);
    let intention = with_failure(shared, key, state, intention);
    let intention = with_progress(shared, key, intention);
    // The refresher does not run if no policy is set.
    let due = shared.ports.refresher.due(key.clone()).await;
    let due = due.ok().flatten().filter(|_| shared.context.present.borrow().refresh_policy(key).is_some());
    Ok(NodeReport {
        node: shared.context.name.clone(),
        state,
        data: describe(shared, key).await,
        refresh_in_ms: due.and_then(|due| u64::try_from(due.as_millis()).ok()),
        intention,
        ring: shared.lookup.view.load().ring().fingerprint(),
    })
}

/// Adds the progress of a running update to `intention`.
fn with_progress(shared: &Shared, key: &Key, mut intention: PlannedAction) -> PlannedAction {
    if let Some(received) = shared.routing.running_updates.received(key) {
        intention.waits_for = Some(progress_text(shared.context.uptime(), received));
    }
    intention
}

fn progress_text(now: Duration, Received { began, bytes, expected }: Received) -> String {
    let seconds = now.saturating_sub(began).as_secs();
    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    let so_far = match expected.filter(|expected| *expected >= bytes) {
        Some(all) => format!("{:.1} of {:.1} MiB ({} %)", mib(bytes), mib(all), 100 * bytes / all),
        None => format!("{:.1} MiB so far", mib(bytes)),
    };
    format!("in progress for {seconds} s: {so_far}, {:.1} MiB/s", mib(bytes) / seconds.max(1) as f64)
}

/// Adds the last failure or the origin problem of `key` to `intention`.
fn with_failure(
    shared: &Shared,
    key: &Key,
    state: Option<HoldingState>,
    mut intention: PlannedAction,
) -> PlannedAction {
    let now = shared.context.uptime();
    let origins = &shared.routing.origins;
    let why = if state == Some(HoldingState::Ready) {
        origins.failing().get(key).map(|(_, reason)| reason.to_owned())
    } else {
        origins.backoff().last_failure(now, key).and_then(|failure| {
            Some(format!(
                "failing for {} s: {}",
                now.saturating_sub(failure.since).as_secs(),
                failure.reply.error_text()?
            ))
        })
    };
    let Some(why) = why else { return intention };
    intention.waits_for = Some(match intention.waits_for {
        Some(waits_for) => format!("{why}; {waits_for}"),
        None => why,
    });
    intention
}

/// Describes the local copy of `key`, if there is one and the provider responds in time.
pub(crate) async fn describe(shared: &Shared, key: &Key) -> Option<Description> {
    let provider = shared.context.provider.as_ref()?;
    let asked = async {
        // Held while the provider describes the key, for this node or for another.
        let _permit = shared.admission.describing.acquire().await.ok()?;
        if !matches!(provider.has(key).await, Ok(true)) {
            return None;
        }
        Some(provider.describe(key).await)
    };
    match tokio::time::timeout(DESCRIBE_TIMEOUT, AssertUnwindSafe(asked).catch_unwind()).await {
        Ok(Ok(described)) => match described? {
            Ok(description) => Some(description),
            Err(error) => {
                tracing::debug!(%key, %error, "the provider cannot describe the key");
                None
            }
        },
        Ok(Err(_)) => {
            tracing::error!(%key, "the provider panicked while describing the key");
            None
        }
        Err(_) => {
            tracing::warn!(%key, "the provider timed out describing the key");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use async_trait::async_trait;
    use futures::{StreamExt, stream::BoxStream};
    use http::{Request, Response};

    use super::*;
    use crate::{
        node::fixtures::{config, nodes},
        provider::{Body, Provider, ProviderError, ServeError, UpdateContext, UpdateError},
    };

    /// Never answers whether it has a key, and panics for one.
    struct Mute;

    #[async_trait]
    impl Provider for Mute {
        async fn has(&self, key: &Key) -> Result<bool, ProviderError> {
            assert_ne!(key.as_str(), "panic");
            std::future::pending().await
        }

        fn keys(&self) -> BoxStream<'_, Result<Key, ProviderError>> {
            futures::stream::empty().boxed()
        }

        async fn update(&self, _key: &Key, _context: UpdateContext) -> Result<(), UpdateError> {
            Ok(())
        }

        async fn remove(&self, _key: &Key) -> Result<(), ProviderError> {
            Ok(())
        }

        async fn serve(&self, _key: &Key, _request: Request<Body>) -> Result<Response<Body>, ServeError> {
            Err(ServeError::NotHeld)
        }
    }

    #[tokio::test]
    async fn a_provider_that_does_not_answer_or_panics_does_not_delay_an_explanation() {
        let [node] = nodes(config(1), [Mute]).await;
        for text in ["mute", "panic"] {
            let key = Key::new(text).unwrap();
            let explained = tokio::time::timeout(4 * TIMEOUT, node.client().explain(&key)).await.unwrap();
            assert_eq!(explained.nodes.len() + explained.silent.len(), 1);
        }
    }
}
