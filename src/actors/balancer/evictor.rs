//! Carries out the eviction policy, in a task beside the actor.
//!
//! ```text
//!  rank the keys --> take a batch --> owners vouch, origin confirms --Approve--> remove --> measure
//!                        ^---------------------------------------------------------------------'
//! ```
//!
//! It evicts whatever exceeds the target, so that new keys find space. An update that still does not fit sends a [`Demand`].

use std::{collections::VecDeque, sync::atomic::Ordering, time::Duration};

use futures::future::{join, join_all};
use ractor::ActorRef;
use tokio::{
    sync::{Notify, mpsc, oneshot},
    time::{sleep, timeout},
};
use tracing::debug;

use super::{
    Parts,
    candidates::{self, Busy, IN_USE, Scope},
    disk_pressure,
    message::Message,
    vouching,
};
use crate::{
    config::LastCopies,
    core::{
        balancer::{Candidate, DiskPressure, EvictionReason, Need, readiness::is_joining, victims},
        registry::HolderState,
    },
    key::Key,
    net::wire::calls::FreeSpace,
    operations::disk_watch::measure,
    util::expiry_map::ExpiryMap,
};

/// One ranking supplies one in this many held keys, so the cost per eviction does not grow with their number.
const RANKED_SHARE: usize = 16;
/// How long a ranking is used: this long, plus a millisecond per known key.
const RANKING_TTL: Duration = Duration::from_secs(2);
/// After a ranking without candidates, the pause is this multiple of its duration.
const IDLE_FACTOR: u32 = 20;
/// How long a key is skipped after its eviction was refused or has failed.
const REFUSED_TTL: Duration = Duration::from_secs(5);
/// The range of the pause while evictions free nothing, because something else is filling the disk.
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(60);
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(10);
const REMOVAL_POLL_INTERVAL: Duration = Duration::from_millis(5);
const PEER_TIMEOUT: Duration = Duration::from_secs(2);
/// Rankings per demand. If another node evicts at the same time, replicas turn into last copies after the first.
const RANKINGS_MAX: usize = 2;

/// A request to evict until an update of `key` fits. The reply says whether it does.
pub(super) struct Demand {
    pub(super) key: Key,
    pub(super) need: Need,
    pub(super) reply: oneshot::Sender<bool>,
}

/// Measures and evicts until the actor drops its end of `demands`.
pub(super) async fn run(parts: Parts, actor: ActorRef<Message>, mut demands: mpsc::Receiver<Demand>) {
    let mut evictor = Evictor {
        parts: &parts,
        actor,
        ranked: VecDeque::new(),
        ranked_until: Duration::ZERO,
        held: 0,
        refused: ExpiryMap::default(),
        backoff: Duration::ZERO,
        paused_until: Duration::ZERO,
    };
    let measured = Notify::new();
    let evict = async {
        loop {
            tokio::select! {
                biased;
                demand = demands.recv() => match demand {
                    Some(Demand { key, need, reply }) => {
                        let _ = reply.send(evictor.make_room(&key, need).await);
                    }
                    None => return,
                },
                () = measured.notified() => if evictor.step().await {
                    measured.notify_one();
                },
            }
        }
    };
    tokio::select! {
        biased;
        () = disk_pressure::monitor(&parts, &measured) => {}
        () = evict => {}
    }
}

struct Evictor<'a> {
    parts: &'a Parts,
    actor: ActorRef<Message>,
    /// The next victims, least valuable first.
    ranked: VecDeque<Candidate>,
    ranked_until: Duration,
    /// The number of local keys at the last ranking.
    held: usize,
    refused: ExpiryMap,
    backoff: Duration,
    paused_until: Duration,
}

