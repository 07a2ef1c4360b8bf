//! Keeps a node from serving values whose invalidation it may have missed. [`Standing`] decides; this file publishes the lease, and
//! makes the calls that earn it.
//!
//! A hit checks the view and the clock itself, because it may run before any background task has noticed either.

use std::{
    sync::{Arc, MutexGuard},
    time::Duration,
};

use futures::future::join_all;
use tokio::time::{Instant, timeout};
use tracing::info;

use super::{
    local::{Lease, Local},
    messages::{Compare, Missed, NO_GROUP},
};
use crate::{
    app::common::Retry,
    core::app::{Access, Group, Invalidated, Participant, Renewal, Replay, Standing},
    key::Key,
};

/// How long a replay may take, in idle timeouts. It can have megabytes.
const REPLAY_TIMEOUTS: u32 = 2;

impl Local {
    pub(super) fn has_lease(&self, now: Instant) -> bool {
        self.label(now).is_some()
    }

    /// Returns the digest with which this node labels its values for peers, if it has a lease.
    pub(super) fn label(&self, now: Instant) -> Option<u64> {
        let lease = self.lease.load();
        let is_valid =
            |lease: &&Lease| now < lease.until && Arc::ptr_eq(&lease.view, &self.shared().lookup.view.load());
        lease.as_deref().filter(is_valid).map(|lease| lease.label)
    }

    /// Waits briefly for a lease. Returns false if the local values must be bypassed, as they always are on an observer.
    pub(super) async fn acquire_lease(&self) -> bool {
        let mut retry = Retry::default();
        while !self.has_lease(Instant::now()) {
            let access = {
                let (group, standing) = self.renew();
                standing.access(&group)
            };
            match access {
                Access::Granted => break,
                Access::Wait => retry.pause(self.shared()).await,
                Access::Bypass => return false,
            }
        }
        true
    }

    /// Brings the standing up to date with the view and the clock, and renews or revokes the lease.
    pub(super) fn renew(&self) -> (Arc<Group>, MutexGuard<'_, Standing>) {
        let mut standing = self.standing.lock().expect("no panic under this lock");
        let group = self.group();
        let context = &self.shared().context;
        let began = context.began();
        let registered_until = self.shared().lifecycle.registered_until.load().map(|until| until - began);
        let Renewal { until, must_drop_values } = standing.renew(context.uptime(), &group, registered_until);
        if must_drop_values {
            self.drop_alone(&Invalidated::All);
        }
        let label = if standing.is_complete(&group) { group.digest } else { NO_GROUP };
        self.lease.store(until.map(|until| Arc::new(Lease { view: group.view.clone(), until: began + until, label })));
        self.home.announce_absence(&self.id, standing.is_absent(&group));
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
            if self.renew().1.registration.has_expired() {
                self.confirm_group().await;
            } else {
                let peers = self.renew().1.awaited();
                join_all(peers.iter().map(|peer| self.verify(peer, None))).await;
            }
            let _ = timeout(self.shared().context.config.profile.gossip_interval, views.changed()).await;
        }
    }

    /// Asks all peers for their promise. Without a peer, nobody would notice that another node has registered.
    async fn confirm_group(self: &Arc<Self>) {
        let group = self.group();
        let promise = self.shared().context.config.profile.idle_timeout;
        let until = self.shared().context.uptime() + promise;
        let replies = join_all(group.peers().map(|peer| self.verify(peer, Some(promise)))).await;
        if !replies.is_empty() && replies.iter().all(Option::is_some) {
            self.renew().1.registration.confirm(&group, until);
        }
    }

    async fn verify(self: &Arc<Self>, peer: &Participant, promise: Option<Duration>) -> Option<()> {
        let (compare, epoch) = {
            let (group, standing) = self.renew();
            let from = group.on(group.view.me())?.clone();
            let missed = standing.coherence.missed_by(peer);
            (Compare { from, missed, promise, group: group.digest }, standing.coherence.unverified().1)
        };
        let Some(reply) = self.call(peer, &[], &compare, self.shared().context.config.profile.idle_timeout).await
        else {
            self.renew().1.note_silence(peer);
            return None;
        };
        let missed = reply?;
        self.renew().1.coherence.told(peer, compare.missed);
        self.catch_up(peer, missed).await;
        self.renew().1.verified(peer, epoch);
        Some(())
    }

    pub(super) async fn on_compare(self: Arc<Self>, _: Key, compare: Compare) -> Option<u64> {
        let missed = {
            let (group, mut standing) = self.renew();
            if compare.group != group.digest {
                return None;
            }
            if let Some(length) = compare.promise {
                standing
                    .registration
                    .promise(compare.from.clone(), self.shared().context.uptime().saturating_add(length));
            }
            standing.coherence.missed_by(&compare.from)
        };
        self.catch_up(&compare.from, compare.missed).await;
        Some(missed)
    }

    /// Drops what this node has missed, if `peer` has reported a new number. It has no lease until then, even if the caller is cancelled.
    async fn catch_up(self: &Arc<Self>, peer: &Participant, missed: u64) {
        self.peeks().forget_reports();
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
        let group = self.group();
        let call = Missed { from: group.on(group.view.me())?.clone(), of: peer.clone(), learned };
        self.call(peer, &[], &call, self.shared().context.config.profile.idle_timeout * REPLAY_TIMEOUTS).await?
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
        let keys = match &replay.keys {
            Invalidated::Keys(ids) if self.has_other_shape(ids) => &Invalidated::All,
            keys => keys,
        };
        match keys {
            _ if self.store.usage().entries == 0 => {}
            Invalidated::Keys(keys) => {
                info!(cache, peer = %peer.node, keys = keys.len(), "dropping the keys of missed invalidations")
            }
            Invalidated::All => info!(cache, peer = %peer.node, "missed an invalidation; emptying the cache"),
        }
        self.drop_alone(keys);
        // That peer has finished or repeated its invalidations without this node.
        self.store.end_blocks(|block| block.caller.node == peer.node);
    }
}
