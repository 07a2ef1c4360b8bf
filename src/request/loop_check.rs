//! Detects a loop of origins before a lower tier's request joins a single flight, where it would wait for itself.
//!
//! The entry node sends the request's chain to the nodes that may contact the origin for it. Each one either finds its own id
//! there, or forwards the chain to the origin. Other clients' requests, and hits, never get here. So if clients request the
//! same key at two points of a loop at the same moment, they may get a timeout instead of 508.

use std::time::Duration;

use futures::future::join_all;
use http::request::Parts;
use tokio::time::timeout;

use crate::{
    key::{Key, NodeName},
    net::wire::calls::LoopCheck,
    provider::tier::{Chain, LowerTier},
    route_error::RouteError,
    runtime::Shared,
};

/// A slower node is skipped, because loops are rarer than failed nodes.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Checks `request` with the nodes that may fetch or validate `key`.
///
/// # Errors
/// One of them is waiting for this request.
pub(super) async fn check<N: IntoIterator<Item = NodeName>>(
    shared: &Shared,
    key: &Key,
    request: &Parts,
    nodes: impl FnOnce() -> N,
) -> Result<(), RouteError> {
    let Some(LowerTier { chain, .. }) = LowerTier::of(request) else { return Ok(()) };
    let checks = join_all(nodes().into_iter().map(|node| check_at(shared, key, chain, node)));
    checks.await.into_iter().collect()
}

async fn check_at(shared: &Shared, key: &Key, chain: &Chain, node: NodeName) -> Result<(), RouteError> {
    let is_loop = if node == shared.context.name {
        !shared.routing.tiers.admit(key, chain)
    } else {
        timeout(TIMEOUT, ask(shared, key, chain, &node)).await == Ok(Some(true))
    };
    if is_loop { Err(RouteError::origin_loop(key.clone(), node)) } else { Ok(()) }
}

async fn ask(shared: &Shared, key: &Key, chain: &Chain, node: &NodeName) -> Option<bool> {
    let peer = shared.peers.peer(node).await.ok()?;
    peer.call(LoopCheck { key: key.clone(), chain: chain.clone() }, TIMEOUT).await.ok()
}
