//! Removes a key from all nodes, in two rounds.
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
//! **An invalidation takes two rounds**, or a node could copy the old value back. Members count invalidations instead
//! of recording them, so one that missed any has to empty its cache.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use rand::RngExt;
use tokio::time::{Instant, timeout};

use super::{
    error::CacheError,
    local::Local,
    messages::{Invalidate, Round},
    settings::Cacheable,
};
use crate::{
    core::{membership::MemberState, services::Group},
    key::Key,
    services::Retry,
};

impl<V: Cacheable> Local<V> {
    pub(super) async fn invalidate(self: Arc<Self>, id: Bytes) -> Result<(), CacheError> {
        let local = self.clone();
        let work = async move {
            let limit = local.shared().context.config.request_patience;
            let mut awaited = "the members".to_owned();
            timeout(limit, local.repeat_rounds(&id, &mut awaited)).await.map_err(|_| CacheError::Timeout(awaited))
        };
        self.detached(Box::pin(work)).await
    }

    /// Repeats both rounds until they succeed with one group. `awaited` describes the last obstacle.
    async fn repeat_rounds(&self, id: &Bytes, awaited: &mut String) {
        let nonce = self.shared().context.rng().random();
        let mut retry = Retry::default();
        loop {
            match self.run_rounds(&self.group(), id, nonce).await {
                Ok(()) => return,
                Err(obstacle) => *awaited = obstacle,
            }
            retry.pause(self.shared()).await;
        }
    }

    async fn run_rounds(&self, group: &Group, id: &Bytes, nonce: u64) -> Result<(), String> {
        if group.is(group.view.me(), MemberState::Joining)
            || self.shared().lifecycle.awaits_gossip(&group.view)
            || group.view.alive().all(|member| member.observer)
        {
            return Err("this node to reach its cluster".to_owned());
        }
        let limit = self.shared().context.config.request_patience / 2;
        for round in [Round::Block, Round::Unblock] {
            let call = Invalidate { id: id.clone(), nonce, round, group: group.digest };
            let replies = join_all(group.participants.iter().map(|member| self.call(member, id, &call, limit))).await;
            if let Some((member, _)) = group.participants.iter().zip(replies).find(|(_, reply)| *reply != Some(true)) {
                return Err(format!("{} to confirm the invalidation", member.node));
            }
        }
        Ok(())
    }

    pub(super) async fn on_invalidate(self: Arc<Self>, _: Key, call: Invalidate) -> bool {
        let (group, mut standing) = self.renew();
        let agrees = call.group == group.digest;
        match call.round {
            Round::Block => {
                self.store.block(call.id, call.nonce, Instant::now() + self.shared().context.config.request_patience);
                if agrees {
                    standing.coherence.apply(&group.participants);
                }
                agrees
            }
            Round::Unblock => self.store.unblock(call.id, call.nonce) && agrees,
        }
    }
}
