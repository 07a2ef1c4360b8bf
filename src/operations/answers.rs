//! Replicates a mirror's [`Answer`]s to the nodes that would fetch their keys.
//!
//! They are not in the registry, where requests for random names would take memory on every node. There is no repair: each new
//! answer of the origin is sent again.

use std::{sync::Arc, time::Duration};

use futures::future::select_ok;
use tokio::time::timeout;

use crate::{
    key::{Key, NodeName},
    net::wire::{
        NodeRequest,
        calls::{Recall, Remember},
    },
    provider::{Answer, Mount},
    runtime::Shared,
};

const TIMEOUT: Duration = Duration::from_secs(2);

/// Sends `answer` in the background.
pub(crate) fn share(shared: &Arc<Shared>, key: &Key, answer: Option<&Answer>) {
    for node in other_keepers(shared, key) {
        let sender = shared.clone();
        let request = Remember { key: key.clone(), answer: answer.cloned() };
        shared.context.spawn(async move {
            let _ = call(&sender, &node, request).await;
        });
    }
}

/// Returns the first answer that another node has.
pub(crate) async fn recall(shared: &Shared, key: &Key) -> Option<Answer> {
    let ask =
        |node| Box::pin(async move { call(shared, &node, Recall { key: key.clone() }).await.flatten().ok_or(()) });
    let nodes = Some(other_keepers(shared, key)).filter(|nodes| !nodes.is_empty())?;
    Some(select_ok(nodes.into_iter().map(ask)).await.ok()?.0)
}

pub(crate) fn on_remember(shared: &Shared, Remember { key, answer }: Remember) {
    if let Some(Mount(mirror)) = shared.context.mount_of(&key) {
        mirror.remember(&key, answer);
    }
}

pub(crate) fn on_recall(shared: &Shared, key: &Key) -> Option<Answer> {
    shared.context.mount_of(key)?.0.recall(key)
}

fn other_keepers(shared: &Shared, key: &Key) -> Vec<NodeName> {
    shared.lookup.fetchers(key).into_iter().filter(|node| *node != shared.context.name).collect()
}

async fn call<R: NodeRequest>(shared: &Shared, node: &NodeName, request: R) -> Option<R::Answer> {
    timeout(TIMEOUT, async { shared.peers.peer(node).await?.call(request, TIMEOUT).await }).await.ok()?.ok()
}
