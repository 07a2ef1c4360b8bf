//! Finds a missing value: at the key's leader, at the leader's neighbours, or with the loader.

use std::{pin::pin, sync::Arc};

use futures::{FutureExt, future::BoxFuture};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep},
};

use super::{
    batch::Batch,
    demand::Concern,
    entry::{Entry, NewValue},
    error::CacheError,
    local::{Loaded, Local, Stage, ring_key},
    messages::{Found, Get, Purpose},
    neighbours::Lead,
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

    pub(super) async fn ask(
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

    /// Finds the value as the key's leader. The work continues if the caller is cancelled, unless its load is queued and has no reader.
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
            local.demands.search(&get.id, reader, pin!(local.join_lead(&get, None))).await;
        };
        self.shared().context.spawn(lead.instrument(trace::current()));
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
        let key = ring_key(&get.id);
        let lead = Lead { get, key: &key, ticket, batch };
        let loading = batch.map(Batch::count_load);
        let asks_first = self.must_ask_neighbours(&key);
        if asks_first && let Some(loaded) = self.ask_neighbours(lead).boxed().await {
            return loaded;
        }
        let stamps = self.stamps.load_full();
        let mut is_valid = true;
        let load = async { self.load(get, batch).await.inspect(|entry| is_valid = self.insert(ticket, entry)) };
        let flight = (ticket.serial, Stage::Load);
        let loaded = tokio::select! {
            biased;
            loaded = self.flights.join_running(&flight, load.boxed()) => loaded,
            Some(entry) = self.copy_if_slow(lead), if !asks_first => return Ok(entry),
        };
        drop(loading);
        match loaded {
            Ok(entry) if is_valid => {
                let value = NewValue { id: get.id.clone(), entry, stamps };
                self.replicate(&key, &value, batch).boxed().await;
                Ok(value.entry)
            }
            Err(error) if !asks_first => self.copy_from_neighbours(lead).boxed().await.ok_or(error),
            loaded => loaded,
        }
    }

    /// Copies a neighbour's value in time for the readers that stop waiting for a slow load. Returns it if it is fresh.
    async fn copy_if_slow(&self, lead: Lead<'_>) -> Option<Entry> {
        sleep(self.shared().context.config.profile.hedge_after.min(self.settings.stale_timeout / 2)).await;
        self.copy_from_neighbours(lead).boxed().await
    }

    fn recent(&self, get: &Get) -> Option<Entry> {
        self.store.get(&get.id).filter(|entry| entry.satisfies(get))
    }

    fn or_fallback(&self, loaded: Loaded, get: &Get) -> Loaded {
        loaded.or_else(|error| self.usable(&get.id).map(Entry::into_fallback).ok_or(error))
    }
}
