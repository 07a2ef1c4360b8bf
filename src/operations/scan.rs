//! Reads the local data once after a start, and registers it.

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

/// How long keys of the first scan wait for more, so that they are claimed together.
const SCAN_BATCH_WAIT: Duration = Duration::from_millis(20);
/// Keys of which the versions are read at the same time.
const VERSIONS_AT_ONCE: usize = 16;
/// A scan that failed starts again after this time.
const SCAN_RETRY: Duration = Duration::from_secs(5);
/// How often a long scan logs its progress.
const SCAN_NEWS: Duration = Duration::from_secs(5);

/// Walks over the local data once and registers it, in a task that ends when the returned handle is dropped. An
/// observer has no data, so it is done at once.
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

/// A key with what this node claims of it: a version, of unknown age if that cannot be read; or that it is
/// damaged, if it was when the node ran last.
async fn with_state(
    disk: &DiskState,
    provider: &dyn Provider,
    key: Result<Key, ProviderError>,
) -> Result<(Key, ClaimState), ProviderError> {
    let key = key?;
    if disk.integrity.is_damaged(&key) {
        return Ok((key, ClaimState::failed("the copy was found damaged", 0)));
    }
    let version = provider.version(&key).await.unwrap_or_else(|error| {
        warn!(%key, %error, "the version of its data cannot be read");
        None
    });
    Ok((key, ClaimState::Ready(version.unwrap_or_default())))
}

/// Walks until one walk gets to its end.
async fn walks(context: Arc<Context>, disk: Arc<DiskState>, provider: Arc<dyn Provider>, registry: Mailbox<Request>) {
    loop {
        disk.scan_found.store(0, Ordering::Release);
        disk.removed_in_scan().clear();
        let walk = std::panic::AssertUnwindSafe(walk(&context, &disk, &*provider, &registry)).catch_unwind();
        match walk.await {
            Ok(true) => break,
            Ok(false) => return,
            Err(_) => error!("the provider panicked while listing its keys; trying again in {SCAN_RETRY:?}"),
        }
        tokio::time::sleep(SCAN_RETRY).await;
    }
    disk.removed_in_scan().clear();
    registry.scan_ended();
}

/// Whether the walk got to its end; `false` if the registry has stopped.
async fn walk(context: &Context, disk: &DiskState, provider: &dyn Provider, registry: &Mailbox<Request>) -> bool {
    let keys = provider.keys().map(|key| with_state(disk, provider, key)).buffered(VERSIONS_AT_ONCE);
    let batches = tokio_stream::StreamExt::chunks_timeout(keys, context.limits.scan_batch_keys, SCAN_BATCH_WAIT);
    let mut batches = std::pin::pin!(batches);
    let (began, mut logged) = (context.uptime(), context.uptime());
    while let Some(batch) = batches.next().await {
        let keys: Vec<(Key, ClaimState)> = batch
            .into_iter()
            .filter_map(|item| item.inspect_err(|error| warn!(%error, "an entry of the local data is unusable")).ok())
            // An update that brings such a key back claims it by itself.
            .filter(|(key, _)| !disk.removed_in_scan().contains(key))
            .collect();
        let found = disk.scan_found.fetch_add(keys.len(), Ordering::AcqRel) + keys.len();
        if registry.found(keys).await.is_err() {
            return false;
        }
        let now = context.uptime();
        if now >= logged + SCAN_NEWS {
            logged = now;
            info!(found, took = ?(now - began), "reading the local data goes on");
        }
    }
    info!(found = disk.scan_found.load(Ordering::Acquire), took = ?(context.uptime() - began), "the local data was read");
    true
}
