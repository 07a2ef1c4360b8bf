//! Asks the members which limits make their clients wait for fetches.

use std::time::Duration;

use futures::future::join_all;

use crate::{
    core::{
        health::{Finding, queue_finding},
        updater::Bottleneck,
    },
    net::wire::calls::Bottlenecks,
    runtime::Shared,
};

const TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the findings of all members that reply. The health check reports those that do not.
pub(crate) async fn check(shared: &Shared) -> Vec<Finding> {
    let view = shared.lookup.view.snapshot();
    let members: Vec<_> = view.alive().filter(|member| !member.observer).map(|member| member.name.clone()).collect();
    let asked = members.into_iter().map(|node| async move {
        let call = async { shared.peers.peer(&node).await.ok()?.call(Bottlenecks, TIMEOUT).await.ok() };
        let found = match node == shared.context.name {
            true => bottlenecks(shared).await,
            false => tokio::time::timeout(TIMEOUT, call).await.ok().flatten().unwrap_or_default(),
        };
        found.into_iter().map(|one| queue_finding(&node, one)).collect::<Vec<_>>()
    });
    join_all(asked).await.concat()
}

pub(crate) async fn bottlenecks(shared: &Shared) -> Vec<Bottleneck> {
    shared.ports.updater.queues().await.unwrap_or_default().bottlenecks
}
