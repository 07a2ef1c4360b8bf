//! Hands off the last copies before a node stops. The node keeps its place on the ring, so nothing else moves.
//!
//! ```text
//!   announce Leaving -> ask each member whether it stays -> keys without a copy on one that stays? --none--> done
//!                              ^                                       | pins first
//!                              +------ KeepCopy, at the next node on the ring that stays
//! ```
//!
//! Gossip is too slow for nodes that stop together. A node marks itself as leaving before it asks. So of two such nodes,
//! at least one learns that it cannot count on the other.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
    time::Duration,
};

use futures::{
    StreamExt,
    future::{BoxFuture, join_all},
    stream,
};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tracing::{info, warn};

use super::{
    drain::matching_keys,
    handoff::{copy_to, sort_by_value},
    last_copy::LastCopyGuard,
};
use crate::{
    core::{
        balancer::{KeyAtRisk, plan_last_copies},
        events::What,
        membership::{AdvertisedState, MemberState},
        registry::HolderState,
    },
    key::{Key, NodeName},
    net::wire::calls::Stays,
    runtime::{Shared, free_space::members_with_space},
};

/// The time between two passes while the disk scan still finds keys.
const SCAN_INTERVAL: Duration = Duration::from_millis(200);

/// Announces a temporary shutdown, and spends up to `time_limit` handing off the keys that no remaining node holds.
pub(crate) fn retire(shared: &Shared, time_limit: Duration) -> BoxFuture<'_, ()> {
    Box::pin(async move {
        let own_state = shared.lookup.view.load().member(&shared.context.name).map(|me| me.state);
        if shared.context.provider.is_none() || own_state == Some(MemberState::Left) {
            return;
        }
        // A node that has not finished its drain remains a draining one.
        shared.lifecycle.leaving.store(true, Ordering::Release);
        let _ = shared.ports.membership.announce(AdvertisedState::Leaving);
        if time_limit.is_zero() {
            return;
        }
        let peers = Peers { shared, stopping: BTreeSet::new(), silent: BTreeSet::new(), time_limit };
        let mut handoff = LastCopies { peers, at_risk: Vec::new(), asked: BTreeMap::new() };
        if timeout(time_limit, handoff.run()).await.is_err() {
            warn!(node = %shared.context.name, "timed out handing over keys that only this node holds");
            if !shared.disk.scanned.load(Ordering::Acquire) {
                warn!("the disk scan has not ended; keys that it has not found are neither handed over nor counted");
            }
        }
        handoff.report();
    })
}

/// The other members, as a stopping node sees them.
struct Peers<'a> {
    shared: &'a Shared,
    /// Those that have replied that they stop too.
    stopping: BTreeSet<NodeName>,
    /// Those that have not replied in the latest pass. They may take keys, but their claims do not count.
    silent: BTreeSet<NodeName>,
    time_limit: Duration,
}

impl Peers<'_> {
    fn stays(&self, name: &NodeName) -> bool {
        *name != self.shared.context.name
            && !self.stopping.contains(name)
            && self.shared.lookup.view.load().is_staying(name)
    }

    fn staying(&self) -> Vec<NodeName> {
        let view = self.shared.lookup.view.load();
        view.alive()
            .filter(|member| !member.observer && self.stays(&member.name))
            .map(|member| member.name.clone())
            .collect()
    }

    /// Asks who stops too.
    async fn ask_who_stays(&mut self) {
        let shared = self.shared;
        let wait = shared.context.config.profile.settle().min(self.time_limit / 8);
        let deadline = Instant::now() + wait;
        let calls = self.staying().into_iter().map(|name| async move {
            let call = async { shared.peers.peer(&name).await?.call(Stays, wait).await };
            let reply = timeout_at(deadline, call).await;
            if !matches!(reply, Ok(Ok(_))) {
                sleep_until(deadline).await;
            }
            (name, reply)
        });
        self.silent.clear();
        for (name, reply) in join_all(calls).await {
            match reply {
                Ok(Ok(true)) => {}
                Ok(Ok(false)) => {
                    self.stopping.insert(name);
                }
                Ok(Err(_)) | Err(_) => {
                    self.silent.insert(name);
                }
            }
        }
    }

    fn is_known_to_stay(&self, name: &NodeName) -> bool {
        self.stays(name) && !self.silent.contains(name)
    }

    /// Asks `node` to copy `key`, and returns whether it has. Gives up when that node stops.
    async fn copy(&self, key: &Key, node: &NodeName) -> bool {
        tokio::select! {
            biased;
            _ = self.shared.lookup.view.wait_for(|view| !view.is_staying(node)) => false,
            is_copied = copy_to(self.shared, node, key.clone(), self.time_limit) => is_copied,
        }
    }
}

