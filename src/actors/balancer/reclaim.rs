//! Frees a number of bytes without delay: for an update that does not fit, or in a pure cache that is full.
//!
//! ```text
//!  scan --> size the best candidates --enough?--> owners vouch, origin confirms --Approve--> remove --> measure
//!                     ^------------------------------------ next batch -----------------------------------'
//! ```
//!
//! Candidates are sized first, so a key that cannot fit evicts nothing. One scan serves all batches.

use std::{
    cmp::Reverse,
    collections::{BinaryHeap, VecDeque},
    panic::AssertUnwindSafe,
    sync::mpsc,
    time::Duration,
};

use futures::{FutureExt, future::join_all};
use ractor::ActorRef;
use tokio::{sync::oneshot, time::sleep};
use tracing::{debug, error};

use super::{
    Parts,
    candidates::{self, Scope},
    eviction,
    message::Message,
    vouching,
};
use crate::{
    config::LastCopies,
    core::{
        balancer::{Candidate, EvictionReason, Need, SpaceGoal},
        registry::HolderState,
    },
    key::Key,
    net::wire::calls::FreeSpace,
    operations::disk_watch::measure,
};

/// Keys that are sized or removed concurrently.
const BATCH_KEYS: usize = 64;
/// A last copy stays this long after a use, so that the requests that waited for its fetch get it. Access times are
/// rounded down to seconds, so this guarantees two.
const GRACE: Duration = Duration::from_secs(3);
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(2);
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// Scans per update. If another node evicts at the same time, replicas turn into last copies after the first.
const SCANS_MAX: usize = 2;
/// After a scan in vain, a pure cache pauses for this multiple of the scan's duration.
const IDLE_FACTOR: u32 = 10;

/// Evicts keys for an update of `key`. Returns whether it has freed enough space.
pub(super) async fn for_update(parts: &Parts, actor: &ActorRef<Message>, key: &Key, need: Need) -> bool {
    measure(&parts.context, &parts.disk, &parts.membership, false).await;
    let Some(goal) = SpaceGoal::for_update(&parts.disk.watermarks(), need) else { return false };
    if parts.disk.watermarks().free() >= goal.desired {
        return true;
    }
    let scope = match parts.context.config.last_copies {
        LastCopies::Keep => Scope::Replicas,
        LastCopies::Evict if fits_elsewhere(parts, key, goal.required).await => Scope::Replicas,
        LastCopies::Evict | LastCopies::Drop => Scope::Unpinned,
    };
    for _ in 0..SCANS_MAX {
        Reclaim { parts, actor, goal, scope }.run().await;
        if parts.disk.watermarks().free() >= goal.required {
            return true;
        }
    }
    false
}

/// Evicts unpinned keys until the disk is below the low watermark.
pub(super) async fn to_low_watermark(parts: &Parts, actor: &ActorRef<Message>) {
    let Some(goal) = SpaceGoal::low_watermark(&parts.disk.watermarks()) else { return };
    let began = parts.context.uptime();
    if (Reclaim { parts, actor, goal, scope: Scope::Unpinned }).run().await == 0 {
        sleep(((parts.context.uptime() - began) * IDLE_FACTOR).min(parts.context.limits.vouch_hold)).await;
    }
}

/// Returns whether the update can move on to a node that has `bytes` free.
async fn fits_elsewhere(parts: &Parts, key: &Key, bytes: u64) -> bool {
    if parts.lookup.own_claim(key).is_some_and(HolderState::has_it) {
        return false;
    }
    let mut others = parts.lookup.fetchers(key);
    others.retain(|name| *name != parts.context.name && parts.lookup.index.state(key, name).is_none());
    // The gossiped disk usage may be a minute old.
    let free = others.into_iter().map(|name| async move {
        let call = async { parts.peers.peer(&name).await?.call(FreeSpace, PEER_TIMEOUT).await };
        tokio::time::timeout(PEER_TIMEOUT, call).await.ok()?.ok()
    });
    join_all(free).await.into_iter().flatten().any(|free| free >= bytes)
}

struct Reclaim<'a> {
    parts: &'a Parts,
    actor: &'a ActorRef<Message>,
    goal: SpaceGoal,
    scope: Scope,
}

