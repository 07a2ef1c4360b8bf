//! Asks a node for a response from its running update.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use http::{Request, Response};
use tracing::debug;

use super::local::serve_part;
use crate::{
    key::{Key, NodeName},
    net::wire::Purpose,
    provider::{self, Body},
    runtime::Shared,
};

/// The delay before an early response without a notification, which older nodes and most providers do not send. It lets a
/// quick fetch respond normally, and a quick error keep its status.
pub(super) const EARLY_DELAY: Duration = Duration::from_millis(500);

pub(super) async fn part_of(
    shared: &Arc<Shared>,
    key: &Key,
    node: &NodeName,
    request: &Request<Bytes>,
) -> Option<Response<Body>> {
    let request = request.clone().map(provider::full);
    if *node == shared.context.name {
        return serve_part(shared, key, request).await.ok();
    }
    let peer = shared.peers.peer(node).await.ok()?;
    let response = shared.peers.exchange(&peer, key, Purpose::Part, request).await;
    response.inspect_err(|error| debug!(%key, %node, %error, "no partial data yet")).ok()
}

/// Waits until one of `nodes`, which must not be empty, responds.
pub(super) async fn from_any(
    shared: Arc<Shared>,
    key: Key,
    nodes: Vec<NodeName>,
    request: Request<Bytes>,
) -> (NodeName, Response<Body>) {
    let shared = &shared;
    let key = &key;
    let request = &request;
    let ask = |node: NodeName| {
        Box::pin(async move {
            loop {
                tokio::time::sleep(EARLY_DELAY).await;
                if let Some(response) = part_of(shared, key, &node, request).await {
                    return (node, response);
                }
            }
        })
    };
    futures::future::select_all(nodes.into_iter().map(ask)).await.0
}
