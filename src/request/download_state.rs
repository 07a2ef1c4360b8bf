//! Finds the running download of a key from its origin, whichever node has it.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::timeout;

use super::fetch_on_miss::whom_to_ask;
use crate::{
    core::placement::FAILOVERS_MAX,
    key::{Key, NodeName},
    net::wire::calls::DownloadState,
    provider::RunningDownload,
    runtime::Shared,
};

const QUERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Asks the node that fetches `key`, and those that would validate it. Returns the download that has received bytes last.
pub(crate) async fn find(shared: &Shared, key: &Key) -> Option<RunningDownload> {
    let mut nodes = Vec::from_iter(shared.lookup.holders_by_preference(key).into_iter().take(1 + FAILOVERS_MAX));
    nodes.extend(whom_to_ask(shared, key).filter(|node| !nodes.contains(node)));
    let downloads = join_all(nodes.iter().map(|node| ask(shared, key, node))).await;
    downloads.into_iter().flatten().min_by_key(RunningDownload::idle)
}

/// Describes this node's download of `key`, or those that it is queued behind.
pub(crate) async fn find_here(shared: &Shared, key: &Key) -> Option<RunningDownload> {
    if shared.routing.running_updates.is_running(key) {
        return shared.routing.running_updates.download(key);
    }
    shared.ports.updater.idle_ahead(key.clone()).await.ok()?.map(RunningDownload::ahead)
}

async fn ask(shared: &Shared, key: &Key, node: &NodeName) -> Option<RunningDownload> {
    if *node == shared.context.name {
        return timeout(QUERY_TIMEOUT, find_here(shared, key)).await.ok()?;
    }
    let call = DownloadState { key: key.clone() };
    let reply = async { shared.peers.peer(node).await?.call(call, QUERY_TIMEOUT).await };
    timeout(QUERY_TIMEOUT, reply).await.ok()?.ok()?
}