impl Reclaim<'_> {
    /// Returns the number of evicted keys.
    async fn run(&self) -> usize {
        let _evicting = self.parts.disk.space.begin_eviction();
        let evicted = AssertUnwindSafe(self.evict_to_goal()).catch_unwind().await;
        let evicted = evicted.inspect_err(|_| error!("the provider panicked during an eviction")).unwrap_or(0);
        debug!(evicted, goal = ?self.goal, scope = ?self.scope, "eviction finished");
        evicted
    }

    async fn evict_to_goal(&self) -> usize {
        let Self { parts, goal, scope, .. } = *self;
        let (mut queue, mut evicted) = (Victims::new(parts).await, 0);
        candidates::scan(parts, scope, |candidate| {
            if !parts.routing.running_updates.is_running(&candidate.key) {
                queue.unsized_keys.push(Reverse(candidate));
            }
        })
        .await;
        loop {
            let free = parts.disk.watermarks().free();
            if free >= goal.desired || !queue.covers(parts, goal.required.saturating_sub(free).max(1)).await {
                return evicted;
            }
            let batch = queue.take(goal.desired - free, BATCH_KEYS.min(parts.context.limits.vouch_keys));
            evicted += self.evict(batch).await;
            measure(&parts.context, &parts.disk, &parts.membership, false).await;
        }
    }

    /// Evicts the candidates that are confirmed, and returns their number.
    async fn evict(&self, mut batch: Vec<Candidate>) -> usize {
        let Self { parts, scope, .. } = *self;
        let is_current = |candidate: &Candidate| candidates::is_current(parts, candidate, scope);
        batch.retain(is_current);
        let last_copies = batch.iter().filter(|one| one.eviction_reason == EvictionReason::LastCopy);
        if let Some(second) = last_copies.filter_map(|one| parts.traffic.last_access.last(&one.key)).max() {
            sleep((Duration::from_secs(second.into()) + GRACE).saturating_sub(parts.context.uptime())).await;
        }
        let (copies, only_copies) = candidates::split(batch.into_iter().filter(is_current));
        let until = vouching::relied_on_until(parts);
        let mut keys = vouching::vouched(parts, &vouching::requests(parts, copies)).await;
        // Probing stops in time for the first confirmations to be used.
        let (stop, (confirm, confirmed)) = ((parts.context.uptime() + until) / 2, mpsc::channel());
        eviction::confirm(parts, only_copies, || parts.context.uptime() < stop, |key| drop(confirm.send(key))).await;
        keys.extend(confirmed.try_iter().map(|key| (key, EvictionReason::LastCopy)));
        let (reply, approved) = oneshot::channel();
        let _ = self.actor.send_message(Message::Approve { keys, until, scope, reply });
        join_all(approved.await.unwrap_or_default().into_iter().map(|(key, why)| remove(parts, key, why))).await.len()
    }
}

/// Drops a copy, and waits until its data is gone.
async fn remove(parts: &Parts, key: Key, why: EvictionReason) {
    if !vouching::withdraw(parts, &key, why).await {
        return;
    }
    parts.updater.evict(key.clone());
    let deadline = parts.context.uptime() + REMOVAL_TIMEOUT;
    while parts.disk.leftovers().get(&key).is_some() && parts.context.uptime() < deadline {
        sleep(REMOVAL_POLL_INTERVAL).await;
    }
}

/// The candidates in eviction order. Only the first ones are sized, because that may read the disk.
struct Victims {
    sized: VecDeque<(Candidate, u64)>,
    /// The sum of their sizes.
    bytes: u64,
    unsized_keys: BinaryHeap<Reverse<Candidate>>,
    /// The estimate for keys whose size the provider does not report.
    average_bytes: u64,
}

impl Victims {
    async fn new(parts: &Parts) -> Self {
        let used = parts.disk.watermarks().capacity().map_or(0, |capacity| capacity.used);
        let average_bytes = (used / candidates::held(parts).await.max(1) as u64).max(1);
        Self { sized: VecDeque::new(), bytes: 0, unsized_keys: BinaryHeap::new(), average_bytes }
    }

    /// Sizes candidates until they add up to `bytes`. Returns false if they do not.
    async fn covers(&mut self, parts: &Parts, bytes: u64) -> bool {
        while self.bytes < bytes && !self.unsized_keys.is_empty() {
            let next: Vec<_> = std::iter::from_fn(|| self.unsized_keys.pop()).take(BATCH_KEYS).collect();
            let sizes = join_all(next.iter().map(|Reverse(one)| parts.disk.space.size_of(&one.key))).await;
            for (Reverse(candidate), size) in next.into_iter().zip(sizes) {
                // A failed fetch has a claim, but no data.
                let has_data = parts.lookup.own_claim(&candidate.key).is_some_and(HolderState::has_it);
                let size = size.unwrap_or(if has_data { self.average_bytes } else { 0 });
                self.bytes += size;
                self.sized.push_back((candidate, size));
            }
        }
        self.bytes >= bytes
    }

    /// Takes sized candidates until they add up to `bytes`, but at most `limit`.
    fn take(&mut self, bytes: u64, limit: usize) -> Vec<Candidate> {
        let (mut batch, before) = (Vec::new(), self.bytes);
        while before - self.bytes < bytes
            && batch.len() < limit
            && let Some((candidate, size)) = self.sized.pop_front()
        {
            self.bytes -= size;
            batch.push(candidate);
        }
        batch
    }
}
