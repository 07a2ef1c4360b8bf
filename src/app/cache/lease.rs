//! Keeps a node from serving values whose invalidation it may have missed.
//!
//! An invalidation skips members that are considered dead. So a node holds back its values when a member appears, and
//! after a pause of its own process, until it has [compared numbers](crate::core::services::Coherence) with the others,
//! and has dropped the keys that it has missed.
//! A hit checks the view and the clock itself, because it may run before any background task has noticed either.
//!
//! With etcd, a node whose record has expired is dropped by the others, but sees no change. It then serves values only while all peers
//! confirm its group. Each confirmation is a promise to count no invalidation without it for a short time.

use std::{
    sync::{Arc, MutexGuard},
    time::Duration,
};

use futures::future::join_all;
use tokio::time::{Instant, timeout};
use tracing::info;

use super::{
    local::{Lease, Local, Standing},
    messages::{Compare, Missed},
};
use crate::{
    app::services::Retry,
    core::{
        membership::MemberState,
        services::{Group, Invalidated, Participant, Replay},
    },
    key::Key,
};

/// How long reads wait for a lease, in idle timeouts. That covers the detection of a peer's death.
const DOUBT_TIMEOUTS: u32 = 2;

impl Local {
    pub(super) fn has_lease(&self, now: Instant) -> bool {
        let is_valid = |lease: &Lease| now < lease.until && Arc::ptr_eq(&lease.view, &self.shared().lookup.view.load());
        self.lease.load().as_deref().is_some_and(is_valid)
    }

    /// Waits briefly for a lease. Returns false if the local values must be bypassed, as they always are on an observer.
    pub(super) async fn acquire_lease(&self) -> bool {
        let limit = self.shared().context.config.profile.idle_timeout * DOUBT_TIMEOUTS;
        let mut retry = Retry::default();
        while !self.has_lease(Instant::now()) {
            let (group, in_doubt_since) = {
                let (group, standing) = self.renew();
                (group, standing.in_doubt_since)
            };
            match in_doubt_since {
                None => break,
                Some(since) if group.on(group.view.me()).is_none() || since.elapsed() >= limit => return false,
                Some(_) => retry.pause(self.shared()).await,
            }
        }
        true
    }

    /// Brings the standing up to date with the view and the clock, and renews or revokes the lease.
    pub(super) fn renew(&self) -> (Arc<Group>, MutexGuard<'_, Standing>) {
        let mut standing = self.standing.lock().expect("no panic under this lock");
        let group = self.group();
        let now = Instant::now();
        let view = &group.view;
        let profile = &self.shared().context.config.profile;
        // Half the silence after which a member is declared dead, but longer than the time between renewals.
        let length = profile.gossip_interval * (profile.phi_threshold as u32 / 2).max(2);
        if now >= std::mem::replace(&mut standing.checked, now) + length {
            standing.coherence.paused();
        }
        let registered_until = **self.shared().lifecycle.registered_until.load();
        let is_unregistered = registered_until.is_some_and(|until| until <= now);
        if std::mem::replace(&mut standing.is_unregistered, is_unregistered) && !is_unregistered {
            standing.coherence.paused();
        }
        standing.promises.retain(|_, until| now < *until);
        let mut until = now + length;
        if let Some(registered_until) = registered_until {
            let confirmed = standing.confirmed.filter(|(digest, _)| *digest == group.digest);
            until = until.min(confirmed.map_or(registered_until, |(_, promised)| promised.max(registered_until)));
        }
        let peers = group.participants.iter().filter(|peer| peer.node != *view.me()).cloned().collect();
        standing
            .coherence
            .observe(peers, |peer| view.member(&peer.node).is_some_and(|it| it.incarnation == peer.incarnation));
        // A joining member has not completed any invalidation without the others.
        let is_verified = !standing.coherence.is_behind()
            && standing.coherence.unverified().0.iter().all(|peer| group.is(&peer.node, MemberState::Joining));
        let is_granted =
            is_verified && now < until && group.on(view.me()).is_some() && !group.is(view.me(), MemberState::Joining);
        standing.in_doubt_since = (!is_granted).then(|| standing.in_doubt_since.unwrap_or(now));
        self.lease.store(is_granted.then(|| Arc::new(Lease { view: view.clone(), until })));
        (group, standing)
    }

    /// Renews the lease for as long as the node runs.
    pub(super) async fn keep_lease(&self) {
        loop {
            drop(self.renew());
            self.end_abandoned_blocks();
            tokio::time::sleep(self.shared().context.config.profile.gossip_interval).await;
        }
    }

