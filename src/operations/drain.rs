//! Takes a node out of service for good, without affecting clients. `retire` does it for a restart.
//!
//! The node announces the drain, which takes it off the ring. The new owners copy its keys,
//! and it leaves once every key has another replica. In a full cache, the [`Handoff`] may release keys instead.
//!
//! ```text
//!   announce Draining -> members settle -> what does only this node hold? --nothing--> announce Left
//!                                            ^            | something
//!                                            +-- a moment-+--> no progress, or no node to take it: refuse, or leave if forced
//! ```
//!
//! Invariants: a draining node neither accepts nor drops keys, and never leaves as a key's last live holder unless
//! forced, or the key fits nowhere and may be evicted.
//! Another owner must vouch for each key first. Draining nodes never vouch, so two concurrent drains cannot
//! rely on each other. A node that refuses to leave keeps draining and serving until it restarts.

use std::{
    collections::BTreeMap,
    pin::pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures::{StreamExt, future::BoxFuture};
use serde::Serialize;
use tokio::time::Instant;
use tracing::{info, warn};

use super::{handoff::Handoff, pages::pages, vouch::ask_to_vouch};
use crate::{
    core::{membership::AdvertisedState, registry::HolderState},
    key::{Key, NodeName},
    net::CallError,
    net::wire::calls::{self, DrainCounts, DrainTimeout},
    runtime::{Handover, Shared},
};

/// The interval between checks for keys that only this node holds.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Keys that the report of an unfinished drain lists.
const NAMED_MAX: usize = 100;
/// How long the node waits for others to learn that it left.
const GOODBYE_TIMEOUT: Duration = Duration::from_secs(2);

/// How long copied bytes count as progress while no key completes. A copy that keeps failing transfers bytes, too.
const COPY_MAX: Duration = Duration::from_secs(3600);
/// The time limit for a call to a member that drains while it makes progress.
const CALL_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

/// How a drain ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Drained {
    /// The node.
    pub node: NodeName,
    /// Whether the node has left. If not, it keeps draining, and the call may be repeated.
    pub left: bool,
    /// Keys without a replica on another live node. A node that is still scanning its disk stays even if this is 0.
    pub remaining: u64,
    /// Some of them, in order.
    pub keys: Vec<Key>,
    /// Keys that another node claims, but that no owner has confirmed yet.
    pub unchecked: u64,
    /// Keys that only this node held when the call began, and that another node holds now.
    pub handed_off: u64,
    /// Keys that fit on no other node, and that [`last_copies`](crate::config::NodeConfig::last_copies) allows to evict.
    /// They leave the cache with the node, and are not among the remaining ones.
    pub evicted: u64,
}

/// The progress of a drain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Draining {
    /// Seconds since it began.
    pub seconds: u64,
    /// Keys that only this node held at the start.
    pub keys: u64,
    /// Keys that only this node still holds.
    pub remaining: u64,
    /// Keys that another node claims, but that no owner has confirmed yet.
    pub unchecked: u64,
    /// Bytes that other nodes have copied since the start.
    pub bytes: u64,
}

/// Returns the progress, if this node is draining.
pub(crate) fn progress(shared: &Shared) -> Option<Draining> {
    let handover = (*shared.lifecycle.handover.snapshot())?;
    Some(Draining {
        seconds: shared.context.uptime().saturating_sub(handover.began).as_secs(),
        keys: handover.keys,
        remaining: handover.remaining,
        unchecked: handover.unchecked,
        bytes: shared.traffic.copied.load(Ordering::Relaxed) - handover.copied_before,
    })
}

/// The deadline of a drain, which progress may extend.
#[derive(Debug, Clone, Copy)]
struct Deadline {
    at: Instant,
    extension: Option<Duration>,
}

impl Deadline {
    fn new(timeout: DrainTimeout) -> Self {
        let (DrainTimeout::Total(ms) | DrainTimeout::Stalled(ms)) = timeout;
        let duration = Duration::from_millis(ms.into());
        Self {
            at: Instant::now() + duration,
            extension: matches!(timeout, DrainTimeout::Stalled(_)).then_some(duration),
        }
    }

    fn extend(&mut self) {
        self.at = self.extension.map_or(self.at, |extension| Instant::now() + extension);
    }

    fn has_passed(self) -> bool {
        Instant::now() >= self.at
    }
}

/// The keys that keep this node from leaving.
#[derive(Debug, Default)]
struct AtRisk {
    only_here: Vec<Key>,
    /// Keys that another node claims, but that no owner has vouched for.
    unchecked: usize,
    /// Whether all keys were considered, which requires a finished disk scan.
    is_complete: bool,
}

impl AtRisk {
    fn is_clear(&self) -> bool {
        self.is_complete && self.only_here.is_empty() && self.unchecked == 0
    }
}