/// The state of one handoff.
struct LastCopies<'a> {
    peers: Peers<'a>,
    /// The keys of the latest pass, the most valuable first.
    at_risk: Vec<Key>,
    asked: BTreeMap<Key, Vec<Attempt>>,
}

struct Attempt {
    node: NodeName,
    is_copied: bool,
}

impl LastCopies<'_> {
    async fn run(&mut self) {
        let shared = self.peers.shared;
        loop {
            self.peers.ask_who_stays().await;
            if self.peers.staying().is_empty() {
                return;
            }
            let (at_risk, knows_all) = matching_keys(shared, |key| self.is_at_risk(key)).await;
            self.at_risk = at_risk;
            sort_by_value(shared, &mut self.at_risk);
            let copies = self.plan();
            if !copies.is_empty() {
                self.copy_all(copies).await;
                continue;
            }
            if knows_all {
                return;
            }
            sleep(SCAN_INTERVAL).await;
        }
    }

    /// Lists the attempts for `key` at nodes that stay.
    fn attempts(&self, key: &Key) -> impl Iterator<Item = &Attempt> {
        self.asked.get(key).into_iter().flatten().filter(|attempt| self.peers.stays(&attempt.node))
    }

    /// Returns whether `key` is here, and on no node that stays.
    fn is_at_risk(&self, key: &Key) -> bool {
        let lookup = &self.peers.shared.lookup;
        lookup.own_claim(key).is_some_and(HolderState::is_there)
            && !lookup.ready_holders(key).iter().any(|holder| self.peers.is_known_to_stay(holder))
            && !self.attempts(key).any(|attempt| attempt.is_copied)
    }

    fn plan(&self) -> Vec<(Key, NodeName)> {
        let shared = self.peers.shared;
        let view = shared.lookup.view.load();
        let spacious = members_with_space(&shared.context, &shared.lookup, &shared.gossip);
        let keys = self.at_risk.iter().map(|key| KeyAtRisk {
            key,
            is_pinned: self.is_pinned(key),
            rule: LastCopyGuard::of(shared).rule(key),
            candidates: view.ring().walk(key).filter(|name| view.has_space(name) && self.peers.stays(name)).collect(),
            asked: self.attempts(key).map(|attempt| &attempt.node).collect(),
        });
        plan_last_copies(keys, &spacious)
    }

    /// Makes the copies. It returns early when another member stops, because more valuable keys may be at risk then.
    async fn copy_all(&mut self, copies: Vec<(Key, NodeName)>) {
        let peers = &self.peers;
        let staying = peers.staying();
        let attempts = stream::iter(copies).map(|(key, node)| async move {
            let is_copied = peers.copy(&key, &node).await;
            (key, Attempt { node, is_copied })
        });
        let mut attempts = attempts.buffer_unordered(peers.shared.context.limits.hand_overs);
        while let Some((key, attempt)) = attempts.next().await {
            self.asked.entry(key).or_default().push(attempt);
            if !staying.iter().all(|name| peers.stays(name)) {
                return;
            }
        }
    }

    fn is_pinned(&self, key: &Key) -> bool {
        self.peers.shared.lookup.policy.pinned(key).is_some()
    }

    /// Logs and counts the keys that remain only on this node's disk.
    fn report(&self) {
        if self.peers.staying().is_empty() {
            info!("no other node stays, so all keys remain on this node's disk");
            return;
        }
        let left: Vec<&Key> = self.at_risk.iter().filter(|key| self.is_at_risk(key)).collect();
        let Some(first) = left.first().copied().cloned() else { return };
        let pinned = left.iter().filter(|key| self.is_pinned(key)).count();
        let shared = self.peers.shared;
        shared.lifecycle.keys_not_handed_off.store(left.len() as u64, Ordering::Relaxed);
        shared.events.note(&What::NotHandedOff { keys: left.len(), pinned, first });
    }
}