    /// Compares numbers with each unverified peer, for as long as the node runs.
    pub(super) async fn verify_peers(self: &Arc<Self>) {
        let mut views = self.shared().lookup.view.subscribe();
        loop {
            if self.renew().1.is_unregistered {
                self.confirm_group().await;
            } else {
                let peers = self.renew().1.coherence.unverified().0.clone();
                join_all(peers.iter().map(|peer| self.verify(peer, None))).await;
            }
            let _ = timeout(self.shared().context.config.profile.gossip_interval, views.changed()).await;
        }
    }

    /// Asks all peers for their promise. Without a peer, nobody would notice that another node has registered.
    async fn confirm_group(self: &Arc<Self>) {
        let group = self.group();
        let promise = self.shared().context.config.profile.idle_timeout;
        let until = Instant::now() + promise;
        let peers: Vec<_> = group.participants.iter().filter(|peer| peer.node != *group.view.me()).cloned().collect();
        let replies = join_all(peers.iter().map(|peer| self.verify(peer, Some(promise)))).await;
        if !replies.is_empty() && replies.iter().all(Option::is_some) {
            self.renew().1.confirmed = Some((group.digest, until));
        }
    }

    async fn verify(self: &Arc<Self>, peer: &Participant, promise: Option<Duration>) -> Option<()> {
        let (compare, epoch) = {
            let (group, standing) = self.renew();
            let from = group.on(group.view.me())?.clone();
            let missed = standing.coherence.missed_by(peer);
            (Compare { from, missed, promise, group: group.digest }, standing.coherence.unverified().1)
        };
        let missed = self.call(peer, &[], &compare, self.shared().context.config.profile.idle_timeout).await??;
        self.catch_up(peer, missed).await;
        self.renew().1.coherence.verified(peer, epoch);
        Some(())
    }

    pub(super) async fn on_compare(self: Arc<Self>, _: Key, compare: Compare) -> Option<u64> {
        let missed = {
            let (group, mut standing) = self.renew();
            if compare.group != group.digest {
                return None;
            }
            if let Some(until) = compare.promise.and_then(|promise| Instant::now().checked_add(promise)) {
                standing.promises.insert(compare.from.clone(), until);
            }
            standing.coherence.missed_by(&compare.from)
        };
        self.catch_up(&compare.from, compare.missed).await;
        Some(missed)
    }

    /// Drops what this node has missed, if `peer` has reported a new number. It has no lease until then, even if the caller is cancelled.
    async fn catch_up(self: &Arc<Self>, peer: &Participant, missed: u64) {
        let Some(learned) = self.renew().1.coherence.reported(peer, missed) else { return };
        drop(self.renew());
        let local = self.clone();
        let peer = peer.clone();
        let replay = async move {
            let replay = local.fetch_replay(&peer, learned).await.filter(|replay| replay.up_to >= missed);
            local.replay(&peer, &replay.unwrap_or(Replay { up_to: missed, keys: Invalidated::All }));
            drop(local.renew());
            Ok(())
        };
        let _ = self.detached(Box::pin(replay)).await;
    }

    async fn fetch_replay(&self, peer: &Participant, learned: u64) -> Option<Replay> {
        if !self.has_logs(peer) {
            return None;
        }
        let group = self.group();
        let call = Missed { from: group.on(group.view.me())?.clone(), of: peer.clone(), learned };
        self.call(peer, &[], &call, self.shared().context.config.profile.idle_timeout * DOUBT_TIMEOUTS).await?
    }

    pub(super) async fn on_missed(self: Arc<Self>, _: Key, call: Missed) -> Option<Replay> {
        let (group, standing) = self.renew();
        let is_meant = group.on(group.view.me()) == Some(&call.of);
        is_meant.then(|| standing.coherence.replay_for(&call.from, call.learned))
    }

    fn replay(&self, peer: &Participant, replay: &Replay) {
        let (_, mut standing) = self.renew();
        if !standing.coherence.learn(peer, replay) {
            return;
        }
        let cache = &self.settings.name;
        match &replay.keys {
            _ if self.store.usage().entries == 0 => {}
            Invalidated::Keys(keys) => {
                info!(cache, peer = %peer.node, keys = keys.len(), "dropping the keys of missed invalidations")
            }
            Invalidated::All => info!(cache, peer = %peer.node, "missed an invalidation; emptying the cache"),
        }
        self.store.remove(&replay.keys);
        // That peer has finished or repeated its invalidations without this node.
        self.store.end_blocks(|block| block.caller.as_ref().is_some_and(|caller| caller.node == peer.node));
    }
}
