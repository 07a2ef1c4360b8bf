//! A leader's search at its neighbours on the ring, which may have led a key before. [`Peeks`] decides when that is necessary.

use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use futures::{StreamExt, future::join_all, stream::FuturesUnordered};
use tokio::time::{Instant, sleep};

use super::{
    batch::Batch,
    entry::Entry,
    local::{Loaded, Local, Stage},
    messages::{Found, Get, HandedOff, Peek},
    store::Ticket,
};
use crate::{
    core::{
        app::{Group, Invalidated, Participant, Peeks},
        membership::Capability,
    },
    key::Key,
};

/// A key that this node leads.
#[derive(Clone, Copy)]
pub(super) struct Lead<'a> {
    pub(super) get: &'a Get,
    /// Its place on the ring.
    pub(super) key: &'a Key,
    pub(super) ticket: &'a Ticket<'a>,
    pub(super) batch: Option<&'a Batch>,
}

impl Local {
    /// Returns whether the neighbours may have a value of `key` that this node lacks, or a running load.
    pub(super) fn must_ask_neighbours(&self, key: &Key) -> bool {
        let group = self.group();
        let mut peeks = self.peeks();
        if !peeks.unreported(&group).0.is_empty() {
            self.wants_reports.notify_one();
            return true;
        }
        let is_refilling = peeks.is_refilling();
        drop(peeks);
        is_refilling || group.owners(key).next().is_none_or(|first| first.node != *group.view.me())
    }

    /// Looks for a fresh value or a running load at the neighbours.
    pub(super) async fn ask_neighbours(&self, lead: Lead<'_>) -> Option<Loaded> {
        let mut hold = lead.batch.map(Batch::hold);
        let group = self.group();
        let asked = Instant::now();
        let mut replies = self.peek_at_neighbours(&group, lead);
        let mut loaded = None;
        while loaded.is_none()
            && let Some((peer, found)) = replies.next().await
        {
            if matches!(found, Found::Loading) {
                drop(hold.take());
                loaded = self.ask(peer, lead.get, Some(lead.ticket), None).await;
            } else {
                loaded = self.accept_if_recent(found, asked, lead).map(Ok);
            }
        }
        self.peeks().note_search(loaded.is_some());
        loaded
    }

    /// Copies what the neighbours have, in place of a load that has failed or is slow. Returns it if it is fresh.
    pub(super) async fn copy_from_neighbours(&self, lead: Lead<'_>) -> Option<Entry> {
        if let Some(held) = self.usable(&lead.get.id) {
            return Some(held).filter(|held| held.satisfies(lead.get));
        }
        let group = self.group();
        let asked = Instant::now();
        let mut replies = self.peek_at_neighbours(&group, lead);
        while let Some((_, found)) = replies.next().await {
            if let Some(entry) = self.accept_if_recent(found, asked, lead) {
                return Some(entry);
            }
        }
        None
    }

    fn accept_if_recent(&self, found: Found, asked: Instant, lead: Lead<'_>) -> Option<Entry> {
        let entry = self.accept(found, asked, Some(lead.ticket))?;
        // This counts as a use, so that a full cache does not evict a stale value before its reader has taken it.
        self.store.get(&lead.get.id);
        Some(entry).filter(|entry| entry.satisfies(lead.get))
    }

    fn peek_at_neighbours<'a>(
        &'a self,
        group: &'a Group,
        lead: Lead<'a>,
    ) -> FuturesUnordered<impl Future<Output = (&'a Participant, Found)>> {
        let id = &lead.get.id;
        // During an invalidation a neighbour may still have the old value, and a member that has already finished the
        // second round could join this flight.
        let count = if self.store.is_blocked(id) { 0 } else { self.shared().context.config.replicas };
        let peek = move |peer: &'a Participant| async move {
            let found = match lead.batch.filter(|_| group.view.supports(&peer.node, Capability::PUSHES)) {
                Some(batch) => batch.peek(peer, id.clone()).await,
                None => self.call(peer, id, &Peek { id: id.clone(), details: true }, self.neighbour_timeout()).await,
            };
            (peer, found.unwrap_or(Found::Nothing))
        };
        group.neighbours(lead.key).take(count).map(peek).collect()
    }

    pub(super) async fn on_peek(self: Arc<Self>, _: Key, Peek { id, .. }: Peek) -> Found {
        let Some(arrival) = self.admit().await else { return Found::Nothing };
        if self.is_loading(&id) {
            return Found::Loading;
        }
        self.usable(&id).map_or(Found::Nothing, |entry| arrival.reply(Ok(entry)))
    }

    pub(super) fn is_loading(&self, id: &Bytes) -> bool {
        self.flights.is_running(&(self.store.ticket(id).serial, Stage::Load))
    }

    /// Asks the members whether they have handed off their values, for as long as the node runs. An idle cache asks nobody.
    pub(super) async fn collect_reports(&self) {
        loop {
            self.wants_reports.notified().await;
            let group = self.group();
            let (members, epoch) = {
                let mut peeks = self.peeks();
                let (members, epoch) = peeks.unreported(&group);
                (members.clone(), epoch)
            };
            if members.iter().all(|member| group.view.supports(&member.node, Capability::PUSHES)) {
                join_all(members.iter().map(|member| self.collect_report(member, epoch))).await;
            }
            sleep(self.shared().context.config.profile.gossip_interval).await;
        }
    }

    async fn collect_report(&self, member: &Participant, epoch: u64) {
        if let Some(Some(ownership)) = self.call(member, &[], &HandedOff, self.neighbour_timeout()).await {
            self.peeks().note_report(member, ownership, epoch);
        }
    }

    /// Drops values on this node only. The other members may still have them.
    pub(super) fn drop_alone(&self, invalidated: &Invalidated) {
        if *invalidated == Invalidated::All {
            self.peeks().note_emptying(self.store.usage().entries);
        }
        self.store.remove(invalidated);
    }

    pub(super) fn peeks(&self) -> MutexGuard<'_, Peeks> {
        self.peeks.lock().expect("no panic under this lock")
    }
}
