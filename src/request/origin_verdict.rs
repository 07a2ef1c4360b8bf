//! Asks the nodes that contact an origin whether it has failed. Only they can tell silence from a queue or a long download.

use std::{sync::Arc, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use tokio::time::{sleep, timeout};

use super::{fetch_on_miss::fetching, stall_probe::until_lost, validator::ask_origin_here};
use crate::{
    core::{
        placement::FAILOVERS_MAX,
        router::{RECOVERY_WAIT, StaleReason, Wait},
    },
    key::{Key, NodeName},
    net::{CallError, wire::calls},
    provider::{OriginVerdict, Scope},
    runtime::Shared,
};

const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits until the origin has answered one holder's check of `key`, or has failed for all.
pub(crate) async fn of_check(shared: &Arc<Shared>, key: &Key) -> OriginVerdict {
    let holders = shared.lookup.holders_by_preference(key);
    let mut replies = FuturesUnordered::new();
    for node in holders.iter().take(1 + FAILOVERS_MAX) {
        replies.push(ask(shared, key, node));
    }
    let mut verdict = OriginVerdict::Unknown;
    while let Some(reply) = replies.next().await {
        match reply {
            // The timeout is that of an upstream tier, which has fallbacks of its own.
            Ok(None | Some(StaleReason::Timeout)) => return OriginVerdict::Answered,
            Ok(Some(_)) => verdict = OriginVerdict::Failed,
            Err(_) => {}
        }
    }
    verdict
}

async fn ask(shared: &Arc<Shared>, key: &Key, node: &NodeName) -> Result<Option<StaleReason>, CallError> {
    let call = calls::AskOrigin { key: key.clone(), scope: Scope::all(), wait: Wait::Verdict };
    if *node == shared.context.name {
        return ask_origin_here(shared, call).await.map_err(CallError::Refused);
    }
    let reply = async { shared.peers.peer(node).await?.call(call, shared.context.config.request_timeout).await };
    tokio::select! {
        biased;
        reply = reply => reply,
        () = until_lost(shared, key, node) => Err(CallError::Broken(format!("{node} is unreachable"))),
    }
}

/// Waits until the node that fetches `key` counts it as failed, and returns that node. Cancel safe.
pub(crate) async fn until_fetch_fails(shared: &Shared, key: &Key) -> NodeName {
    loop {
        sleep(RECOVERY_WAIT).await;
        if let Some(node) = fetching(shared, key).or_else(|| shared.lookup.leader(key))
            && has_failed_at(shared, key, &node).await
        {
            return node;
        }
    }
}

async fn has_failed_at(shared: &Shared, key: &Key, node: &NodeName) -> bool {
    if *node == shared.context.name {
        return shared.routing.origins.has_fetch_failed(key);
    }
    let call = calls::HasFailed { key: key.clone() };
    let reply = async { shared.peers.peer(node).await?.call(call, QUERY_TIMEOUT).await };
    matches!(timeout(QUERY_TIMEOUT, reply).await, Ok(Ok(true)))
}
