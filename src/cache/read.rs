//! Finds a value: locally, at the key's leader, at the leader's neighbours, or with the loader.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{FutureExt, StreamExt, stream::FuturesUnordered};
use tokio::time::{Instant, timeout};
use tracing::debug;

use super::{
    error::CacheError,
    local::{Loaded, Local, Stage, ring_key},
    messages::{Found, Get, Peek},
    settings::{Cacheable, LoadContext},
    store::{Entry, Ticket},
};
use crate::{
    client::Client,
    core::services::Participant,
    key::Key,
    services::{
        deadlock::{self, Task, TaskId},
        isolated,
    },
    util::value,
};

impl<V: Cacheable> Local<V> {
    /// Returns the local value or absence, if it is fresh.
    pub(super) fn hit(&self, id: &[u8]) -> Option<Option<Arc<V>>> {
        let now = Instant::now();
        if self.has_lease(now) { self.fresh(id, now).map(|entry| entry.value) } else { None }
    }

    /// Handles a miss within the request timeout.
    pub(super) async fn get(self: Arc<Self>, id: Bytes, key: Bytes) -> Result<Option<Arc<V>>, CacheError> {
        let get = Get { id, key };
        let context = &self.shared().context;
        let loader = || {
            let task = self.task_id(&get);
            let leader = self.group().owners(&task.key).next().map(|leader| leader.node.clone());
            (leader.unwrap_or_else(|| context.name.clone()), task)
        };
        let found =
            timeout(context.config.request_patience, deadlock::watch(self.shared(), loader, self.find(&get).boxed()));
        let found = context.stop.run_until_cancelled(found).await.ok_or_else(|| self.not_running())?;
        let Ok(found) = found else {
            let stale = self.usable(&get.id).filter(|_| self.has_lease(Instant::now())).map(|entry| entry.value);
            return stale.ok_or_else(|| CacheError::Timeout(format!("a value of the cache {}", self.settings.name)));
        };
        Ok(found.map_err(CacheError::Cycle)??.value)
    }

    async fn find(self: &Arc<Self>, get: &Get) -> Loaded<V> {
        if !self.acquire_lease().await {
            return self.bypass(get).boxed().await;
        }
        let ticket = self.store.ticket(&get.id);
        let fetch = async {
            if let Some(entry) = self.fresh(&get.id, Instant::now()) {
                return Ok(entry);
            }
            match self.ask_owners(get, Some(&ticket)).await {
                Some(loaded) => loaded.or_else(|error| self.usable(&get.id).ok_or(error)),
                None => self.lead(get.clone()).await,
            }
        };
        let stage = if deadlock::is_in_task() { Stage::NestedFetch } else { Stage::Fetch };
        self.flights.join_running(&(ticket.serial, stage), fetch.boxed()).await
    }

    /// Finds a value without the local ones. A running load may predate an invalidation that this node has missed, so
    /// callers share only the next one.
    async fn bypass(&self, get: &Get) -> Loaded<V> {
        if let Some(loaded) = self.ask_owners(get, None).await {
            return loaded;
        }
        let ticket = self.store.ticket(&get.id);
        self.flights.join_next(&(ticket.serial, Stage::Bypass), self.load(get)).await
    }

    /// Asks the owners that precede this node, one after the other. Returns `None` if it is this node's turn.
    async fn ask_owners(&self, get: &Get, ticket: Option<&Ticket<'_, V>>) -> Option<Loaded<V>> {
        let group = self.group();
        let key = ring_key(&get.id);
        let context = &self.shared().context;
        let owners: Vec<_> =
            group.owners(&key).take_while(|it| it.node != context.name).take(context.config.attempts).collect();
        for owner in owners {
            if let Some(loaded) = self.ask(owner, get, ticket).await {
                return Some(loaded);
            }
        }
        None
    }

    async fn ask(&self, peer: &Participant, get: &Get, ticket: Option<&Ticket<'_, V>>) -> Option<Loaded<V>> {
        match self.call(peer, &get.id, get, self.shared().context.config.request_patience).await? {
            Found::Failed { node, reason } => Some(Err(CacheError::Loader { node, reason })),
            found => self.accept(found, ticket).map(Ok),
        }
    }

    /// Finds the value on behalf of the cluster.
    async fn lead(self: &Arc<Self>, get: Get) -> Loaded<V> {
        let local = self.clone();
        let work = async move {
            let ticket = local.store.ticket(&get.id);
            let loaded = local
                .flights
                .join_running(&(ticket.serial, Stage::Lead), local.copy_or_load(&get, &ticket).boxed())
                .await;
            loaded.or_else(|error| local.usable(&get.id).ok_or(error))
        };
        self.detached(work.boxed()).await
    }

