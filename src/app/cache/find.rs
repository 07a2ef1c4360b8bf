//! Finds a missing value: at the key's leader, at the leader's neighbours, or with the loader.

use std::{sync::Arc, time::Duration};

use futures::{FutureExt, StreamExt, future::BoxFuture, stream::FuturesUnordered};
use tokio::{sync::oneshot, time::Instant};

use super::{
    batch::Batch,
    demand::Concern,
    entry::Entry,
    error::CacheError,
    local::{Loaded, Local, Stage, ring_key},
    messages::{Found, Get, Peek, Purpose},
    store::Ticket,
};
use crate::{app::common::deadlock, core::app::Participant, util::trace};
use tracing::Instrument;

/// For whom a node looks for a value.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// For its own application.
    Caller,
    /// For a peer.
    Leader,
}

/// Returns whether `entry` is recent enough for `get`.
pub(super) fn satisfies(entry: &Entry, get: &Get) -> bool {
    let age = entry.age(Instant::now());
    age < entry.ttl && !matches!(get.purpose, Purpose::Refresh(max_age) if age >= max_age)
}

impl Local {
    pub(super) fn find<'a>(
        self: &'a Arc<Self>,
        get: &'a Get,
        role: Role,
        batch: Option<&'a Batch>,
    ) -> BoxFuture<'a, Loaded> {
        match role {
            Role::Caller => self.fetch(get, batch).boxed(),
            Role::Leader if get.purpose == Purpose::Retry => self.load_here(get, batch).boxed(),
            Role::Leader => self.lead(get, batch).boxed(),
        }
    }

    async fn fetch(self: &Arc<Self>, get: &Get, batch: Option<&Batch>) -> Loaded {
        if !self.has_lease(Instant::now()) && !self.acquire_lease().boxed().await {
            return self.bypass(get, batch).boxed().await;
        }
        let ticket = self.store.ticket(&get.id);
        let fetch = async {
            if let Some(entry) = self.recent(get) {
                return Ok(entry);
            }
            match self.ask_owners(get, Some(&ticket), batch).await {
                Some(loaded) => self.or_fallback(loaded, get),
                None => self.lead(get, batch).await,
            }
        };
        let stage = if deadlock::is_in_task() { Stage::NestedFetch } else { Stage::Fetch };
        // A batch replies only when all its keys are loaded, and their loaders may read this key.
        if batch.is_some() {
            return fetch.boxed().await;
        }
        self.flights.join_running(&(ticket.serial, stage), fetch.boxed()).await
    }

    /// Finds a value without the local ones. A running load may predate an invalidation that this node has missed, so
    /// callers share only the next one.
    async fn bypass(&self, get: &Get, batch: Option<&Batch>) -> Loaded {
        if let Some(loaded) = self.ask_owners(get, None, batch).await {
            return loaded;
        }
        let ticket = self.store.ticket(&get.id);
        self.flights.join_next(&(ticket.serial, Stage::Bypass), self.load(get, batch).boxed()).await
    }

    /// Asks the owners that precede this node, one after the other. Returns `None` if it is this node's turn.
    async fn ask_owners(&self, get: &Get, ticket: Option<&Ticket<'_>>, batch: Option<&Batch>) -> Option<Loaded> {
        let group = self.group();
        let key = ring_key(&get.id);
        let context = &self.shared().context;
        let owners = group.owners(&key).take_while(|owner| owner.node != context.name);
        let owners: Vec<_> = owners.take(context.config.attempts).collect();
        for owner in owners {
            if let Some(loaded) = self.ask(owner, get, ticket, batch).await {
                return Some(loaded);
            }
        }
        None
    }

    async fn ask(
        &self,
        peer: &Participant,
        get: &Get,
        ticket: Option<&Ticket<'_>>,
        batch: Option<&Batch>,
    ) -> Option<Loaded> {
        let asked = Instant::now();
        match self.send_get(peer, get, batch).await? {
            Found::Failed { node, reason } => Some(Err(CacheError::Loader { node, reason })),
            found => self.accept(found, asked, ticket).map(Ok),
        }
    }

    /// Finds the value on behalf of the cluster, even if the caller is cancelled, unless its load then waits for a slot.
    /// A batch already has a task of its own.
    async fn lead(self: &Arc<Self>, get: &Get, batch: Option<&Batch>) -> Loaded {
        let leading = self.demands.add(&get.id, Concern::Lead);
        if batch.is_some() {
            return self.join_lead(get, batch).await;
        }
        let local = self.clone();
        let get = get.clone();
        let (reader, loaded) = oneshot::channel();
        let lead = async move {
            let _leading = leading;
            local.demands.search(&get.id, reader, local.join_lead(&get, None)).await;
        };
        self.shared().context.spawn(lead.boxed().instrument(trace::current()));
        loaded.await.unwrap_or_else(|_| Err(self.not_running()))
    }

    async fn join_lead(&self, get: &Get, batch: Option<&Batch>) -> Loaded {
        let ticket = self.store.ticket(&get.id);
        let lead = self.copy_or_load(get, &ticket, batch).boxed();
        self.or_fallback(self.flights.join_running(&(ticket.serial, Stage::Lead), lead).await, get)
    }

    async fn copy_or_load(&self, get: &Get, ticket: &Ticket<'_>, batch: Option<&Batch>) -> Loaded {
        if let Some(entry) = self.recent(get) {
            return Ok(entry);
        }
        // During an invalidation a neighbour may still have the old value, and a member that has already finished the
        // second round could join this flight.
        if !self.store.is_blocked(&get.id)
            && let Some(loaded) = self.ask_neighbours(get, ticket, batch).await
        {
            return loaded;
        }
        let load = async { self.load(get, batch).await.inspect(|entry| self.insert(ticket, entry)) };
        let entry = self.flights.join_running(&(ticket.serial, Stage::Load), load.boxed()).await?;
        self.replicate(&get.id, self.neighbour_timeout()).await;
        Ok(entry)
    }

    /// Looks for a fresh value or a running load at the nodes that may have led before this one.
    async fn ask_neighbours(&self, get: &Get, ticket: &Ticket<'_>, batch: Option<&Batch>) -> Option<Loaded> {
        let mut hold = batch.map(Batch::hold);
        let group = self.group();
        let key = ring_key(&get.id);
        let peek = &Peek { id: get.id.clone(), details: true };
        let asked = Instant::now();
        let mut replies = FuturesUnordered::new();
        for peer in group.neighbours(&key).take(self.shared().context.config.replicas) {
            replies.push(async move { (peer, self.call(peer, &get.id, peek, self.neighbour_timeout()).await) });
        }
        while let Some((peer, found)) = replies.next().await {
            let loaded = match found.unwrap_or(Found::Nothing) {
                Found::Loading => {
                    drop(hold.take());
                    self.ask(peer, get, Some(ticket), None).await
                }
                found => self.accept(found, asked, Some(ticket)).filter(|entry| satisfies(entry, get)).map(Ok),
            };
            if loaded.is_some() {
                return loaded;
            }
        }
        None
    }

    fn recent(&self, get: &Get) -> Option<Entry> {
        self.store.get(&get.id).filter(|entry| satisfies(entry, get))
    }

    fn or_fallback(&self, loaded: Loaded, get: &Get) -> Loaded {
        loaded.or_else(|error| self.usable(&get.id).map(Entry::into_fallback).ok_or(error))
    }

    /// Returns how long a silent neighbour may delay a load.
    fn neighbour_timeout(&self) -> Duration {
        self.shared().context.config.profile.hedge_after * 3
    }
}
