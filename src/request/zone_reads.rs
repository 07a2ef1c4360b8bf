//! Reports reads that left this node's zone to the key's keeper in the zone, which decides about a copy.
//!
//! Counting at one node lets a zone notice a popular key however many nodes share its requests. Reports are batched and
//! best effort: a lost one only delays the copy.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::future::join_all;
use http::{Method, StatusCode};
use tracing::debug;

use crate::{
    key::{Key, NodeName},
    net::wire::calls::ZoneReads,
    runtime::Shared,
};

const BATCH_DELAY: Duration = Duration::from_millis(100);
/// Keys per batch, so that it fits a frame. Further keys are not reported.
const BATCH_KEYS_MAX: usize = 1_024;
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Records a response of `holder`, if it brings data from another zone.
pub(super) fn note(shared: &Arc<Shared>, key: &Key, holder: &NodeName, method: &Method, status: StatusCode) {
    let config = &shared.context.config;
    let is_enabled = config.zone.is_some() && !config.zone_copy_ttl.is_zero();
    let has_data = method != Method::HEAD && status.is_success();
    if !is_enabled || !has_data || *holder == shared.context.name || shared.lookup.is_near(holder) {
        return;
    }
    let mut batch = shared.traffic.unreported_reads();
    if batch.is_empty() {
        shared.context.spawn(flush(shared.clone()));
    }
    if batch.len() < BATCH_KEYS_MAX {
        batch.entry(key.clone()).and_modify(|reads| *reads = reads.saturating_add(1)).or_insert(1);
    }
}

async fn flush(shared: Arc<Shared>) {
    tokio::time::sleep(BATCH_DELAY).await;
    let batch = std::mem::take(&mut *shared.traffic.unreported_reads());
    let mut by_keeper: BTreeMap<NodeName, Vec<(Key, u8)>> = BTreeMap::new();
    for (key, reads) in batch {
        if let Some(keeper) = shared.lookup.zone_keeper(&key) {
            by_keeper.entry(keeper).or_default().push((key, reads));
        }
    }
    let reports = join_all(by_keeper.into_iter().map(|(keeper, reads)| report(&shared, keeper, reads)));
    // This limits the dials too, so that tasks do not pile up behind a dead keeper.
    let _ = tokio::time::timeout(REPORT_TIMEOUT, reports).await;
}

async fn report(shared: &Shared, keeper: NodeName, reads: Vec<(Key, u8)>) {
    if keeper == shared.context.name {
        return receive(shared, reads);
    }
    let call = async { shared.peers.peer(&keeper).await?.call(ZoneReads { reads }, REPORT_TIMEOUT).await };
    if let Err(error) = call.await {
        debug!(%keeper, %error, "cannot report reads from other zones");
    }
}

/// Counts reported reads, and passes the keys that are worth a copy to the balancer.
pub(crate) fn receive(shared: &Shared, reads: Vec<(Key, u8)>) {
    // A lost zone must not fill the others, not even after its return.
    if shared.lookup.view.load().brake().is_some() {
        return;
    }
    let now = shared.context.uptime();
    let mut copies = shared.traffic.zone_copies();
    let mut wanted = Vec::new();
    for (key, count) in reads.into_iter().take(BATCH_KEYS_MAX) {
        copies.count_reads(now, &key, count);
        wanted.extend(copies.is_wanted(now, &key).then_some(key));
    }
    if !wanted.is_empty() {
        shared.ports.balancer.keys_changed(wanted);
    }
}
