//! Removes keys from all nodes, in two rounds.
//!
//! ```text
//!   Block     each member drops the key, stores no value for it, and passes on no peer's value
//!   Unblock   each member voids the reads in progress, and stores the key again
//! ```
//!
//! One round is not enough: a member that has dropped the key could copy it back from one that has not. After the first
//! round an old value can only be in transit, and the second one discards those. A round counts only if all members
//! agree on who takes part, so each of them knows who was skipped.
//!
//! **An invalidation takes two rounds**, or a node could copy the old value back. A member that was skipped
//! [catches up](super::lease) when it returns.
//!
//! While a deployment changes the type of the keys, equal keys have two ids. A node holds only ids that match its own type
//! (see [`KeyShape`]). When it is told to invalidate an id of the other type, it drops all its values.

use std::sync::{Arc, atomic::Ordering::Relaxed};

use bytes::Bytes;
use futures::future::join_all;
use rand::RngExt;
use siphasher::sip::SipHasher13;
use tokio::time::{Instant, timeout};
use tracing::Instrument;

use super::{
    error::CacheError,
    key::{ALL_KEYS, KeyShape},
    local::Local,
    messages::{Caller, Invalidate, Round, into_calls},
    store::Block,
};
use crate::{
    app::common::Retry,
    core::{
        app::{Group, Invalidated, Participant},
        membership::MemberState,
    },
    key::Key,
    util::trace,
    world::Step,
};

impl Local {
    pub(super) async fn invalidate(self: Arc<Self>, ids: Vec<Bytes>) -> Result<(), CacheError> {
        self.counts.invalidations.fetch_add(ids.len() as u64, Relaxed);
        let span = trace::span!("invalidate", cache = self.settings.name, keys = ids.len());
        let local = self.clone();
        let work = async move {
            if let Some(delay) = local.shared().context.world.before(Step::Invalidation(&local.settings.name)) {
                delay.await;
            }
            let limit = local.shared().context.config.request_timeout;
            let mut awaited = "the members".to_owned();
            let result = timeout(limit, local.repeat_rounds(&ids, &mut awaited)).await;
            result.map_err(|_| CacheError::Timeout(format!("{awaited} (cache {})", local.settings.name)))?
        };
        self.detached(Box::pin(self.delaying_shutdown(work))).instrument(span).await
    }

    /// Repeats both rounds until they succeed with one group. `awaited` describes the last obstacle.
    async fn repeat_rounds(&self, ids: &[Bytes], awaited: &mut String) -> Result<(), CacheError> {
        let nonce = self.shared().context.rng().random();
        let mut retry = Retry::default();
        loop {
            let (group, is_in_doubt) = {
                let (group, standing) = self.renew();
                let is_in_doubt = standing.is_in_doubt(&group);
                (group, is_in_doubt)
            };
            let result = if is_in_doubt {
                Err("this node to reach its cluster again after a stall".to_owned())
            } else if let Some(reason) = self.shared().lifecycle.why_alone(&group.view) {
                self.store.remove(&Invalidated::Keys(ids.to_vec()));
                Err(format!("another member, because {reason}"))
            } else {
                self.run_rounds(&group, ids, nonce).await
            };
            match result {
                Ok(()) => {
                    self.warn_if_alone(&group);
                    return Ok(());
                }
                Err(obstacle) => *awaited = obstacle,
            }
            retry.pause(self.shared()).await;
        }
    }

    async fn run_rounds(&self, group: &Group, ids: &[Bytes], nonce: u64) -> Result<(), String> {
        if group.is(group.view.me(), MemberState::Joining)
            || self.shared().lifecycle.awaits_gossip(&group.view)
            || group.view.alive().all(|member| member.observer)
        {
            return Err("this node to reach its cluster".to_owned());
        }

        for round in [Round::Block, Round::Unblock] {
            let replies =
                join_all(group.participants.iter().map(|member| self.run_round(member, ids, nonce, round, group)))
                    .await;
            if let Some((member, _)) = group.participants.iter().zip(replies).find(|(_, is_confirmed)| !is_confirmed) {
                return Err(format!("{} to confirm the invalidation", member.node));
            }
        }
        Ok(())
    }

