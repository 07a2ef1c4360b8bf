//! Keeps the blocks of split files in step with their files.
//!
//! Requests fetch only the blocks that they read. A pin or an explicit update fetches all of them, and a new version of a
//! file forgets the blocks of the old one.
//!
//! If the old version was complete, the new one is *refilled*. A small replicated key marks the file until that has succeeded, so
//! the refill survives restarts and further changes.

use std::{
    collections::BTreeSet,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::{StreamExt, TryFutureExt, TryStreamExt, stream};
use http::Request;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::{forget, key_sets, pull, update::create};
use crate::{
    core::registry::{Changes, HolderState},
    key::{Key, NodeName},
    net::wire::{Ensured, Purpose},
    provider::{self, Block, BlockMap, BoxError, DataVersion, UpdateError, digest::Digest},
    request::{
        blocks::{completeness::awaits_refill, fits_in_cache, is_cold, verify},
        derived,
    },
    route_error::RouteError,
    runtime::{
        Shared,
        blocks::FileChange,
        ports::registry::Which,
        watches::{About, News, Watch, Watches},
    },
};

/// Concurrent fetches for one file. Fewer than for a download, to leave updaters for clients.
const FETCH_CONCURRENCY: usize = 3;
/// How often the missing blocks of a file are retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
const STARTUP_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Fetches the missing blocks of `file`, if the copy at `holder` is split.
///
/// # Errors
/// A block cannot be fetched.
pub(crate) async fn complete(shared: &Arc<Shared>, file: &Key, holder: &NodeName) -> Result<(), RouteError> {
    let Some((map, digest)) = map_at(shared, file, holder).await else { return Ok(()) };
    if !fits_in_cache(shared, &map) {
        warn!(key = %file, bytes = map.version().size, "the file is larger than the cache, so it is not stored");
        return Ok(());
    }
    let blocks: Vec<Key> = map.blocks().collect();
    let fetch = |block: Key| async move {
        let is_wanted = !shared.lookup.policy.standing(file).forgotten || shared.lookup.index.contains(file);
        if is_wanted && shared.lookup.ready_holders(&block).is_empty() {
            create(shared, &block).await?;
        }
        Ok(())
    };
    stream::iter(blocks).map(Ok::<_, RouteError>).try_for_each_concurrent(FETCH_CONCURRENCY, fetch).await?;
    let Some(digest) = digest.filter(|_| shared.lookup.index.contains(file)) else { return Ok(()) };
    // After a mismatch, the second attempt fetches the blocks again.
    let verified = verify(shared, &map, &digest).or_else(|_| verify(shared, &map, &digest));
    Box::pin(verified)
        .await
        .map_err(|reason| UpdateError::Unavailable(reason).at(shared.context.name.clone(), file.clone()))
}

/// Returns whether `key` is held, with all its blocks if it is split.
pub(crate) async fn is_complete(shared: &Shared, key: &Key) -> bool {
    let Some(holder) = shared.lookup.ready_holders(key).pop() else { return false };
    let map = map_at(shared, key, &holder).await;
    map.is_none_or(|(map, _)| map.blocks().all(|block| !shared.lookup.ready_holders(&block).is_empty()))
}

/// Reads the map and the digest of `file` at `holder`. A failure is only logged, because it must not fail the update of an ordinary file.
async fn map_at(shared: &Shared, file: &Key, holder: &NodeName) -> Option<(BlockMap, Option<Digest>)> {
    let provider = shared.context.provider.as_ref()?;
    let source = provider.block_source(file)?;
    if *holder == shared.context.name {
        source.block_map(file).await?;
    }
    let head = async {
        let request = Request::head("/").body(provider::empty())?;
        if *holder == shared.context.name {
            return Ok(provider.export(file, request).await?);
        }
        let peer = shared.peers.peer(holder).await?;
        let exchange = peer.exchange(file, Purpose::Export, request);
        Ok::<_, BoxError>(timeout(shared.context.config.request_timeout, exchange).await??)
    };
    let response = head.await.inspect_err(|error| warn!(key = %file, %holder, %error, "cannot check for blocks"));
    let headers = response.ok()?.into_parts().0.headers;
    let map = BlockMap::from_headers(file, &headers)?;
    let digest = Digest::of_file(&headers, map.version().size);
    Some((map, digest))
}

/// Reacts to pins and to updates of split files, for as long as the node runs.
pub(crate) async fn maintain(shared: Arc<Shared>) {
    let queue = Arc::<Watches>::default();
    let all = || About::Prefix(String::new());
    let (Some(_), Some(queued), Some(intents)) =
        (&shared.context.provider, queue.join(all()), shared.lookup.intents.join(all()))
    else {
        return;
    };
    queue.all_changed();
    tokio::join!(biased; follow_changes(&shared, &intents, &queue), complete_queued(&shared, &queued), follow_links(&shared));
}

/// Reports shared content as changed when a pinned key links to it, because it inherits the pin.
async fn follow_links(shared: &Shared) {
    let has_mirrors = shared.context.provider.as_ref().is_some_and(|provider| !provider.mounts().is_empty());
    let Some(links) = has_mirrors.then(|| shared.lookup.watches.join(About::Links)).flatten() else { return };
    loop {
        if let News::Key(link) = links.next().await
            && shared.lookup.policy.pinned(&link).is_some()
        {
            let keys = key_sets::with_content(&shared.into(), vec![link]).await.unwrap_or_default();
            for key in keys.iter() {
                shared.lookup.intents.changed(key);
            }
            shared.ports.balancer.keys_changed(keys);
        }
    }
}

/// Forgets replaced blocks, and adds files that may need their blocks to `queue`.
async fn follow_changes(shared: &Arc<Shared>, intents: &Watch, queue: &Watches) {
    loop {
        tokio::select! {
            biased;
            change = shared.routing.blocks.next_change() => match change {
                FileChange::NeedsBlocks(file) => queue.changed(&file),
                FileChange::Split(file) => {
                    mark_for_refill(shared, &file).await;
                    queue.changed(&file);
                }
                FileChange::Replaced(map) => {
                    retire(shared, &map).await;
                    queue.changed(&map.version().file);
                }
                FileChange::Corrupt { file, blocks, forgotten } => {
                    forget_blocks(shared, &file, &blocks).await;
                    drop(forgotten);
                }
            },
            news = intents.next() => match news {
                News::Key(key) => queue.changed(&key),
                News::Lost => queue.all_changed(),
            },
        }
    }
}

/// Forgets the blocks of a replaced version, and marks its file if they were complete.
async fn retire(shared: &Arc<Shared>, map: &BlockMap) {
    let file = &map.version().file;
    let was_complete = || map.blocks().all(|block| !is_cold(shared, &block));
    if !was_complete() {
        // The claims of the last blocks may still be on their way.
        pull::sync(shared).await;
    }
    if was_complete() {
        mark_for_refill(shared, file).await;
    }
    let known = Vec::from_iter(map.blocks().filter(|block| shared.lookup.index.contains(block)));
    forget_blocks(shared, file, &known).await;
}

async fn mark_for_refill(shared: &Arc<Shared>, file: &Key) {
    if shared.lookup.policy.pinned(file).is_some() {
        return;
    }
    let Some(mark) = Block::refill_mark_of(file) else { return };
    if !derived::store(shared, &mark, "1".into()).await {
        warn!(key = %file, "cannot schedule the download of the file's new version");
    } else if !awaits_refill(shared, file) {
        pull::sync(shared).await;
    }
}

async fn forget_blocks(shared: &Shared, file: &Key, blocks: &[Key]) {
    if let Err(error) = forget::children(&shared.into(), file, blocks).await {
        warn!(key = %file, %error, "cannot forget replaced or corrupt blocks");
    }
}

/// Completes the pinned files that this node holds, and those that await a refill. Nodes share each fetch.
async fn complete_queued(shared: &Arc<Shared>, queued: &Watch) {
    while !shared.disk.scanned.load(Ordering::Acquire) || shared.context.uptime() < shared.lookup.settled_at() {
        sleep(STARTUP_POLL_INTERVAL).await;
    }
    let is_candidate = |key: &Key| is_pinned_here(shared, key) || Block::marked_file(key).is_some();
    let mut failed = BTreeSet::new();
    let mut retry = Box::pin(sleep(RETRY_INTERVAL));
    loop {
        let files = tokio::select! {
            biased;
            () = &mut retry, if !failed.is_empty() => Vec::from_iter(std::mem::take(&mut failed)),
            news = queued.next() => match news {
                News::Key(key) => vec![key],
                News::Lost => {
                    let parts = shared.as_ref().into();
                    key_sets::find(&parts, Which::All, "", usize::MAX, is_candidate).await.unwrap_or_default()
                }
            },
        };
        for key in files {
            let file = Block::marked_file(&key).unwrap_or(key);
            if let Err(error) = complete_if_wanted(shared, &file).await {
                warn!(key = %file, %error, "cannot fetch the missing blocks of a file");
                // An origin that keeps sending corrupt content would be downloaded without end.
                if let Some(mount) = shared.context.mount_of(&file)
                    && mount.0.was_corrupt(&file).await
                {
                    continue;
                }
                failed.insert(file);
                retry.set(sleep(RETRY_INTERVAL));
            }
        }
    }
}

fn is_pinned_here(shared: &Shared, key: &Key) -> bool {
    shared.lookup.own_claim(key).is_some() && shared.lookup.policy.pinned(key).is_some() && Block::parse(key).is_none()
}

async fn complete_if_wanted(shared: &Arc<Shared>, file: &Key) -> Result<(), RouteError> {
    let is_refill = awaits_refill(shared, file) && !shared.context.is_offline;
    if !is_refill && !is_pinned_here(shared, file) {
        return Ok(());
    }
    let holder = match shared.lookup.own_claim(file) {
        Some(_) => Some(shared.context.name.clone()),
        None => shared.lookup.holders_by_preference(file).into_iter().next(),
    };
    let Some(holder) = holder else { return Ok(()) };
    let version = claimed_version(shared, file).await;
    let result = complete(shared, file, &holder).await;
    let is_over = match &result {
        // Only a current holder can tell that these were the blocks of the newest version.
        Ok(()) => {
            shared.lookup.own_claim(file) == Some(HolderState::Ready) && claimed_version(shared, file).await == version
        }
        // The origin has another version, or none.
        Err(RouteError::NotFound { .. }) => {
            let refreshed = shared.ports.updater.refresh(file.clone(), Vec::new()).await;
            holder == shared.context.name && matches!(refreshed, Ok(Ensured::NotFound))
        }
        Err(_) => false,
    };
    if is_refill && is_over {
        forget_blocks(shared, file, Block::refill_mark_of(file).as_slice()).await;
    }
    result
}

async fn claimed_version(shared: &Shared, file: &Key) -> Option<DataVersion> {
    Some(shared.ports.registry.versions(file.clone(), Vec::new()).await.ok()?.known)
}
