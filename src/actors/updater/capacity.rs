//! Decides whether a job may bring a new key to this node, and gets it the space.
//!
//! **Large keys.** If a key does not fit, the node evicts until it does, and spares last copies if one of the next two
//! nodes has space. If that cannot free enough, it evicts nothing. For a key of unknown size, such as a git clone, it
//! stops once half of the disk is free. A pin, an explicit update and a pending fetch wait for that, while the clients of
//! a repository are relayed. A requested file streams from the origin at once, and is downloaded again when there is space.
//! An unpinned key that exceeds the gap
//! between the watermarks gets no second copy in a full cache.

use std::{future::poll_fn, sync::Arc, task::Poll, time::Duration};

use tracing::debug;

use super::{Parts, coordination::let_others_finish};
use crate::{
    core::{
        balancer::Need,
        registry::HolderState,
        updater::{OriginAccess, fetch_plan::Others},
    },
    key::{Key, NodeName},
    operations::disk_watch::measure,
    provider::{Capacity, Progress, UpdateError, UpdateReason},
    runtime::disk::DiskState,
};

/// How often an update is retried after an eviction. Its size may be unknown, and others may take the space.
const EVICTIONS_MAX: usize = 3;
/// How long an update waits while keys are evicted for another one. After that, the next node takes the key.
const DEMAND_TIMEOUT: Duration = Duration::from_secs(20);
/// The time for the provider to delete a partial download, which would count as used space.
const CLEANUP_DELAY: Duration = Duration::from_millis(200);

/// Returns whether this node accepts new keys. A drain does not see the jobs in the queue: one that began later could
/// leave its key here.
pub(super) fn accepts_keys(parts: &Parts) -> bool {
    parts.disk.accepts() && !parts.lookup.view.load().is_draining()
}

/// Returns the error of a node that accepts no new keys.
pub(super) fn no_room(parts: &Parts) -> UpdateError {
    if let Some(reason) = parts.disk.degraded() {
        return UpdateError::Failed(format!("this node is degraded: {reason}"));
    }
    if parts.disk.accepts() {
        UpdateError::NoRoom("this node accepts no new keys".into())
    } else {
        UpdateError::NodeFull
    }
}

/// Runs `attempt`. If it lacks space, evicts other keys and retries, unless its clients can be served from the origin.
pub(super) async fn with_eviction<T, F: Future<Output = Result<T, UpdateError>>>(
    parts: &Parts,
    key: &Key,
    is_passed_through: impl Fn() -> bool,
    reason: UpdateReason,
    progress: &Progress,
    attempt: impl Fn() -> F,
) -> Result<T, UpdateError> {
    let space = &parts.disk.space;
    if let Some(bytes) = space.oversize(key).filter(|bytes| !may_fit(parts.disk.watermarks().capacity(), *bytes)) {
        space.refuse(key, Need::Unknown);
        return Err(UpdateError::NoRoom(format!("No space left for a repository of more than {bytes} bytes")));
    }
    let mut demand = None;
    let mut evictions = 0..EVICTIONS_MAX;
    loop {
        let expected = progress.expected().unwrap_or(0);
        let received = progress.bytes();
        let result = attempt().await;
        let announced = progress.expected().filter(|bytes| *bytes > expected).map(|bytes| bytes - expected);
        let is_large = parts.disk.watermarks().is_large(announced.unwrap_or(progress.bytes().saturating_sub(received)));
        if !matches!(result, Err(UpdateError::NoRoom(_))) {
            return result.inspect(|_| note_arrival(parts, key, reason, is_large));
        }
        let need = announced.map_or(Need::Unknown, Need::Bytes);
        if space.can_relay(key) {
            parts.updater.lacks_space(key.clone());
        }
        if is_passed_through() {
            if is_large && parts.lookup.fetchers(key).first() == Some(&parts.context.name) {
                store_later(parts, key.clone(), need);
            }
        } else if may_evict_for(parts, key, reason)
            && evictions.next().is_some()
            && let Some(need) = estimate(parts, need).await
        {
            if demand.is_none() {
                demand = tokio::time::timeout(DEMAND_TIMEOUT, space.demand.lock()).await.ok();
            }
            if demand.is_some() && make_room(parts, key, need, is_large).await {
                debug!(%key, ?need, "retrying the update after an eviction");
                // Small keys share the freed space, so they need not be fetched one at a time.
                demand = demand.filter(|_| is_large);
                continue;
            }
        }
        space.refuse(key, need);
        let bytes = progress.bytes().saturating_sub(received);
        let is_oversized = need == Need::Unknown
            && space.can_relay(key)
            && !parts.lookup.own_claim(key).is_some_and(HolderState::has_it)
            && !may_fit(parts.disk.watermarks().capacity(), bytes);
        if is_oversized {
            space.note_oversized(key, bytes);
        }
        let is_full = !is_oversized && (need == Need::Unknown || !is_optional(parts, key, reason));
        // This happens before the callers get the failure, so that they retry at a node with space.
        measure(&parts.context, &parts.disk, &parts.membership, is_full).await;
        return result;
    }
}