    async fn copy_or_load(&self, get: &Get, ticket: &Ticket<'_, V>) -> Loaded<V> {
        if let Some(entry) = self.fresh(&get.id, Instant::now()) {
            return Ok(entry);
        }
        // During an invalidation a neighbour may still have the old value, and a member that has already finished the
        // second round could join this flight.
        if !self.store.is_blocked(&get.id)
            && let Some(loaded) = self.ask_neighbours(get, ticket).await
        {
            return loaded;
        }
        let load = async { self.load(get).await.inspect(|entry| ticket.insert(entry)) };
        let entry = self.flights.join_running(&(ticket.serial, Stage::Load), load).await?;
        self.replicate(&get.id, self.neighbour_timeout()).await;
        Ok(entry)
    }

    /// Looks for a fresh value or a running load at the nodes that may have led before this one.
    async fn ask_neighbours(&self, get: &Get, ticket: &Ticket<'_, V>) -> Option<Loaded<V>> {
        let group = self.group();
        let key = ring_key(&get.id);
        let peek = &Peek { id: get.id.clone() };
        let mut replies = FuturesUnordered::new();
        for peer in group.neighbours(&key).take(self.shared().context.config.replicas) {
            replies.push(async move { (peer, self.call(peer, &get.id, peek, self.neighbour_timeout()).await) });
        }
        while let Some((peer, found)) = replies.next().await {
            let loaded = match found.unwrap_or(Found::Nothing) {
                Found::Loading => self.ask(peer, get, Some(ticket)).await,
                found => self.accept(found, Some(ticket)).filter(|it| self.is_fresh(it, Instant::now())).map(Ok),
            };
            if loaded.is_some() {
                return loaded;
            }
        }
        None
    }

    /// Calls the application's loader.
    async fn load(&self, get: &Get) -> Loaded<V> {
        let shared = self.shared();
        let cache = &self.settings.name;
        let limit = self.settings.load_timeout.unwrap_or(shared.context.config.request_patience / 2);
        let load = isolated(async {
            let loading = (self.loader)(get.key.clone(), LoadContext { client: Client::new(shared.clone()) });
            let loaded = timeout(limit, loading).await.map_err(|_| format!("timed out after {limit:?}"))??;
            let encoded = loaded.as_ref().map(value::encode).transpose();
            let encoded = encoded.map_err(|error| format!("the value cannot be encoded: {error}"))?;
            Ok(Entry::new(loaded.zip(encoded), Duration::ZERO))
        });
        Task::new(shared, &self.home.waits, self.task_id(get)).run(load).await.map_err(|reason| {
            debug!(cache, reason, "a loader failed");
            CacheError::Loader { node: shared.context.name.clone(), reason }
        })
    }

    pub(super) async fn on_get(self: Arc<Self>, _: Key, get: Get) -> Found {
        if !self.acquire_lease().await {
            return Found::Nothing;
        }
        let group = self.group().digest;
        if let Some(entry) = self.fresh(&get.id, Instant::now()) {
            return export(&entry, group);
        }
        match self.lead(get).await {
            Ok(entry) => export(&entry, group),
            Err(CacheError::Loader { node, reason }) => Found::Failed { node, reason },
            Err(_) => Found::Nothing,
        }
    }

    pub(super) async fn on_peek(self: Arc<Self>, _: Key, Peek { id }: Peek) -> Found {
        if !self.acquire_lease().await {
            return Found::Nothing;
        }
        if self.flights.is_running(&(self.store.ticket(&id).serial, Stage::Load)) {
            return Found::Loading;
        }
        self.usable(&id).map_or(Found::Nothing, |entry| export(&entry, self.group().digest))
    }

    /// Decodes a peer's entry. It is stored only if the peer sees the same group: otherwise it may not have met a member
    /// that knows of an invalidation.
    pub(super) fn accept(&self, found: Found, ticket: Option<&Ticket<'_, V>>) -> Option<Entry<V>> {
        let Found::Entry { value, age, group } = found else { return None };
        let decoded = value.as_deref().map(value::decode).transpose();
        let decoded = decoded.inspect_err(|error| debug!(cache = self.settings.name, error, "a peer has another type"));
        let entry = Entry::new(decoded.ok()?.zip(value), age);
        if let Some(ticket) = ticket.filter(|_| group == self.group().digest) {
            ticket.insert(&entry);
        }
        Some(entry)
    }

    pub(super) fn fresh(&self, id: &[u8], now: Instant) -> Option<Entry<V>> {
        self.store.get(id).filter(|entry| self.is_fresh(entry, now))
    }

    fn usable(&self, id: &[u8]) -> Option<Entry<V>> {
        self.store.get(id).filter(|entry| self.is_usable(entry))
    }

    /// Returns how long a silent neighbour may delay a load.
    fn neighbour_timeout(&self) -> Duration {
        self.shared().context.config.profile.hedge_after * 3
    }

    fn task_id(&self, get: &Get) -> TaskId {
        TaskId { service: self.settings.id().to_string(), key: ring_key(&get.id) }
    }
}

fn export<V: Cacheable>(entry: &Entry<V>, group: u64) -> Found {
    let value = entry.value.as_deref().map(|value| entry.format.encode(value)).transpose();
    value.map_or(Found::Nothing, |value| Found::Entry { value, age: entry.age(Instant::now()), group })
}
