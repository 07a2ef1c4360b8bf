//! Restores the replicas and the roles of values when their owners change, and hands them off before this node leaves.
//!
//! ```text
//!   this node                     each owner
//!      | ---- ReplicateMany ---->    |   takes a ticket for each value that it lacks, and has room for
//!      | <------ PeekMany -------    |   until it has them all
//! ```

use std::{
    collections::BTreeMap,
    sync::{
        Arc, MutexGuard,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
};

use bytes::Bytes;
use futures::{
    StreamExt,
    future::{join, join_all},
    stream,
};
use tokio::time::{Instant, timeout};
use tracing::{debug, warn};

use super::{
    entry::Entry,
    local::{Handoff, Local, Stage, ring_key},
    messages::{CALL_BYTES_MAX, Found, HandedOff, PeekMany, ReplicateMany, into_calls},
};
use crate::{
    app::common::Retry,
    core::{
        app::{CopyRole, Group, Participant},
        membership::MemberState,
    },
    key::{Key, NodeName},
};

/// The most values in one batch, and the batches that one owner copies at once.
const BATCH_VALUES: usize = 512;
const CONCURRENT_BATCHES: usize = 4;
/// A reply takes no further value beyond this size.
const REPLY_BYTES: usize = 1 << 20;
/// An owner refuses while it sees other members, which is common during a rollout.
const ATTEMPTS: usize = 5;

/// The ids that each owner has to copy, for each of its roles.
type Copies = BTreeMap<(Participant, CopyRole), Vec<Bytes>>;

#[derive(Clone, Copy)]
enum RoleChange {
    Lower,
    Raise,
    /// Raises a role only if that evicts no value of the new role, because such a value may still await its handoff.
    RaiseIntoRoom,
}

impl Local {
    /// Repairs the replicas after each change of the group, and a last time when this node leaves.
    pub(super) async fn keep_replicas(&self) {
        let context = &self.shared().context;
        let mut before = self.group();
        self.report_if_empty(&before);
        let follow = async {
            loop {
                self.until_owners_change(&before).await;
                before = self.follow_change(&before).await;
            }
        };
        context.services.departing.run_until_cancelled(join(follow, self.keep_promoting())).await;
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

    async fn until_owners_change(&self, before: &Group) {
        self.shared().lookup.view.wait_for(|_| self.group().ownership != before.ownership).await;
    }

    /// Hands the values off to their new owners, and returns the group from which it has taken those owners.
    async fn follow_change(&self, before: &Group) -> Arc<Group> {
        let changed = Instant::now();
        let settle = self.shared().context.config.profile.settle();
        let _ = timeout(settle, self.keep_reporting_if_empty()).await;
        let group = self.group();
        let last_serial = self.store.last_serial();
        let left = AtomicUsize::new(0);
        self.repair(before, changed.checked_sub(settle).unwrap_or(changed), &left).await;
        let left = left.into_inner();
        self.warn_if_left(left, "some values lack a replica, because their owners have not copied them");
        if left == 0 {
            *self.handoff() = Some(Handoff { ownership: group.ownership, last_serial });
        }
        tokio::select! {
            biased;
            () = self.until_owners_change(&group) => {}
            () = self.assign_roles(&[RoleChange::Lower, RoleChange::Raise]) => {
                self.roles.send_replace(group.ownership);
            }
        }
        group
    }

    /// Raises the roles of values at each change of the owners. A role is lowered only after the handoff, or the value could be evicted
    /// before it is handed off.
    async fn keep_promoting(&self) {
        loop {
            let group = self.group();
            self.assign_roles(&[RoleChange::RaiseIntoRoom]).await;
            self.until_owners_change(&group).await;
        }
    }

    async fn keep_reporting_if_empty(&self) {
        loop {
            let group = self.group();
            self.report_if_empty(&group);
            self.until_owners_change(&group).await;
        }
    }

    /// Begins a handoff, which is complete at once if there is nothing to hand off.
    fn report_if_empty(&self, group: &Group) {
        let last_serial = self.store.last_serial();
        let is_empty = !self.flights.is_any_running(|_| true) && self.store.usage().entries == 0;
        *self.handoff() = is_empty.then_some(Handoff { ownership: group.ownership, last_serial });
    }

    pub(super) async fn on_handed_off(self: Arc<Self>, _: Key, _: HandedOff) -> Option<u64> {
        let Handoff { ownership, last_serial } = (*self.handoff())?;
        let is_loading = self.flights.is_any_running(|(serial, stage)| *stage == Stage::Lead && *serial <= last_serial);
        (!is_loading).then_some(ownership)
    }

    fn handoff(&self) -> MutexGuard<'_, Option<Handoff>> {
        self.handoff.lock().expect("no panic under this lock")
    }

    /// Gives each value the role that the current group calls for, in one pass for each of `changes`.
    async fn assign_roles(&self, changes: &[RoleChange]) {
        let held = self.store.collect(|id, _, role| Some((id.clone(), role))).await;
        for change in changes {
            for (id, present) in &held {
                tokio::task::coop::consume_budget().await;
                let due = self.role_of(id);
                match change {
                    RoleChange::Lower if due < *present => self.store.reassign(id, |present| present.min(due)),
                    RoleChange::RaiseIntoRoom if due > *present && !self.store.has_room(id, due, 1) => {}
                    RoleChange::Raise | RoleChange::RaiseIntoRoom if due > *present => {
                        self.store.reassign(id, |present| present.max(due));
                    }
                    _ => {}
                }
            }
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
            let failed =
                join_all(copies.into_iter().map(|((owner, role), ids)| self.have_copied(owner, role, ids, left))).await;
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
        let pick = |id: &Bytes, entry: &Entry, role| self.is_usable(entry).then(|| (id.clone(), entry.received, role));
        for (id, received, role) in self.store.collect(pick).await {
            tokio::task::coop::consume_budget().await;
            let old = self.owners(before, &id);
            let new = self.owners(&group, &id);
            let is_owner = old.is_empty() || old.iter().chain(&new).any(|owner| owner.node == *me);
            // This node may have been an owner only between two changes, so that neither `old` nor `new` shows it.
            let is_demoted = role > CopyRole::of(new.iter().position(|owner| owner.node == *me));
            if is_demoted || (is_owner && (old != new || received >= disputed)) {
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
            for (place, owner) in self.owners(&group, &id).into_iter().enumerate() {
                if owner.node != *group.view.me() {
                    copies.entry((owner, CopyRole::of(Some(place)))).or_default().push(id.clone());
                }
            }
        }
        copies
    }

    fn owners(&self, group: &Group, id: &[u8]) -> Vec<Participant> {
        group.owners(&ring_key(id)).take(self.shared().context.config.replicas).cloned().collect()
    }

    /// Has `owner` copy the values of `ids`. Returns those for which that has failed.
    async fn have_copied(&self, owner: Participant, role: CopyRole, ids: Vec<Bytes>, left: &AtomicUsize) -> Vec<Bytes> {
        let batches = into_calls(ids, |id| (id.len() + 4).max(CALL_BYTES_MAX / BATCH_VALUES));
        let owner = &owner;
        let copy = |batch: Vec<Bytes>| async move {
            if !self.request_copies(owner, role, &batch).await {
                return batch;
            }
            left.fetch_sub(batch.len(), Relaxed);
            Vec::new()
        };
        stream::iter(batches).map(copy).buffer_unordered(CONCURRENT_BATCHES).concat().await
    }

    async fn request_copies(&self, owner: &Participant, role: CopyRole, ids: &[Bytes]) -> bool {
        let context = &self.shared().context;
        let from = context.name.clone();
        let limit = context.config.request_timeout;
        let is_leaving = context.services.departing.is_cancelled();
        self.call(owner, &[], &ReplicateMany { ids: ids.to_vec(), from, role: Some(role), is_leaving }, limit).await
            == Some(true)
    }

    pub(super) async fn on_replicate_many(self: Arc<Self>, _: Key, call: ReplicateMany) -> bool {
        let group = self.group();
        let Some(from) = group.on(&call.from) else { return false };
        let least = call.role.unwrap_or(CopyRole::Replica);
        let mut ids = call.ids;
        // Without room, a copy would only bring back what was evicted, and displace another value.
        let has_room = |id: &[u8]| call.role.is_none_or(|role| self.store.has_room(id, role, 1));
        let mut may_wait = call.is_leaving && least == CopyRole::Leader;
        loop {
            // Several calls like this one copy at once.
            let count = ids.len() * CONCURRENT_BATCHES;
            if may_wait && ids.iter().any(|id| !self.store.has_room(id, least, count)) {
                self.until_roles_follow_departure(&call.from).await;
                may_wait = false;
            }
            ids.retain(|id| has_room(id));
            for id in &ids {
                self.store.reassign(id, |present| present.max(least));
            }
            ids.retain(|id| {
                !self.store.peek(id).is_some_and(|held| held.is_fresh(Instant::now())) && self.may_hold(id)
            });
            if ids.is_empty() {
                return true;
            }
            let Some(copied) = self.copy_some(from, &ids, least, has_room).await else { return false };
            ids.drain(..copied);
        }
    }

    /// Waits until this node has handed off the keys that it no longer leads. In a rolling restart, their values take up the memory that
    /// it needs for the keys of the next node that stops.
    async fn until_roles_follow_departure(&self, leaving: &NodeName) {
        let has_followed = |ownership: &u64| {
            let group = self.group();
            *ownership == group.ownership && !group.is(leaving, MemberState::Serving)
        };
        let context = &self.shared().context;
        let mut roles = self.roles.subscribe();
        let followed = async { roles.wait_for(has_followed).await.is_ok() };
        context.services.departing.run_until_cancelled(timeout(context.config.drain_timeout / 2, followed)).await;
    }

    /// Copies the values of the first `ids` that fit into one reply, with at `least` this role. Returns their number.
    pub(super) async fn copy_some(
        &self,
        from: &Participant,
        ids: &[Bytes],
        least: CopyRole,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Option<usize> {
        if !self.acquire_lease().await {
            return None;
        }
        let tickets: Vec<_> = ids.iter().map(|id| self.store.ticket(id)).collect();
        let peek = PeekMany { ids: ids.to_vec(), group: self.group().digest, is_search: false };
        let asked = Instant::now();
        let values = self.call(from, &[], &peek, self.shared().context.config.request_timeout).await??;
        let copied = values.len().min(ids.len());
        for (found, ticket) in values.into_iter().zip(&tickets) {
            tokio::task::coop::consume_budget().await;
            let in_transit = found.in_transit(asked);
            if let Some(entry) =
                self.import(found, in_transit).filter(|entry| !entry.is_foreign && is_wanted(&ticket.id))
            {
                ticket.insert(&entry, self.role_of(&ticket.id).max(least));
            }
        }
        (copied > 0 && self.group().digest == peek.group).then_some(copied)
    }

    pub(super) async fn on_peek_many(self: Arc<Self>, _: Key, call: PeekMany) -> Option<Vec<Found>> {
        let arrival = self.admit().await.filter(|arrival| call.is_search || arrival.group == call.group)?;
        let mut values = Vec::new();
        let mut bytes = 0;
        for id in &call.ids {
            let is_loading = call.is_search && self.is_loading(id);
            let found = match self.store.peek(id).filter(|entry| self.is_usable(entry)) {
                _ if is_loading => Found::Loading,
                Some(entry) => arrival.reply(Ok(entry)),
                None => Found::Nothing,
            };
            bytes += found.size_bytes();
            if bytes > REPLY_BYTES && !values.is_empty() {
                break;
            }
            values.push(found);
        }
        Some(values)
    }
}