/// Drains this node until `timeout`, then leaves if every key has another replica or `force` is set. If the call is
/// cancelled, the node keeps draining.
pub(crate) fn drain(shared: &Arc<Shared>, force: bool, timeout: DrainTimeout) -> BoxFuture<'_, Drained> {
    Box::pin(async move {
        let mut deadline = Deadline::new(timeout);
        if !shared.lifecycle.draining.swap(true, Ordering::AcqRel) {
            info!(node = %shared.context.name, "draining");
        }
        // A node that is being restored announces its state by itself.
        let _ = shared.ports.membership.announce(AdvertisedState::Draining);
        let (sole, _) = matching_keys(shared, |key| is_only_here(shared, key)).await;
        settled(shared, deadline.at).await;
        deadline.extend();
        let handoff = Handoff::new(shared);
        let at_risk = tokio::select! {
            biased;
            never = handoff.run() => match never {},
            at_risk = wait_for_replicas(shared, &handoff, deadline) => at_risk,
        };
        let handed_off = sole.iter().filter(|key| is_here(shared, key) && !is_only_here(shared, key)).count() as u64;
        let evicted = handoff.released_keys().iter().filter(|key| is_only_here(shared, key)).count() as u64;
        let left = at_risk.is_clear() || force;
        if left {
            leave(shared).await;
        }
        let AtRisk { only_here: mut keys, unchecked, .. } = at_risk;
        if let Some(first) = keys.first() {
            warn!(keys = keys.len(), %first, left, "these keys have no replica on another live node");
        }
        let remaining = keys.len() as u64;
        keys.truncate(NAMED_MAX);
        Drained {
            node: shared.context.name.clone(),
            left,
            remaining,
            keys,
            unchecked: unchecked as u64,
            handed_off,
            evicted,
        }
    })
}

/// Waits until other owners vouch for all keys, and publishes the progress. Returns what is left.
async fn wait_for_replicas(shared: &Arc<Shared>, handoff: &Handoff<'_>, mut deadline: Deadline) -> AtRisk {
    let activity = || (shared.traffic.copied.load(Ordering::Relaxed), shared.disk.scan_found.load(Ordering::Acquire));
    let began = shared.context.uptime();
    let mut last_activity = activity();
    let mut handover = Handover { began, keys: 0, remaining: 0, unchecked: 0, copied_before: last_activity.0 };
    let mut best = (true, usize::MAX, usize::MAX);
    let mut improved = Instant::now();
    let mut at_risk = keys_at_risk(shared, handoff, deadline).await;
    loop {
        handover.remaining = at_risk.only_here.len() as u64;
        handover.unchecked = at_risk.unchecked as u64;
        handover.keys = handover.keys.max(handover.remaining);
        shared.lifecycle.handover.publish(Some(handover).into());
        let work = (!at_risk.is_complete, at_risk.only_here.len(), at_risk.unchecked);
        let is_active = std::mem::replace(&mut last_activity, activity()) != last_activity;
        if work < best {
            best = work;
            improved = Instant::now();
            deadline.extend();
        } else if is_active && improved.elapsed() < COPY_MAX {
            deadline.extend();
        }
        let is_stuck = handoff.has_offered_all()
            && !a_node_may_take_them(shared)
            && !shared.lookup.view.load().is_a_member_arriving()
            && at_risk.only_here.iter().any(|key| !handoff.is_released(key));
        if at_risk.is_clear() || is_stuck || deadline.has_passed() {
            return at_risk;
        }
        tokio::time::sleep(CHECK_INTERVAL).await;
        at_risk.only_here.retain(|key| is_only_here(shared, key) && !handoff.is_released(key));
        if at_risk.only_here.is_empty() {
            // This also finds the keys that were fetched meanwhile.
            at_risk = keys_at_risk(shared, handoff, deadline).await;
        }
    }
}

/// Drains another member.
pub(crate) async fn at_peer(
    shared: &Shared,
    node: &NodeName,
    force: bool,
    timeout: DrainTimeout,
) -> Result<Drained, CallError> {
    let peer = shared.peers.peer(node).await?;
    // After its keys, the peer hands off its actors, within a timeout of its own.
    let (drained, counts) = peer.call(calls::DrainCounted(calls::DrainUntil { force, timeout }), CALL_MAX).await?;
    let calls::Drained { left, remaining, keys } = drained;
    let DrainCounts { unchecked, handed_off, evicted } = counts;
    Ok(Drained { node: node.clone(), left, remaining, keys, unchecked, handed_off, evicted })
}

