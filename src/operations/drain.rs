//! Taking a node out of service so that no client notices.
//!
//! **For good** (`drain`): the node announces that it drains, which takes it off the ring. The new
//! owners of its keys copy them from it. Once no key is on it alone, it leaves.
//!
//! ```text
//!   announce Draining -> members settle -> what does only this node hold? --nothing--> announce Left
//!                                            ^            | something
//!                                            +-- a moment-+--> out of time, or no node to take it: refuse, or leave if forced
//! ```
//!
//! **For a while** (`retire`, when it has to stop): the node announces it and keeps its place on
//! the ring for `repair_delay`, so its absence causes no copies, except of keys that no other live
//! node has.
//!
//! Invariants: a draining node takes no new keys and drops none; it does not leave as the last live
//! holder of a key unless it is forced to. Before it leaves, another owner vouches for each key, which
//! a node that drains never does: two that drain at once do not rely on each other, even if neither
//! has heard of the other's drain. A node that refused to leave goes on draining and
//! serving; only a restart makes it take keys again.

use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::StreamExt;
use serde::Serialize;
use tokio::time::Instant;
use tracing::{info, warn};

use super::{pages::pages, vouch::ask_to_vouch};
use crate::{
    core::{membership::AdvertisedState, registry::HolderState},
    key::{Key, NodeName},
    net::wire::{Ensured, calls::KeepCopy},
    runtime::{Handover, Shared},
};

/// Pause between two checks of which keys are still on this node alone.
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// The most keys that the report of an unfinished drain names.
const NAMED_MAX: usize = 100;
/// How long the node waits for others to learn that it left.
const GOODBYE: Duration = Duration::from_secs(2);

/// How a drain ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Drained {
    /// The node.
    pub node: NodeName,
    /// Whether it has left. If not, it goes on draining, and the call may be repeated.
    pub left: bool,
    /// Keys that no other live node has. A node that still scans its disk does not know them, and stays even if this is 0.
    pub remaining: u64,
    /// Some of them, in order.
    pub keys: Vec<Key>,
}

/// How far a node that drains has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Draining {
    /// Seconds since it began.
    pub seconds: u64,
    /// Keys that no other live node had when it began.
    pub keys: u64,
    /// Those that still no other live node has.
    pub remaining: u64,
    /// What other nodes have copied from it since then, in bytes.
    pub bytes: u64,
}

/// How far this node has come, if it drains.
pub(crate) fn progress(shared: &Shared) -> Option<Draining> {
    let handover = (*shared.lifecycle.handover.snapshot())?;
    Some(Draining {
        seconds: shared.context.uptime().saturating_sub(handover.began).as_secs(),
        keys: handover.keys,
        remaining: handover.remaining,
        bytes: shared.traffic.copied.load(Ordering::Relaxed) - handover.copied_before,
    })
}