impl Evictor<'_> {
    /// Evicts one batch if the disk is above its target. Returns whether to continue at once.
    async fn step(&mut self) -> bool {
        let parts = self.parts;
        let before = self.parts.disk.watermarks();
        if before.excess() == 0 {
            (self.backoff, self.paused_until) = Default::default();
            return false;
        }
        let scope = if before.has_space_elsewhere() { Scope::Replicas } else { Scope::All };
        if !self.may_evict(scope) {
            return false;
        }
        parts.traffic.count_reads();
        if self.ranked.is_empty() || parts.context.uptime() >= self.ranked_until {
            self.rank(scope).await;
        }
        let batch = self.next_batch(before.excess(), scope).await;
        if batch.is_empty() {
            return false;
        }
        let evicted = self.evict(batch, scope).await;
        let after = parts.disk.watermarks();
        if after.pressure() != DiskPressure::Full || after.excess() < before.excess() {
            self.backoff = Duration::ZERO;
        } else if evicted > 0 {
            self.backoff = (self.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
            self.paused_until = parts.context.uptime() + self.backoff;
        }
        // Replicas that move to other nodes are paced, because those have to copy them.
        scope == Scope::All && evicted > 0
    }

    fn may_evict(&self, scope: Scope) -> bool {
        let Parts { context, lookup, disk, lifecycle, .. } = self.parts;
        let view = lookup.view.load();
        // The others take over replicas once they know that this node is full.
        let is_known = || view.is_full(&context.name) && context.uptime() >= lookup.settled_at();
        context.uptime() >= self.paused_until
            && disk.scanned.load(Ordering::Acquire)
            && disk.degraded().is_none()
            && !(is_joining(&view) || lifecycle.is_on_its_way_out())
            && (scope == Scope::All || is_known())
    }

    async fn rank(&mut self, scope: Scope) {
        let parts = self.parts;
        let began = self.parts.context.uptime();
        let (mut found, held) = candidates::scan(parts, scope).await;
        let now = parts.context.uptime();
        self.refused.take_due(now, usize::MAX);
        found.retain(|one| !self.is_blocked(one));
        self.ranked = victims(now, found, held, held.div_ceil(RANKED_SHARE)).into();
        self.held = held;
        self.ranked_until = now + RANKING_TTL + Duration::from_millis(parts.lookup.index.len() as u64);
        if self.ranked.is_empty() {
            self.paused_until = now + ((now - began) * IDLE_FACTOR).min(BACKOFF_MAX);
        }
    }

    /// Returns whether evicting this key would probably be refused.
    fn is_blocked(&self, candidate: &Candidate) -> bool {
        self.refused.get(&candidate.key).is_some() || candidates::busy(self.parts, candidate) == Some(Busy::InUse)
    }

    /// Takes the next victims that add up to `bytes`.
    async fn next_batch(&mut self, mut bytes: u64, scope: Scope) -> Vec<Candidate> {
        let mut batch = Vec::new();
        while bytes > 0
            && batch.len() < self.parts.context.limits.vouch_keys
            && self.ranked.front().is_some_and(|next| candidates::busy(self.parts, next) != Some(Busy::New))
            && let Some(next) = self.ranked.pop_front()
        {
            if candidates::is_current(self.parts, &next, scope, None) {
                bytes = bytes.saturating_sub(self.size_of(&next.key).await);
                batch.push(next);
            }
        }
        batch
    }

    /// Evicts for one update. Victims are sized first, so a key that cannot fit evicts nothing.
    async fn make_room(&mut self, key: &Key, need: Need) -> bool {
        let parts = self.parts;
        measure(&parts.context, &parts.disk, &parts.membership, false).await;
        let Some(goal) = parts.disk.watermarks().goal_for(need) else { return false };
        let missing = |bytes: u64| parts.disk.watermarks().shortfall(bytes);
        if missing(goal.required) == 0 && parts.disk.accepts() {
            return true;
        }
        let scope = if fits_elsewhere(parts, key, goal.required).await { Scope::Replicas } else { Scope::All };
        parts.disk.space.note_large_key();
        for _ in 0..RANKINGS_MAX {
            let (chosen, bytes) = self.choose(missing(goal.desired), scope).await;
            if bytes < missing(goal.required) {
                return false;
            }
            // Another process may free space concurrently, so each batch checks that it is still needed.
            for batch in chosen.chunks(parts.context.limits.vouch_keys).take_while(|_| missing(goal.desired) > 0) {
                if batch.iter().any(|one| candidates::busy(parts, one).is_some()) {
                    sleep(IN_USE).await;
                }
                self.evict(batch.to_vec(), scope).await;
            }
            if missing(goal.required) == 0 {
                return true;
            }
        }
        false
    }

    /// Returns the least valuable keys that add up to `wanted` bytes, or all candidates, and their size.
    async fn choose(&mut self, wanted: u64, scope: Scope) -> (Vec<Candidate>, u64) {
        self.parts.traffic.count_reads();
        let (found, held) = candidates::scan(self.parts, scope).await;
        self.held = held;
        let now = self.parts.context.uptime();
        self.refused.take_due(now, usize::MAX);
        let (free, blocked): (Vec<_>, Vec<_>) =
            victims(now, found, held, held).into_iter().partition(|one| !self.is_blocked(one));
        let mut ranked = free.into_iter().chain(blocked);
        let mut chosen = Vec::new();
        let mut bytes = 0_u64;
        while bytes < wanted
            && let Some(next) = ranked.next()
        {
            bytes = bytes.saturating_add(self.size_of(&next.key).await);
            chosen.push(next);
        }
        (chosen, bytes)
    }

    async fn size_of(&self, key: &Key) -> u64 {
        let used = self.parts.disk.watermarks().capacity().map_or(0, |capacity| capacity.used);
        self.parts.disk.space.estimate(key, used / self.held.max(1) as u64).await
    }

    /// Evicts the candidates that are confirmed and approved, and returns their number.
    async fn evict(&mut self, batch: Vec<Candidate>, scope: Scope) -> usize {
        let parts = self.parts;
        let until = vouching::relied_on_until(self.parts);
        let requests = vouching::requests(parts, batch.iter().map(|one| (one.key.clone(), one.reason)));
        let last_copies = batch.iter().filter(|one| one.reason == EvictionReason::LastCopy).map(|one| one.key.clone());
        // Probing stops in time for the first confirmations to be used.
        let guard = candidates::guard(parts);
        let stop = (parts.context.uptime() + until) / 2;
        let (vouched, confirmed) =
            join(vouching::vouched(parts, &requests), guard.confirm(last_copies.collect(), stop)).await;
        let is_cleared = |one: &&Candidate| vouched.contains(&one.key) || confirmed.contains(&one.key);
        let victims = batch.iter().filter(is_cleared).cloned().collect();
        let (reply, approved) = oneshot::channel();
        let _ = self.actor.send_message(Message::Approve { victims, until, scope, reply });
        let approved = approved.await.unwrap_or_default();
        remove(parts, &approved).await;
        for one in batch.iter().filter(|one| candidates::is_current(parts, one, scope, None)) {
            self.refused.set(&one.key, parts.context.uptime() + REFUSED_TTL);
        }
        measure(&parts.context, &parts.disk, &parts.membership, false).await;
        debug!(evicted = approved.len(), chosen = batch.len(), ?scope, "evicted a batch");
        approved.len()
    }
}

