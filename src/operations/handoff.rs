//! Hands off the keys of a draining node to members that are short of space. Those with space copy them by themselves.
//!
//! ```text
//!  most valuable first --Offer--> new owner --worth more than its next victim--> copies the key
//!                                     \--no space--> may the last copy be evicted? --yes--> released
//!                                                              \--no--> KeepCopy, whatever it displaces
//! ```

use std::{
    cmp::Reverse,
    collections::BTreeSet,
    convert::Infallible,
    pin::pin,
    sync::{
        Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures::{StreamExt, stream};
use tokio::time::{Instant, sleep};
use tracing::debug;

use super::{last_copy::LastCopyGuard, pages::pages};
use crate::{
    core::{
        balancer::{EvictionReason, LastCopyRule, Value},
        registry::HolderState,
        updater::{FETCH_MAX, OriginAccess},
    },
    key::{Key, NodeName},
    net::wire::{
        Ensured, Rejection,
        calls::{KeepCopy, Offer, Offered},
    },
    provider::UpdateReason,
    runtime::{Shared, free_space::members_with_space},
};

const PASS_INTERVAL: Duration = Duration::from_millis(500);
/// How long an offer waits for the eviction that the previous ones have caused.
const EVICTION_TIMEOUT: Duration = Duration::from_secs(1);
const EVICTION_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Keys that are released together, and the time to confirm them. Each batch is progress of the drain.
const BATCH_KEYS: usize = 64;
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);

/// The state of one drain's offers.
pub(super) struct Handoff<'a> {
    shared: &'a Shared,
    /// Keys that fit nowhere, and may be evicted.
    released: Mutex<BTreeSet<Key>>,
    has_offered_all: AtomicBool,
}

impl<'a> Handoff<'a> {
    pub(super) fn new(shared: &'a Shared) -> Self {
        Self { shared, released: Mutex::default(), has_offered_all: AtomicBool::new(false) }
    }

    /// Offers keys until it is dropped.
    pub(super) async fn run(&self) -> Infallible {
        loop {
            for batch in self.pending().await.chunks(BATCH_KEYS) {
                self.hand_off(batch.to_vec()).await;
            }
            self.has_offered_all.store(true, Ordering::Release);
            sleep(PASS_INTERVAL).await;
        }
    }

    pub(super) fn has_offered_all(&self) -> bool {
        self.has_offered_all.load(Ordering::Acquire)
    }

    /// Returns whether the node may leave without `key`. A new pin or an outage of its origin revokes that.
    pub(super) fn is_released(&self, key: &Key) -> bool {
        self.released().contains(key) && LastCopyGuard::of(self.shared).rule(key) != LastCopyRule::Keep
    }

    pub(super) fn released_keys(&self) -> Vec<Key> {
        let keys = self.released().clone();
        keys.into_iter().filter(|key| self.is_released(key)).collect()
    }

    fn released(&self) -> MutexGuard<'_, BTreeSet<Key>> {
        self.released.lock().expect("no panic under this lock")
    }

    /// Returns the local keys that no new owner has or will copy by itself, the most valuable first.
    async fn pending(&self) -> Vec<Key> {
        let Shared { context, lookup, gossip, ports, .. } = self.shared;
        let view = lookup.view.snapshot();
        let spacious = members_with_space(context, lookup, gossip);
        if view.ring().nodes().iter().all(|node| spacious.contains(node) || !view.is_staying(node)) {
            return Vec::new();
        }
        let is_pending = |key: &Key| {
            let is_served = |owner: &NodeName| {
                spacious.contains(owner) || lookup.index.state(key, owner).is_some_and(HolderState::has_it)
            };
            lookup.own_claim(key).is_some_and(HolderState::is_there)
                && !lookup.live_owners(&view, key).iter().any(is_served)
                && !self.is_released(key)
        };
        let mut keys = Vec::new();
        let mut pages = pin!(pages(&ports.registry, None, context.limits.page_keys));
        while let Some(Ok(page)) = pages.next().await {
            keys.extend(page.keys.into_iter().filter(is_pending));
        }
        sort_by_value(self.shared, &mut keys);
        keys
    }

    async fn hand_off(&self, keys: Vec<Key>) {
        let shared = self.shared;
        let concurrency = self.shared.context.limits.hand_overs;
        let offers = stream::iter(keys).map(|key| async move { fits_nowhere(shared, &key).await.then_some(key) });
        let mut declined: Vec<Key> = offers.buffered(concurrency).flat_map(stream::iter).collect().await;
        let stop = shared.context.uptime() + CONFIRM_TIMEOUT;
        let evictable = LastCopyGuard::of(shared).confirm(declined.clone(), stop).await;
        declined.retain(|key| !evictable.contains(key));
        self.released().extend(evictable);
        let insist = |key: Key| async move {
            let owner = shared.lookup.live_owners(&shared.lookup.view.load(), &key).into_iter().next();
            if let Some(owner) = owner {
                copy_to(shared, &owner, key, FETCH_MAX).await;
            }
        };
        stream::iter(declined).for_each_concurrent(concurrency, insist).await;
    }
}

