//! Restores the replicas of values when their owners change, and before this node leaves.
//!
//! ```text
//!   this node                     each owner
//!      | ---- ReplicateMany ---->    |   takes a ticket for each value that it lacks
//!      | <------ PeekMany -------    |   until it has them all
//! ```

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use futures::{StreamExt, future::join_all, stream};
use tokio::time::{Instant, timeout};
use tracing::{debug, warn};

use super::{
    local::Local,
    messages::{CALL_BYTES_MAX, Found, PeekMany, ReplicateMany, into_calls},
};
use crate::{
    app::common::Retry,
    core::app::{Group, Participant},
    key::Key,
};

/// The most values in one batch, and the batches that one owner copies at once.
const BATCH_VALUES: usize = 512;
const CONCURRENT_BATCHES: usize = 4;
/// A reply takes no further value beyond this size.
const REPLY_BYTES: usize = 1 << 20;
/// An owner refuses while it sees other members, which is common during a rollout.
const ATTEMPTS: usize = 5;

/// The ids that each owner has to copy.
type Copies = BTreeMap<Participant, Vec<Bytes>>;

impl Local {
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
                let left = AtomicUsize::new(0);
                self.repair(&before, changed.checked_sub(settle).unwrap_or(changed), &left).await;
                self.warn_if_left(
                    left.into_inner(),
                    "some values lack a replica, because their owners have not copied them",
                );
                before = now;
            }
        };
        context.services.departing.run_until_cancelled(follow).await;
        let left = AtomicUsize::new(self.store.usage().entries);
        let hand_off = async {
            if self.home.is_departure_announced().await {
                self.repair(&before, Instant::now(), &left).await;
            }
        };
        if self.group().on(&context.name).is_some() {
            let _ = timeout(context.config.drain_timeout, hand_off).await;
            self.warn_if_left(
                left.into_inner(),
                "this node stops without having handed off all values within drain_timeout",
            );
        }
    }

    fn warn_if_left(&self, left: usize, message: &str) {
        if left > 0 {
            warn!(cache = self.settings.name, left, "{message}");
        }
    }

    /// Replicates the values whose owners differ from those `before`, and those received since `disputed`, when members
    /// may have disagreed about the group. `left` counts the copies that are still to be made.
    async fn repair(&self, before: &Group, disputed: Instant, left: &AtomicUsize) {
        if self.group().on(&self.shared().context.name).is_none() {
            return;
        }
        let mut ids = self.misplaced(before, disputed).await;
        let mut retry = Retry::default();
        for attempt in 0..ATTEMPTS {
            if attempt > 0 {
                retry.pause_long(self.shared()).await;
            }
            let copies = self.by_owner(ids).await;
            left.store(copies.values().map(Vec::len).sum(), Relaxed);
            let failed = join_all(copies.into_iter().map(|(owner, ids)| self.have_copied(owner, ids, left))).await;
            ids = failed.concat();
            ids.sort_unstable();
            ids.dedup();
            if ids.is_empty() {
                return;
            }
            debug!(cache = self.settings.name, values = ids.len(), "some owners have not copied their values");
        }
    }

    async fn misplaced(&self, before: &Group, disputed: Instant) -> Vec<Bytes> {
        let me = &self.shared().context.name;
        let group = self.group();
        let mut ids = Vec::new();
        for (id, entry) in self.store.entries() {
            tokio::task::coop::consume_budget().await;
            let old = self.owners(before, &id);
            let new = self.owners(&group, &id);
            let is_owner = old.is_empty() || old.iter().chain(&new).any(|owner| owner.node == *me);
            if is_owner && self.is_usable(&entry) && (old != new || entry.received >= disputed) {
                ids.push(id);
            }
        }
        ids
    }

    async fn by_owner(&self, ids: Vec<Bytes>) -> Copies {
        let group = self.group();
        let mut copies = Copies::new();
        for id in ids {
            tokio::task::coop::consume_budget().await;
            for owner in self.owners(&group, &id) {
                if owner.node != *group.view.me() {
                    copies.entry(owner).or_default().push(id.clone());
                }
            }
        }
        copies
    }

    /// Has `owner` copy the values of `ids`. Returns those for which that has failed.
    async fn have_copied(&self, owner: Participant, ids: Vec<Bytes>, left: &AtomicUsize) -> Vec<Bytes> {
        let batches = into_calls(ids, |id| (id.len() + 4).max(CALL_BYTES_MAX / BATCH_VALUES));
        let owner = &owner;
        let copy = |batch: Vec<Bytes>| async move {
            if !self.request_copies(owner, &batch).await {
                return batch;
            }
            left.fetch_sub(batch.len(), Relaxed);
            Vec::new()
        };
        stream::iter(batches).map(copy).buffer_unordered(CONCURRENT_BATCHES).concat().await
    }

    async fn request_copies(&self, owner: &Participant, ids: &[Bytes]) -> bool {
        let context = &self.shared().context;
        let from = context.name.clone();
        let limit = context.config.request_timeout;
        self.call(owner, &[], &ReplicateMany { ids: ids.to_vec(), from }, limit).await == Some(true)
    }

    pub(super) async fn on_replicate_many(self: Arc<Self>, _: Key, call: ReplicateMany) -> bool {
        let group = self.group();
        let Some(from) = group.on(&call.from) else { return false };
        let mut ids = call.ids;
        ids.retain(|id| !self.store.peek(id).is_some_and(|held| held.is_fresh(Instant::now())) && self.may_hold(id));
        while !ids.is_empty() {
            let Some(copied) = self.copy_some(from, &ids).await else { return false };
            ids.drain(..copied);
        }
        true
    }

    /// Copies the values of the first `ids` that fit into one reply, and returns their number.
    async fn copy_some(&self, from: &Participant, ids: &[Bytes]) -> Option<usize> {
        if !self.acquire_lease().await {
            return None;
        }
        let tickets: Vec<_> = ids.iter().map(|id| self.store.ticket(id)).collect();
        let peek = PeekMany { ids: ids.to_vec(), group: self.group().digest };
        let asked = Instant::now();
        let values = self.call(from, &[], &peek, self.shared().context.config.request_timeout).await??;
        let copied = values.len().min(ids.len());
        for (found, ticket) in values.into_iter().zip(&tickets) {
            tokio::task::coop::consume_budget().await;
            self.accept(found, asked, Some(ticket));
        }
        (copied > 0 && self.group().digest == peek.group).then_some(copied)
    }

    pub(super) async fn on_peek_many(self: Arc<Self>, _: Key, call: PeekMany) -> Option<Vec<Found>> {
        let arrival = self.admit().await.filter(|arrival| arrival.group == call.group)?;
        let mut values = Vec::new();
        let mut bytes = 0;
        for id in &call.ids {
            let held = self.store.peek(id).filter(|entry| self.is_usable(entry));
            let found = held.map_or(Found::Nothing, |entry| arrival.reply(Ok(entry)));
            bytes += found.size_bytes();
            if bytes > REPLY_BYTES && !values.is_empty() {
                break;
            }
            values.push(found);
        }
        Some(values)
    }
}