/// Drains this node at the request of a peer.
pub(crate) async fn for_peer(shared: &Arc<Shared>, call: calls::DrainUntil) -> (calls::Drained, DrainCounts) {
    let Drained { left, remaining, keys, unchecked, handed_off, evicted, .. } =
        drain(shared, call.force, call.timeout).await;
    (calls::Drained { left, remaining, keys }, DrainCounts { unchecked, handed_off, evicted })
}

/// Announces a permanent departure, and waits for that to spread.
async fn leave(shared: &Arc<Shared>) {
    shared.context.services.hand_off().await;
    say(shared, AdvertisedState::Left).await;
}

/// Announces a temporary departure, and waits for that to spread. Observers, and drained or disposable nodes, leave permanently.
pub(crate) async fn say_goodbye(shared: &Arc<Shared>) {
    let for_good = shared.context.provider.is_none()
        || shared.context.services.announced.is_disposable
        || shared.lifecycle.draining.load(Ordering::Acquire);
    say(shared, if for_good { AdvertisedState::Left } else { AdvertisedState::Away }).await;
}

async fn say(shared: &Arc<Shared>, goodbye: AdvertisedState) {
    let _ = tokio::time::timeout(GOODBYE_TIMEOUT, shared.ports.membership.leave(goodbye)).await;
}

/// Waits until the drain is visible and membership has settled, so that concurrent drains are known.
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

/// Returns the keys, held or being fetched, that no other owner vouches for. No owner is asked after the deadline,
/// which each confirmation extends for this pass.
async fn keys_at_risk(shared: &Arc<Shared>, handoff: &Handoff<'_>, mut deadline: Deadline) -> AtRisk {
    deadline.extend();
    let is_scanned = || shared.disk.scanned.load(Ordering::Acquire);
    let mut at_risk = AtRisk::default();
    let size = shared.context.limits.page_keys.min(shared.context.limits.vouch_keys);
    let mut pages = pin!(pages(&shared.ports.registry, None, size));
    while is_scanned() {
        let page = match pages.next().await {
            Some(Ok(page)) if is_scanned() => page,
            Some(_) => break,
            None => return AtRisk { is_complete: true, ..at_risk },
        };
        let mut owned: BTreeMap<NodeName, Vec<Key>> = BTreeMap::new();
        for key in page.keys.into_iter().filter(|key| is_here(shared, key) && !handoff.is_released(key)) {
            match other_owner_with(shared, &key) {
                Some(owner) => owned.entry(owner).or_default().push(key),
                None if is_only_here(shared, &key) => at_risk.only_here.push(key),
                None => at_risk.unchecked += 1,
            }
        }
        for (owner, keys) in owned {
            at_risk.unchecked += keys.len();
            if deadline.has_passed() {
                continue;
            }
            let vouched = ask_to_vouch(&shared.peers, &shared.lookup, &owner, keys).await;
            at_risk.unchecked -= vouched.iter().filter(|vouched| **vouched).count();
            if vouched.contains(&true) {
                deadline.extend();
            }
        }
    }
    at_risk
}

/// Returns the known keys that match, and whether all local keys were among the candidates.
pub(super) async fn matching_keys(shared: &Shared, matches: impl Fn(&Key) -> bool) -> (Vec<Key>, bool) {
    let mut found = Vec::new();
    let mut knows_all = shared.disk.scanned.load(Ordering::Acquire);
    let mut pages = pin!(pages(&shared.ports.registry, None, shared.context.limits.page_keys));
    while let Some(page) = pages.next().await {
        knows_all &= page.is_ok() && shared.disk.scanned.load(Ordering::Acquire);
        found.extend(page.unwrap_or_default().keys.into_iter().filter(&matches));
    }
    (found, knows_all)
}

/// Returns whether `key` is here and on no remaining node.
fn is_only_here(shared: &Shared, key: &Key) -> bool {
    let view = shared.lookup.view.load();
    let others = |(name, state): &(NodeName, HolderState)| {
        *name != shared.context.name && *state == HolderState::Ready && view.is_staying(name)
    };
    is_here(shared, key) && !shared.lookup.holders(key).iter().any(others)
}

/// Returns whether this node holds or is fetching `key`.
fn is_here(shared: &Shared, key: &Key) -> bool {
    shared.lookup.own_claim(key).is_some_and(|state| state.is_there() || state == HolderState::Fetching)
}

/// Returns the first other remaining owner that holds `key`.
fn other_owner_with(shared: &Shared, key: &Key) -> Option<NodeName> {
    let view = shared.lookup.view.load();
    let mut owners = shared.lookup.live_owners(&view, key);
    owners.extend(shared.lookup.effective_owners(&view, key).into_iter().filter(|name| view.is_staying(name)));
    let has_it = |name: &&NodeName| shared.lookup.index.state(key, name) == Some(HolderState::Ready);
    owners.iter().filter(|name| **name != shared.context.name).find(has_it).cloned()
}
