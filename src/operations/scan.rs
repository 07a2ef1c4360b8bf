//! Scans the local data at startup and claims its keys.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::{FutureExt, StreamExt};
use tokio_util::task::AbortOnDropHandle;
use tracing::{error, info, warn};

use crate::{
    core::registry::ClaimState,
    key::Key,
    provider::{Provider, ProviderError},
    runtime::{Context, disk::DiskState, mailbox::Mailbox, ports::registry::Request},
};

/// How long scanned keys are batched before they are claimed.
const SCAN_BATCH_WAIT: Duration = Duration::from_millis(20);
/// Concurrent version reads.
const VERSIONS_CONCURRENCY: usize = 16;
/// The backoff after a failed scan.
const SCAN_BACKOFF: Duration = Duration::from_secs(5);
/// How often a long scan logs its progress.
const SCAN_LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Starts the scan. Dropping the handle aborts it. On an observer it finishes immediately.
pub(crate) fn scan(
    context: &Arc<Context>,
    disk: &Arc<DiskState>,
    registry: Mailbox<Request>,
) -> Option<AbortOnDropHandle<()>> {
    disk.scanned.store(context.provider.is_none(), Ordering::Release);
    let provider = context.provider.clone()?;
    let walks = walks(context.clone(), disk.clone(), provider, registry);
    Some(AbortOnDropHandle::new(context.tasks.spawn(walks)))
}

/// Determines the claim for a scanned key: failed if it was known to be damaged, and otherwise ready with its version,
/// if that is readable.
async fn with_state(
    disk: &DiskState,
    provider: &dyn Provider,
    key: Result<Key, ProviderError>,
) -> Result<(Key, ClaimState), ProviderError> {
    let key = key?;
    disk.space.stored(&key).await;
    if disk.integrity.is_damaged(&key) {
        return Ok((key, ClaimState::failed("the copy was found damaged", 0)));
    }
    let version = provider.version(&key).await.unwrap_or_else(|error| {
        warn!(%key, %error, "cannot read the key's version");
        None
    });
    Ok((key, ClaimState::Ready(version.unwrap_or_default())))
}

/// Repeats the scan until it completes.
async fn walks(context: Arc<Context>, disk: Arc<DiskState>, provider: Arc<dyn Provider>, registry: Mailbox<Request>) {
    loop {
        disk.scan_found.store(0, Ordering::Release);
        disk.removed_in_scan().clear();
        let walk = std::panic::AssertUnwindSafe(walk(&context, &disk, &*provider, &registry)).catch_unwind();
        match walk.await {
            Ok(true) => break,
            Ok(false) => return,
            Err(_) => error!("the provider panicked while listing its keys; retrying in {SCAN_BACKOFF:?}"),
        }
        tokio::time::sleep(SCAN_BACKOFF).await;
    }
    disk.removed_in_scan().clear();
    registry.scan_ended();
}

/// Scans once. Returns `false` if the registry has stopped.
async fn walk(context: &Context, disk: &DiskState, provider: &dyn Provider, registry: &Mailbox<Request>) -> bool {
    let keys = provider.keys().map(|key| with_state(disk, provider, key)).buffered(VERSIONS_CONCURRENCY);
    let batches = tokio_stream::StreamExt::chunks_timeout(keys, context.limits.scan_batch_keys, SCAN_BATCH_WAIT);
    let mut batches = std::pin::pin!(batches);
    let began = context.uptime();
    let mut logged = context.uptime();
    while let Some(batch) = batches.next().await {
        let keys: Vec<(Key, ClaimState)> = batch
            .into_iter()
            .filter_map(|item| {
                item.inspect_err(|error| warn!(%error, "skipping an unusable entry in the local data")).ok()
            })
            // An update that brings such a key back claims it by itself.
            .filter(|(key, _)| !disk.removed_in_scan().contains(key))
            .collect();
        let found = disk.scan_found.fetch_add(keys.len(), Ordering::AcqRel) + keys.len();
        if registry.found(keys).await.is_err() {
            return false;
        }
        let now = context.uptime();
        if now >= logged + SCAN_LOG_INTERVAL {
            logged = now;
            info!(found, took = ?(now - began), "disk scan in progress");
        }
    }
    info!(found = disk.scan_found.load(Ordering::Acquire), took = ?(context.uptime() - began), "disk scan finished");
    true
}