    async fn run_round(&self, member: &Participant, ids: &[Bytes], nonce: u64, round: Round, group: &Group) -> bool {
        let limit = self.shared().context.config.request_timeout / 2;
        let lists = into_calls(ids.iter().cloned(), |id| id.len() + 4);
        let me = group.view.me();
        let own = group.on(me).or(group.absent_self());
        let caller = &Caller { node: me.clone(), incarnation: own.map(|own| own.incarnation) };
        let replies = lists.into_iter().map(|mut more| async move {
            let id = more.swap_remove(0);
            let call = Invalidate { id, more, nonce, round, group: group.digest, caller: caller.clone() };
            self.call(member, &call.id, &call, limit).await
        });
        join_all(replies).await.iter().all(|reply| *reply == Some(true))
    }

    fn warn_if_alone(&self, group: &Group) {
        let Some(reason) = self.shared().lifecycle.why_not_joined(&group.view) else { return };
        if self.warnings.alone.admit(self.shared().context.uptime()).is_some() {
            tracing::warn!(cache = self.settings.name, reason, "an invalidation has reached no other node");
        }
    }

    pub(super) async fn on_invalidate(self: Arc<Self>, _: Key, call: Invalidate) -> bool {
        let (group, mut standing) = self.renew();
        let mut counts =
            call.group == group.digest && standing.registration.keeps_promises(&group) && !standing.is_in_doubt(&group);
        // The calls of one invalidation share its nonce, and each needs a block of its own.
        let nonce_of_all = call.nonce ^ SipHasher13::new().hash(&call.id);
        let mut ids = call.more;
        ids.push(call.id);
        let has_other_shape = self.has_other_shape(&ids);
        match call.round {
            Round::Block => {
                let until = Instant::now() + self.shared().context.config.request_timeout;
                let block = Block { until, caller: call.caller };
                for id in &ids {
                    self.store.block(id.clone(), call.nonce, block.clone());
                }
                if has_other_shape {
                    self.warn_of_other_shape();
                    self.drop_alone(&Invalidated::All);
                    self.store.block(ALL_KEYS, nonce_of_all, block);
                }
                if counts {
                    let invalidated = if ids == [ALL_KEYS] { Invalidated::All } else { Invalidated::Keys(ids) };
                    standing.coherence.apply(&invalidated);
                }
            }
            Round::Unblock => {
                for id in ids {
                    counts &= self.store.unblock(id, call.nonce);
                }
                if has_other_shape {
                    counts &= self.store.unblock(ALL_KEYS, nonce_of_all);
                }
            }
        }
        counts
    }

    /// Returns whether one of `ids` may stand for a key that has another id at this node.
    pub(super) fn has_other_shape(&self, ids: &[Bytes]) -> bool {
        ids.iter().any(|id| *id != ALL_KEYS && (self.loaders.shape_of)(id) == KeyShape::Other)
    }

    fn warn_of_other_shape(&self) {
        if let Some(times) = self.warnings.other_shape.admit(self.shared().context.uptime()) {
            tracing::warn!(
                cache = self.settings.name,
                times,
                "an invalidated key has another type; emptying the cache"
            );
        }
    }

    /// Ends the blocks of invalidations whose callers have died or given up.
    pub(super) fn end_abandoned_blocks(&self) {
        let now = Instant::now();
        self.store.end_blocks(|block| now >= block.until || self.is_gone(&block.caller));
    }

    fn is_gone(&self, caller: &Caller) -> bool {
        let shared = self.shared();
        let view = shared.lookup.view.load();
        match (caller.incarnation, view.member(&caller.node)) {
            (Some(incarnation), Some(member)) => member.incarnation != incarnation || !member.state.is_alive(),
            (Some(_), None) => true,
            (None, _) => {
                caller.node != *view.me() && !view.is_alive(&caller.node) && !shared.peers.is_connected(&caller.node)
            }
        }
    }
}