/// Sorts pinned keys first, and the others by the value of their last copies.
pub(super) fn sort_by_value(shared: &Shared, keys: &mut [Key]) {
    let now = shared.context.uptime();
    keys.sort_by_cached_key(|key| {
        let value = Value::of(now, EvictionReason::LastCopy, shared.traffic.reads().of(key));
        Reverse((shared.lookup.policy.pinned(key).is_some(), value))
    });
}

/// Asks `node` to copy `key`, and returns whether it has.
pub(super) async fn copy_to(shared: &Shared, node: &NodeName, key: Key, timeout: Duration) -> bool {
    let reply = async { shared.peers.peer(node).await?.call(KeepCopy { key: key.clone() }, timeout).await }.await;
    debug!(%key, to = %node, ?reply, "asked for a handoff");
    matches!(reply, Ok(Ensured::Ready(_)))
}

/// Offers `key` to its new owners in turn. Returns true if all of them reply that they have no space for it.
async fn fits_nowhere(shared: &Shared, key: &Key) -> bool {
    let view = shared.lookup.view.snapshot();
    let mut owners = shared.lookup.live_owners(&view, key);
    if owners.is_empty() {
        owners.extend(
            view.ring()
                .walk(key)
                .find(|node| view.is_staying(node) && view.member(node).is_some_and(|it| !it.has_no_data()))
                .cloned(),
        );
    }
    let reads = shared.traffic.reads().of(key).report(shared.context.uptime(), 0);
    let mut declines = 0;
    for owner in &owners {
        let offer = Offer { key: key.clone(), reads };
        match async { shared.peers.peer(owner).await?.call(offer, FETCH_MAX).await }.await {
            Ok(Offered::Taken) => return false,
            Ok(Offered::NoSpace) => declines += 1,
            Err(error) => debug!(%key, %owner, %error, "cannot offer the key"),
        }
    }
    declines > 0 && declines == owners.len()
}

/// Copies an offered key if it is worth its space.
///
/// # Errors
/// The copy has failed for another reason than space.
pub(crate) async fn consider(shared: &Shared, Offer { key, reads }: Offer) -> Result<Offered, Rejection> {
    let Shared { context, disk, traffic, .. } = shared;
    if shared.lifecycle.is_on_its_way_out() || disk.degraded().is_some() || !disk.scanned.load(Ordering::Acquire) {
        return Err(Rejection::Overloaded);
    }
    traffic.reads().merge(context.uptime(), &key, reads);
    let reads = traffic.reads().of(&key);
    let deadline = Instant::now() + EVICTION_TIMEOUT;
    let is_worth_it = || disk.accepts() && disk.evicted().admits_handoff(context.uptime(), reads);
    while is_worth_it() && disk.watermarks().excess() > 0 && Instant::now() < deadline {
        sleep(EVICTION_POLL_INTERVAL).await;
    }
    if !is_worth_it() {
        return Ok(Offered::NoSpace);
    }
    match shared.ports.updater.ensure(key.clone(), OriginAccess::PeersOnly, UpdateReason::Repair).await {
        Ok(Ensured::Ready(_)) => Ok(Offered::Taken),
        Ok(_) if disk.space.has_refused(&key) => Ok(Offered::NoSpace),
        Ok(failure) => Err(Rejection::Failed(failure.error_text().unwrap_or_default())),
        Err(_) => Err(Rejection::Stopping),
    }
}