/// Returns whether `key` has proved too large for this node, and no other one has more space.
pub(super) fn fits_nowhere(parts: &Parts, key: &Key) -> bool {
    let Some(bytes) = parts.disk.space.oversize(key) else { return false };
    let loads = parts.gossip.loads.load();

    let disk_of = |name: &NodeName| loads.get(name).and_then(|load| load.disk);
    parts.lookup.fetchers(key).iter().all(|name| *name == parts.context.name || !may_fit(disk_of(name), bytes))
}

/// Returns whether a key of unknown size, but with more than `bytes`, is worth a download. A download is aborted some way before
/// the disk is full, so the same space does not count as more.
fn may_fit(disk: Option<Capacity>, bytes: u64) -> bool {
    disk.is_none_or(|Capacity { used, total }| {
        let free = total.saturating_sub(used);
        bytes < (free - free / 8).max(total / 2)
    })
}

/// Wakes the evictor, and counts a miss as a read.
fn note_arrival(parts: &Parts, key: &Key, reason: UpdateReason, is_large: bool) {
    if reason == UpdateReason::Request && !parts.lookup.own_claim(key).is_some_and(HolderState::has_it) {
        parts.traffic.reads().count_fetch(parts.context.uptime(), key);
    }
    if is_large {
        parts.disk.space.note_large_key();
    }
    parts.disk.space.grown.notify_one();
}

/// Makes room for a file that exceeds the space that is kept free, and fetches it again. It would never be cached otherwise.
fn store_later(parts: &Parts, key: Key, need: Need) {
    let context = &parts.context;
    let parts = parts.clone();
    context.spawn(async move {
        // During this delay, the fetch fails over to the nodes that may have space.
        tokio::time::sleep(CLEANUP_DELAY).await;
        let_others_finish(&parts, &key, Others::All).await;
        let Ok(demand) = tokio::time::timeout(DEMAND_TIMEOUT, parts.disk.space.demand.lock()).await else { return };
        let is_missing = || parts.lookup.live_holders(&key).iter().all(|(_, state)| !state.has_it());
        if is_missing() && make_room(&parts, &key, need, true).await && is_missing() {
            drop(demand);
            let _ = parts.updater.ensure(key, OriginAccess::Bypass, UpdateReason::Request).await;
        }
    });
}

/// Returns false for a mere replica of an unpinned key, or replicas would evict each other forever.
fn may_evict_for(parts: &Parts, key: &Key, reason: UpdateReason) -> bool {
    !parts.lookup.view.load().is_draining()
        && match reason {
            UpdateReason::Request | UpdateReason::Refresh => true,
            UpdateReason::Repair => parts.lookup.policy.pinned(key).is_some(),
            UpdateReason::Rebalance => false,
        }
}

/// Returns whether the update only adds a replica of an unpinned key that stays available without it.
fn is_optional(parts: &Parts, key: &Key, reason: UpdateReason) -> bool {
    matches!(reason, UpdateReason::Repair | UpdateReason::Rebalance)
        && parts.lookup.policy.pinned(key).is_none()
        && parts.lookup.ready_holders(key).iter().any(|name| parts.lookup.view.load().is_staying(name))
}

/// Returns the largest size that an update may announce.
pub(super) fn announced_bytes_max(parts: &Parts, key: &Key, reason: UpdateReason) -> u64 {
    if is_optional(parts, key, reason) { parts.disk.watermarks().replica_bytes_max() } else { u64::MAX }
}

/// Derives an unknown size from the space that was too little, or returns `None` if eviction cannot help. This has to
/// happen before the update waits for its turn: by then, the disk may have far more space.
async fn estimate(parts: &Parts, need: Need) -> Option<Need> {
    if need != Need::Unknown {
        return Some(need);
    }
    tokio::time::sleep(CLEANUP_DELAY).await;
    measure(&parts.context, &parts.disk, &parts.membership, false).await;
    parts.disk.watermarks().goal_for(need).map(|goal| Need::Bytes(goal.required))
}

/// Asks the balancer for space. Returns whether to retry the update.
async fn make_room(parts: &Parts, key: &Key, need: Need, is_large: bool) -> bool {
    if is_large {
        tokio::time::sleep(CLEANUP_DELAY).await;
    }
    parts.balancer.make_room(key.clone(), need).await.unwrap_or(false)
        && (accepts_keys(parts) || parts.lookup.own_claim(key).is_some_and(HolderState::has_it))
}

/// Runs the provider's `update`, and cancels it as soon as it exceeds `cache_size` or `announced_max`.
pub(super) async fn within_limits(
    disk: Arc<DiskState>,
    key: Key,
    progress: Progress,
    announced_max: u64,
    update: impl Future<Output = Result<(), UpdateError>>,
) -> Result<(), UpdateError> {
    let received = progress.bytes();
    let expected = progress.expected().unwrap_or(0);
    let mut reservation = disk.space.reserve();
    // This needs no waker: it is polled after each step of the update.
    let exceeded = poll_fn(|_| {
        let announced = progress.expected().unwrap_or(0).saturating_sub(expected);
        let bytes = announced.max(progress.bytes().saturating_sub(received));
        if announced <= announced_max && reservation.grow_to(bytes) { Poll::Pending } else { Poll::Ready(bytes) }
    });
    tokio::select! {
        biased;
        result = update => result?,
        bytes = exceeded => return Err(UpdateError::NoRoom(format!("No space left for {bytes} bytes"))),
    }
    disk.space.stored(&key).await;
    Ok(())
}