/// Drains this node for at most `patience`, then leaves if no key is on it alone or if `force` is
/// set. Cancelling leaves it draining.
pub(crate) async fn drain(shared: &Arc<Shared>, force: bool, patience: Duration) -> Drained {
    let deadline = Instant::now() + patience;
    if !shared.lifecycle.draining.swap(true, Ordering::AcqRel) {
        info!(node = %shared.context.name, "draining");
    }
    // A node that is being restored announces its state by itself.
    let _ = shared.ports.membership.announce(AdvertisedState::Draining);
    settled(shared, deadline).await;
    let copied_before = shared.traffic.copied.load(Ordering::Relaxed);
    let (mut sole, mut knows_all) = keys_at_risk(shared, deadline).await;
    let mut handover = Handover { began: shared.context.uptime(), keys: 0, remaining: 0, copied_before };
    let mut note = |remaining: usize| {
        handover.remaining = remaining as u64;
        handover.keys = handover.keys.max(handover.remaining);
        shared.lifecycle.handover.publish(Some(handover).into());
    };
    note(sole.len());
    while Instant::now() < deadline {
        let is_over = if sole.is_empty() { knows_all } else { !a_node_may_take_them(shared) };
        if is_over {
            break;
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
        sole.retain(|key| is_only_here(shared, key));
        if sole.is_empty() {
            // Keys that were being fetched meanwhile are not among them.
            (sole, knows_all) = keys_at_risk(shared, deadline).await;
        }
        note(sole.len());
    }
    let left = (sole.is_empty() && knows_all) || force;
    if left {
        leave(shared).await;
    }
    if !sole.is_empty() {
        warn!(keys = sole.len(), first = %sole[0], left, "no other live node has these");
    }
    let remaining = sole.len() as u64;
    sole.truncate(NAMED_MAX);
    Drained { node: shared.context.name.clone(), left, remaining, keys: sole }
}

/// Announces that this node leaves for good, and returns when others had time to learn it.
async fn leave(shared: &Arc<Shared>) {
    say(shared, AdvertisedState::Left).await;
}

/// Announces that the node is away for a while, unless it has drained; an observer, which holds no
/// place, leaves for good. Returns when others had time to learn it.
pub(crate) async fn say_goodbye(shared: &Arc<Shared>) {
    let for_good = shared.context.provider.is_none() || shared.lifecycle.draining.load(Ordering::Acquire);
    say(shared, if for_good { AdvertisedState::Left } else { AdvertisedState::Away }).await;
}

async fn say(shared: &Arc<Shared>, goodbye: AdvertisedState) {
    let _ = tokio::time::timeout(GOODBYE, shared.ports.membership.leave(goodbye)).await;
}

/// Announces that this node is about to be away for a while, and has others copy the keys that only
/// it has, for at most `patience`. It keeps its place on the ring, so that its absence causes no
/// other copies.
pub(crate) async fn retire(shared: &Arc<Shared>, patience: Duration) {
    let deadline = Instant::now() + patience;
    if shared.context.provider.is_none() || shared.lifecycle.draining.load(Ordering::Acquire) {
        return;
    }
    shared.lifecycle.leaving.store(true, Ordering::Release);
    let _ = shared.ports.membership.announce(AdvertisedState::Leaving);
    if patience.is_zero() {
        return;
    }
    if tokio::time::timeout_at(deadline, hand_over_all(shared, deadline)).await.is_err() {
        warn!(node = %shared.context.name, "some keys that only this node has were not handed over in time");
    }
}

/// Hands over each key that only this node has, once. During a scan, keys follow as the node finds them.
async fn hand_over_all(shared: &Arc<Shared>, deadline: Instant) {
    let (mut tried, at_once) = (BTreeSet::new(), shared.context.limits.hand_overs);
    while a_node_may_take_them(shared) {
        let (mut sole, knows_all) = keys_only_here(shared).await;
        sole.retain(|key| shared.lookup.own_claim(key).is_some_and(HolderState::is_there) && tried.insert(key.clone()));
        futures::stream::iter(sole).for_each_concurrent(at_once, |key| hand_over(shared, key, deadline)).await;
        if knows_all {
            break;
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

/// Has the next node on the key's walk around the ring copy it.
async fn hand_over(shared: &Arc<Shared>, key: Key, deadline: Instant) {
    let view = shared.lookup.view.snapshot();
    let takes = |name: &&NodeName| **name != shared.context.name && view.is_staying(name) && !view.is_full(name);
    let Some(name) = view.ring().walk(&key).find(takes).cloned() else { return };
    let copied = async {
        let peer = shared.peers.peer(&name).await.ok()?;
        let patience = deadline.saturating_duration_since(Instant::now());
        match peer.call(KeepCopy { key: key.clone() }, patience).await {
            Ok(Ensured::Ready(_)) => Some(()),
            _ => None,
        }
    };
    match copied.await {
        Some(()) => info!(%key, to = %name, "handed over"),
        None => warn!(%key, to = %name, "the key could not be handed over"),
    }
}

/// Waits until this node is seen to drain and the members have settled: by then it knows of other
/// nodes that drain as well.
async fn settled(shared: &Arc<Shared>, deadline: Instant) {
    let is_draining = shared.lookup.view.wait_for(|view| view.is_draining());
    let settled = async {
        is_draining.await;
        while shared.context.uptime() < shared.lookup.settled_at() {
            tokio::time::sleep(shared.context.config.profile.gossip_interval).await;
        }
    };
    let _ = tokio::time::timeout_at(deadline, settled).await;
}

fn a_node_may_take_them(shared: &Shared) -> bool {
    let view = shared.lookup.view.load();
    view.accepting().any(|name| *name != shared.context.name)
}

/// The keys that this node has, or is about to, and that no other owner vouches for. After the deadline, no owner is asked.
///
/// Also returns whether these are all of them. The registry lacks keys until it has scanned the disk, which it does anew
/// after each failure.
async fn keys_at_risk(shared: &Arc<Shared>, deadline: Instant) -> (Vec<Key>, bool) {
    let is_scanned = || shared.disk.scanned.load(Ordering::Acquire);
    let mut at_risk = Vec::new();
    let size = shared.context.limits.page_keys.min(shared.context.limits.vouch_keys);
    let mut pages = pin!(pages(&shared.ports.registry, None, size));
    while is_scanned() {
        let page = match pages.next().await {
            Some(Ok(page)) if is_scanned() => page,
            Some(_) => break,
            None => return (at_risk, true),
        };
        let mut owned: BTreeMap<NodeName, Vec<Key>> = BTreeMap::new();
        for key in page.keys.into_iter().filter(|key| is_here(shared, key)) {
            match other_owner_with(shared, &key) {
                Some(owner) => owned.entry(owner).or_default().push(key),
                None => at_risk.push(key),
            }
        }
        for (owner, keys) in owned {
            if Instant::now() >= deadline {
                at_risk.extend(keys);
                continue;
            }
            let vouched = ask_to_vouch(&shared.peers, &shared.lookup, &owner, keys.clone()).await;
            at_risk.extend(keys.into_iter().zip(vouched).filter(|(_, vouched)| !vouched).map(|(key, _)| key));
        }
    }
    (at_risk, false)
}

/// The keys that no node has that stays, and whether these are all of them.
async fn keys_only_here(shared: &Arc<Shared>) -> (Vec<Key>, bool) {
    let (mut sole, mut knows_all) = (Vec::new(), shared.disk.scanned.load(Ordering::Acquire));
    let mut pages = pin!(pages(&shared.ports.registry, None, shared.context.limits.page_keys));
    while let Some(page) = pages.next().await {
        knows_all &= page.is_ok() && shared.disk.scanned.load(Ordering::Acquire);
        sole.extend(page.unwrap_or_default().keys.into_iter().filter(|key| is_only_here(shared, key)));
    }
    (sole, knows_all)
}

/// Whether this node has `key`, or is about to, and no node that stays has it.
fn is_only_here(shared: &Shared, key: &Key) -> bool {
    let view = shared.lookup.view.load();
    let others = |(name, state): &(NodeName, HolderState)| {
        *name != shared.context.name && *state == HolderState::Ready && view.is_staying(name)
    };
    is_here(shared, key) && !shared.lookup.holders(key).iter().any(others)
}

/// Whether this node has `key`, or is about to.
fn is_here(shared: &Shared, key: &Key) -> bool {
    shared.lookup.own_claim(key).is_some_and(|state| state.is_there() || state == HolderState::Fetching)
}

/// The first other owner that stays and claims to have `key`.
fn other_owner_with(shared: &Shared, key: &Key) -> Option<NodeName> {
    let owners = shared.lookup.live_owners(&shared.lookup.view.load(), key);
    let has_it = |name: &&NodeName| shared.lookup.index.state(key, name) == Some(HolderState::Ready);
    owners.iter().filter(|name| **name != shared.context.name).find(has_it).cloned()
}
