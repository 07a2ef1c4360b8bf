//! Keeps each value on its owners: after a load, when the owners change, and before this node leaves.
//!
//! An owner is told to copy a value instead of being sent it, so that every transfer starts with the receiver's ticket.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, future::join_all, stream};
use tokio::time::{Instant, timeout};

use super::{
    local::{Local, ring_key},
    messages::{Peek, Replicate},
};
use crate::{
    core::services::{Group, Participant},
    key::Key,
};

/// The most values that a node repairs at once.
const CONCURRENT_REPAIRS: usize = 16;

impl Local {
    /// Has the other owners copy the value of `id`, and waits up to `limit` for them.
    pub(super) async fn replicate(&self, id: &Bytes, limit: Duration) {
        let group = self.group();
        let call = Replicate { id: id.clone(), from: self.shared().context.name.clone() };
        let mut others = self.owners(&group, id);
        others.retain(|owner| owner.node != call.from);
        join_all(others.iter().map(|owner| self.call(owner, id, &call, limit))).await;
    }

    pub(super) async fn on_replicate(self: Arc<Self>, _: Key, Replicate { id, from }: Replicate) {
        let local = self.clone();
        let copy = async move {
            let group = local.group();
            let limit = local.shared().context.config.request_patience;
            if let Some(from) = group.on(&from)
                && local.acquire_lease().await
            {
                let ticket = local.store.ticket(&id);
                let asked = Instant::now();
                if let Some(found) = local.call(from, &id, &Peek { id: id.clone(), details: true }, limit).await {
                    local.accept(found, asked, Some(&ticket));
                }
            }
            Ok(())
        };
        let _ = self.detached(Box::pin(copy)).await;
    }

    /// Repairs the replicas after each change of the group, and a last time when this node leaves.
    pub(super) async fn keep_replicas(&self) {
        let context = &self.shared().context;
        let views = &self.shared().lookup.view;
        let mut before = self.group();
        let settle = context.config.profile.settle();
        let follow = async {
            loop {
                views.wait_for(|_| !self.group().has_same_owners(&before)).await;
                let changed = Instant::now();
                tokio::time::sleep(settle).await;
                let now = self.group();
                self.repair(&before, changed.checked_sub(settle).unwrap_or(changed)).await;
                before = now;
            }
        };
        context.services.departing.run_until_cancelled(follow).await;
        let hand_off = async {
            if self.group().on(&context.name).is_some() && self.home.is_departure_announced().await {
                self.repair(&before, Instant::now()).await;
            }
        };
        let _ = timeout(context.config.drain_timeout, hand_off).await;
    }

    /// Replicates the values whose owners differ from those `before`, and those received since `disputed`, when members
    /// may have disagreed about the group.
    async fn repair(&self, before: &Group, disputed: Instant) {
        let context = &self.shared().context;
        let repairs =
            stream::iter(self.store.entries()).for_each_concurrent(CONCURRENT_REPAIRS, |(id, entry)| async move {
                tokio::task::coop::consume_budget().await;
                let old = self.owners(before, &id);
                let new = self.owners(&self.group(), &id);
                let is_owner = old.is_empty() || old.iter().chain(&new).any(|owner| owner.node == context.name);
                if is_owner && self.is_usable(&entry) && (old != new || entry.received >= disputed) {
                    self.replicate(&id, context.config.profile.idle_timeout).await;
                }
            });
        repairs.await;
    }

    fn owners(&self, group: &Group, id: &[u8]) -> Vec<Participant> {
        group.owners(&ring_key(id)).take(self.shared().context.config.replicas).cloned().collect()
    }
}
