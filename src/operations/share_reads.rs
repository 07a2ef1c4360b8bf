//! Tells the other owners and holders of a key about its reads, so that all of them value it alike.
//!
//! Reports are batched and best effort. Each also carries the sender's total, which makes up for lost ones.

use std::{collections::BTreeMap, time::Duration};

use futures::future::join_all;
use tokio::time::{sleep, timeout};

use crate::{
    core::balancer::ReadReport,
    key::{Key, NodeName},
    net::{CallError, wire::calls::ShareReads},
    runtime::Shared,
};

const INTERVAL: Duration = Duration::from_millis(500);
/// The time limit for all reports of one round.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);
/// Keys per call. Even the longest fit into a frame.
const CALL_KEYS: usize = 512;

/// Counts and shares the local reads forever.
pub(super) async fn run(shared: &Shared) {
    loop {
        sleep(INTERVAL).await;
        shared.traffic.count_reads();
        shared.traffic.reads().prune(|key| shared.lookup.own_claim(key).is_some());
        let calls = reports_by_node(shared).into_iter().map(|(node, reports)| send(shared, node, reports));
        let _ = timeout(ROUND_TIMEOUT, join_all(calls)).await;
    }
}

fn reports_by_node(shared: &Shared) -> BTreeMap<NodeName, Vec<(Key, ReadReport)>> {
    let reports = shared.traffic.reads().take_reports(shared.context.uptime());
    let view = shared.lookup.view.load();
    let mut by_node = BTreeMap::<_, Vec<_>>::new();
    for (key, report) in reports {
        let mut nodes = shared.lookup.live_owners(&view, &key);
        nodes.extend(shared.lookup.ready_holders(&key));
        nodes.sort();
        nodes.dedup();
        for node in nodes.into_iter().filter(|node| node != view.me()) {
            by_node.entry(node).or_default().push((key.clone(), report));
        }
    }
    by_node.retain(|node, _| shared.peers.is_connected(node));
    by_node
}

async fn send(shared: &Shared, node: NodeName, reports: Vec<(Key, ReadReport)>) -> Result<(), CallError> {
    let peer = shared.peers.peer(&node).await?;
    for reports in reports.chunks(CALL_KEYS) {
        peer.call(ShareReads { reports: reports.to_vec() }, ROUND_TIMEOUT).await?;
    }
    Ok(())
}

/// Counts the reads at a peer. They may have made a key worth a replica here.
pub(crate) fn receive(shared: &Shared, ShareReads { mut reports }: ShareReads) {
    reports.truncate(if shared.context.provider.is_some() { CALL_KEYS } else { 0 });
    for (key, report) in &reports {
        shared.traffic.reads().merge(shared.context.uptime(), key, *report);
    }
    if shared.disk.watermarks().is_rationed() {
        let keys = reports.into_iter().map(|(key, _)| key);
        shared.ports.balancer.keys_changed(keys.filter(|key| shared.lookup.own_claim(key).is_none()).collect());
    }
}