/// Drops the copies, and waits until their data is gone.
async fn remove(parts: &Parts, victims: &[Candidate]) {
    let removals = victims.iter().map(|Candidate { key, reason, .. }| async move {
        if vouching::withdraw(parts, key, *reason).await {
            parts.updater.evict(key.clone());
        }
    });
    join_all(removals).await;
    let deadline = parts.context.uptime() + REMOVAL_TIMEOUT;
    let is_pending = |one: &Candidate| parts.disk.leftovers().get(&one.key).is_some();
    while victims.iter().any(is_pending) && parts.context.uptime() < deadline {
        sleep(REMOVAL_POLL_INTERVAL).await;
    }
}

/// Returns whether the update can move on to a node that has `bytes` free.
async fn fits_elsewhere(parts: &Parts, key: &Key, bytes: u64) -> bool {
    let is_held = parts.lookup.own_claim(key).is_some_and(HolderState::has_it);
    if is_held || parts.context.config.last_copies == LastCopies::Drop {
        return false;
    }
    let mut others = parts.lookup.fetchers(key);
    others.retain(|name| *name != parts.context.name && parts.lookup.index.state(key, name).is_none());
    // The gossiped disk usage may be a minute old.
    let free = others.into_iter().map(|name| async move {
        let call = async { parts.peers.peer(&name).await?.call(FreeSpace, PEER_TIMEOUT).await };
        timeout(PEER_TIMEOUT, call).await.ok()?.ok()
    });
    join_all(free).await.into_iter().flatten().any(|free| free >= bytes)
}
