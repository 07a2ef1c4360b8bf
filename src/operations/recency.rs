//! Saves the eviction order of the local keys and the set of zone copies, and restores them at startup.

use std::{
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::StreamExt;
use tracing::debug;

use super::{pages::pages, share_reads};
use crate::{
    core::balancer::{RankEncoder, SavedRanks},
    runtime::Shared,
};

const RECORD: &str = "reads";
/// Its predecessor in release 0.3.0.
const RECENCY_RECORD: &str = "recency";
const ZONE_COPIES_RECORD: &str = "zone-copies";
/// The interval between snapshots. It grows with the number of keys, so that the cost per second is constant.
const INTERVAL_MIN: Duration = Duration::from_secs(30);
const INTERVAL_PER_KEY_MS: u64 = 1;

/// Restores the last snapshot, then shares reads and saves new snapshots until the node stops.
pub(crate) async fn maintain(shared: Arc<Shared>) {
    let Some(_) = shared.context.provider else { return };
    if shared.context.config.zone.is_some() {
        let leased = load(&shared, ZONE_COPIES_RECORD).await.unwrap_or_default();
        shared.traffic.zone_copies().restore(leased);
    }
    let ranks = match load(&shared, RECORD).await {
        Some(ranks) => ranks,
        None => load(&shared, RECENCY_RECORD).await.unwrap_or_default().migrate(),
    };
    shared.traffic.reads().restore(ranks);
    tokio::join!(share_reads::run(&shared), save_periodically(&shared));
}

async fn save_periodically(shared: &Shared) {
    let mut saved_changes = 0;
    loop {
        let interval = Duration::from_millis(shared.lookup.index.len() as u64 * INTERVAL_PER_KEY_MS);
        tokio::time::sleep(interval.max(INTERVAL_MIN)).await;
        let changes = shared.traffic.reads().changes();
        if changes != saved_changes && shared.disk.scanned.load(Ordering::Acquire) {
            saved_changes = changes;
            shared.traffic.last_access.retain(|key| shared.lookup.own_claim(key).is_some());
            save(shared).await;
        }
    }
}

async fn load(shared: &Shared, name: &'static str) -> Option<SavedRanks> {
    SavedRanks::decode(&shared.context.world.disk()?.read(name).await.ok()??)
}

/// Saves a snapshot, unless it would be incomplete or add nothing. Best effort.
pub(crate) async fn save(shared: &Shared) {
    shared.traffic.count_reads();
    let is_due = shared.disk.scanned.load(Ordering::Acquire) && shared.traffic.reads().changes() > 0;
    let Some(disk) = shared.context.world.disk().filter(|_| is_due) else { return };
    let mut encoder = RankEncoder::default();
    let mut leased = RankEncoder::default();
    let mut pages = pin!(pages(&shared.ports.registry, None, shared.context.limits.page_keys));
    while let Some(page) = pages.next().await {
        let Ok(page) = page else { return };
        for key in page.keys.iter().filter(|key| shared.lookup.own_claim(key).is_some()) {
            encoder.push(key, Some(shared.traffic.reads().of(key).pack(shared.context.uptime())));
            if shared.traffic.zone_copies().check_lease(shared.context.uptime(), key) {
                leased.push(key, None);
            }
        }
    }
    if let Err(error) = disk.replace(RECORD, encoder.finish().into()).await {
        debug!(%error, "cannot save the eviction order");
    }
    if shared.context.config.zone.is_some()
        && let Err(error) = disk.replace(ZONE_COPIES_RECORD, leased.finish().into()).await
    {
        debug!(%error, "cannot save the set of zone copies");
    }
}
