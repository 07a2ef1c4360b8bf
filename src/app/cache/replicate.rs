//! Copies a value to its owners after its load.
//!
//! A small value is pushed, with a [`Stamp`] which proves that it has missed no invalidation. Otherwise the owner pulls the value, so that
//! the transfer starts with the owner's own [ticket](super::store::Ticket).

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use tokio::time::Instant;

use super::{
    batch::Batch,
    entry::NewValue,
    key::KeyShape,
    local::Local,
    messages::{Found, Push, Pushed, QUICK_BYTES_MAX, Replicate},
    transfer::Arrival,
};
use crate::{
    core::{
        app::{CopyRole, Group, Participant, Stamp},
        membership::Capability,
    },
    key::{Key, NodeName},
    provider::CallProgress,
};

/// The largest value that is pushed. A push is wasted whenever an invalidation has come between, and it delays other calls.
const PUSHED_BYTES_MAX: usize = 32 << 10;

impl Local {
    /// Gives a value to the other owners of `key`, and waits briefly for them.
    pub(super) async fn replicate(&self, key: &Key, value: &NewValue, batch: Option<&Batch>) {
        let group = self.group();
        let owners = group.owners(key).take(self.shared().context.config.replicas);
        let others = owners.filter(|owner| owner.node != *group.view.me());
        join_all(others.map(|owner| self.replicate_to(&group, owner, value, batch))).await;
    }

    async fn replicate_to(&self, group: &Group, owner: &Participant, value: &NewValue, batch: Option<&Batch>) {
        if !group.view.supports(&owner.node, Capability::PUSHES) {
            let call = Replicate { id: value.id.clone(), from: group.view.me().clone() };
            self.call(owner, &value.id, &call, self.neighbour_timeout()).await;
        } else if let Some(batch) = batch {
            batch.push(owner, value.clone()).await;
        } else {
            self.push(owner, vec![self.pushed(owner, value)]).await;
        }
    }

    /// Prepares `value` for `owner`. Its age is that of this moment, so the result should be sent at once.
    pub(super) fn pushed(&self, owner: &Participant, value: &NewValue) -> Pushed {
        Pushed { id: value.id.clone(), value: self.stamped(owner, value) }
    }

    fn stamped(&self, owner: &Participant, value: &NewValue) -> Option<(Stamp, Found)> {
        if value.entry.encoded_bytes as usize > PUSHED_BYTES_MAX {
            return None;
        }
        let at = Instant::now();
        let stamp = value.stamps.of(&owner.node, self.shared().context.uptime())?;
        let arrival = Arrival { at, group: self.label(at)?, codec: self.codec };
        Some((stamp, arrival.export(&value.entry)?))
    }

    pub(super) async fn push(&self, owner: &Participant, values: Vec<Pushed>) {
        let context = &self.shared().context;
        let call = Push { from: context.name.clone(), values };
        let Some(Some(stamp)) = self.call(owner, &[], &call, self.neighbour_timeout()).await else { return };
        let now = context.uptime();
        if self.stamps.load().is_news(&owner.node, &stamp, now) {
            let group = self.group();
            self.stamps.rcu(|stamps| stamps.with(&owner.node, stamp, now, |node| group.on(node).is_some()));
        }
    }

    /// Stores the values of a small push inline. Returns the reply, or the values that are left for [`Self::on_push`].
    pub(super) fn begin_push(&self, mut push: Push) -> CallProgress<Option<Stamp>, Push> {
        if push.values.iter().map(Pushed::size_bytes).sum::<usize>() <= QUICK_BYTES_MAX {
            push.values.retain_mut(|pushed| !self.take_pushed(pushed));
        }
        if push.values.is_empty() { CallProgress::Done(self.stamp(&self.group())) } else { CallProgress::Left(push) }
    }

    pub(super) async fn on_push(self: Arc<Self>, _: Key, Push { from, values }: Push) -> Option<Stamp> {
        let mut missing = Vec::new();
        for mut pushed in values {
            tokio::task::coop::consume_budget().await;
            if !self.take_pushed(&mut pushed) {
                missing.push(pushed.id);
            }
        }
        if !missing.is_empty() {
            self.pull(from, missing).await;
        }
        self.stamp(&self.group())
    }

    /// Returns false if the value has to be pulled instead.
    fn take_pushed(&self, Pushed { id, value }: &mut Pushed) -> bool {
        if !self.may_hold(id) {
            return true;
        }
        let Some((stamp, found)) = value.take() else { return false };
        let group = self.group();
        let Some(own) = self.stamp(&group) else { return false };
        if !stamp.is_current(&own) || self.label(Instant::now()) != Some(group.digest) {
            return false;
        }
        let in_transit = own.uptime().saturating_sub(stamp.uptime());
        let Some(entry) = self.import(found, in_transit) else { return true };
        // The leader may know of a change of the owners that this node does not.
        let role = self.role_of(id).max(CopyRole::Replica);
        !entry.is_foreign && self.store.insert_pushed(id, &entry, role, stamp.invalidations)
    }

    fn stamp(&self, group: &Group) -> Option<Stamp> {
        Some(Stamp {
            incarnation: group.on(group.view.me())?.incarnation,
            invalidations: self.store.invalidations(),
            uptime_us: self.shared().context.uptime().as_micros() as u64,
        })
    }

    pub(super) async fn on_replicate(self: Arc<Self>, _: Key, Replicate { id, from }: Replicate) {
        if self.may_hold(&id) {
            self.pull(from, vec![id]).await;
        }
    }

    /// Copies the values of `ids` from their leader, even if the leader stops waiting for the copy.
    async fn pull(self: &Arc<Self>, from: NodeName, mut ids: Vec<Bytes>) {
        let local = self.clone();
        let copy = async move {
            let group = local.group();
            while !ids.is_empty()
                && let Some(from) = group.on(&from)
                && let Some(copied) = local.copy_some(from, &ids, CopyRole::Replica, |_| true).await
            {
                ids.drain(..copied);
            }
            Ok(())
        };
        let _ = self.detached(Box::pin(copy)).await;
    }

    /// Returns whether this node may keep a copy. Its own invalidations would miss a key of another shape.
    pub(super) fn may_hold(&self, id: &[u8]) -> bool {
        (self.loaders.shape_of)(id) == KeyShape::Own
    }

    /// Returns how long a silent neighbour may delay a load.
    pub(super) fn neighbour_timeout(&self) -> Duration {
        self.shared().context.config.profile.hedge_after * 3
    }
}
