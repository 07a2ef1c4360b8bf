//! Saves the eviction order of the local keys, and restores it at startup.

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::StreamExt;
use tracing::debug;

use super::pages::pages;
use crate::{
    core::balancer::{RankEncoder, SavedRanks},
    runtime::Shared,
};

const RECORD: &str = "recency";
/// The interval between snapshots. It grows with the number of keys, so that the cost per second is constant.
const INTERVAL_MIN: Duration = Duration::from_secs(30);
const INTERVAL_PER_KEY_MS: u64 = 1;

/// Restores the last snapshot, then saves new ones until the node stops.
pub(crate) async fn maintain(shared: Arc<Shared>) {
    let Some(_) = shared.context.provider else { return };
    let record = async { shared.context.world.disk()?.read(RECORD).await.ok()? }.await;
    shared.traffic.saved_ranks.get_or_init(|| record.and_then(|bytes| SavedRanks::decode(&bytes)).unwrap_or_default());
    let mut saved_uses = 0;
    loop {
        let interval = Duration::from_millis(shared.lookup.index.len() as u64 * INTERVAL_PER_KEY_MS);
        tokio::time::sleep(interval.max(INTERVAL_MIN)).await;
        let uses = shared.traffic.uses();
        if uses != saved_uses && shared.disk.scanned.load(Ordering::Acquire) {
            saved_uses = uses;
            shared.traffic.last_access.retain(|key| shared.lookup.own_claim(key).is_some());
            save(&shared).await;
        }
    }
}

/// Saves a snapshot, unless it would be incomplete or add nothing. Best effort.
pub(crate) async fn save(shared: &Shared) {
    let is_complete = shared.disk.scanned.load(Ordering::Acquire) && shared.traffic.saved_ranks.get().is_some();
    let Some(disk) = shared.context.world.disk().filter(|_| is_complete && shared.traffic.uses() > 0) else { return };
    let mut encoder = RankEncoder::default();
    let mut pages = pin!(pages(&shared.ports.registry, None, shared.context.limits.page_keys));
    while let Some(page) = pages.next().await {
        let Ok(page) = page else { return };
        for key in page.keys.iter().filter(|key| shared.lookup.own_claim(key).is_some()) {
            encoder.push(key, shared.traffic.rank(key));
        }
    }
    if let Err(error) = disk.replace(RECORD, encoder.finish().into()).await {
        debug!(%error, "cannot save the eviction order");
    }
}
