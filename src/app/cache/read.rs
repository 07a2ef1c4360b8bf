//! Decides what a reader gets, and how long it waits. Readers are the application and peers.

use std::{
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures::{
    FutureExt, StreamExt,
    future::{BoxFuture, ready},
    stream::FuturesUnordered,
};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep_until, timeout_at},
};
use tracing::{Instrument, field::Empty};

use super::{
    batch::Batch,
    codec::Value,
    demand::{Concern, Interest},
    entry::Entry,
    error::CacheError,
    find::Role,
    key::key_text,
    local::{Loaded, Local},
    messages::{Found, Get, GetMany, Purpose, QUICK_BYTES_MAX},
    slots,
    transfer::Arrival,
};
use crate::{
    app::common::deadlock,
    core::app::{Reload, ReloadStep},
    encoding::value,
    key::Key,
    provider::CallProgress,
    util::trace,
};

type ReadResult = Result<Option<Value>, CacheError>;

enum Plan {
    Serve(Entry),
    /// Serve the entry, and reload it in the background.
    Refresh(Entry, Arc<Mutex<Reload>>),
    Find(Search),
}

#[derive(Default)]
struct Search {
    /// After this time, a stale value will do.
    stale_after: Option<Duration>,
    /// Set for the read that has started the reload.
    reload: Option<Arc<Mutex<Reload>>>,
}

impl Local {
    /// Returns the local value or absence, if it is fresh and no refresh has to start.
    pub(super) fn hit(&self, id: &[u8]) -> Option<Option<Value>> {
        let now = Instant::now();
        if !self.has_lease(now) {
            return None;
        }
        let value = self.store.read(id, |entry| self.is_plain_hit(entry, now).then(|| entry.value.clone()))?;
        self.counts.hits.fetch_add(1, Relaxed);
        Some(value)
    }

    fn is_plain_hit(&self, entry: &Entry, now: Instant) -> bool {
        let age = entry.age(now);
        age < entry.ttl && (age < self.settings.refresh_after || !self.may_reload(entry))
    }

    /// Handles the application's read that is no plain hit.
    pub(super) async fn get(self: Arc<Self>, get: Get) -> ReadResult {
        let read = async {
            let has_lease = self.acquire_lease().await;
            self.read(&get, Role::Caller, has_lease).await
        };
        let span = trace::span!("get", cache = self.settings.name, key = %key_text(&get.key), otel.status_code = Empty);
        trace::with_status(span, pin!(self.deliver(&get, read.boxed(), self.deadline()))).await
    }

    pub(super) async fn get_many(self: &Arc<Self>, gets: &[Get]) -> Vec<ReadResult> {
        let span = trace::span!("get_many", cache = self.settings.name, keys = gets.len());
        let has_lease = self.acquire_lease().await;
        let reads = span.in_scope(|| self.read_many(gets, Role::Caller, has_lease));
        let deadline = self.deadline();
        // The reads run in a task of their own, so most have ended before this loop awaits them, and need no timer.
        let deliver_all = async {
            let mut results = Vec::with_capacity(gets.len());
            for (get, read) in gets.iter().zip(reads) {
                results.push(self.deliver(get, read, deadline).await);
            }
            results
        };
        slots::lend(pin!(deliver_all)).instrument(span).await
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.shared().context.config.request_timeout
    }

    /// Waits for a read until `deadline`, unless it is part of a deadlock.
    async fn deliver(&self, get: &Get, read: BoxFuture<'_, Loaded>, deadline: Instant) -> ReadResult {
        let context = &self.shared().context;
        let read = if deadlock::is_in_task() { self.within_task(get, read).boxed() } else { read };
        let found = pin!(timeout_at(deadline, read));
        let entry = match context.stop.run_until_cancelled(found).await.ok_or_else(|| self.not_running())? {
            Ok(found) => found?,
            Err(_) => self.fallback(get).ok_or_else(|| {
                CacheError::Timeout(format!(
                    "a value of the cache {}, for the key {}",
                    self.settings.name,
                    key_text(&get.key)
                ))
            })?,
        };
        if entry.is_fallback && !entry.is_fresh(Instant::now()) {
            self.counts.stale_reads.fetch_add(1, Relaxed);
        }
        Ok(entry.value)
    }

    /// Runs a read that a loader or an actor makes. It detects deadlocks, and releases a loader's slot during the read.
    async fn within_task(&self, get: &Get, read: BoxFuture<'_, Loaded>) -> Loaded {
        let loader = || {
            let task = self.task_id(&get.id);
            let leader = self.group().owners(&task.key).next().map(|leader| leader.node.clone());
            (leader.unwrap_or_else(|| self.shared().context.name.clone()), task)
        };
        slots::lend(pin!(deadlock::watch(self.shared(), loader, read))).await.map_err(CacheError::Cycle)?
    }

    async fn read(self: &Arc<Self>, get: &Get, role: Role, has_lease: bool) -> Loaded {
        match self.plan(get, role, has_lease) {
            Plan::Serve(entry) => Ok(entry),
            Plan::Refresh(entry, reload) => {
                drop(self.spawn_search(self.refresh_of(get), Role::Caller, Some(reload)));
                Ok(entry)
            }
            Plan::Find(Search { stale_after, reload }) => {
                let _interest = self.interest_in(get);
                if stale_after.is_none() {
                    return self.find(get, role, None).await;
                }
                self.wait(get, stale_after, self.spawn_search(get.clone(), role, reload)).boxed().await
            }
        }
    }

    /// Starts the reads of `gets` as one batch. Their refreshes form another one, so that no reader waits for them.
    fn read_many<'a>(
        self: &'a Arc<Self>,
        gets: impl IntoIterator<Item = &'a Get>,
        role: Role,
        has_lease: bool,
    ) -> Vec<BoxFuture<'a, Loaded>> {
        let mut reads = Vec::new();
        let searches = FuturesUnordered::new();
        let refreshes = FuturesUnordered::new();
        let batch = Arc::new(Batch::new());
        let refresh_batch = Arc::new(Batch::new());
        for get in gets {
            match self.plan(get, role, has_lease) {
                Plan::Serve(entry) => reads.push(ready(Ok(entry)).boxed()),
                Plan::Refresh(entry, reload) => {
                    let (sender, _) = oneshot::channel();
                    let batch = Some(refresh_batch.clone());
                    refreshes.push(self.clone().search(
                        self.refresh_of(get),
                        Role::Caller,
                        Some(reload),
                        batch,
                        sender,
                    ));
                    reads.push(ready(Ok(entry)).boxed());
                }
                Plan::Find(Search { stale_after, reload }) => {
                    let (sender, result) = oneshot::channel();
                    searches.push(self.clone().search(get.clone(), role, reload, Some(batch.clone()), sender));
                    let interest = self.interest_in(get);
                    reads.push(self.wait(get, stale_after, result).inspect(|_| drop(interest)).boxed());
                }
            }
        }
        for (batch, searches) in [(batch, searches), (refresh_batch, refreshes)] {
            if !searches.is_empty() {
                let local = self.clone();
                let work = async move { local.drive(&batch, searches.count()).await };
                self.shared().context.spawn(work.instrument(trace::current()));
            }
        }
        reads
    }

    fn plan(self: &Arc<Self>, get: &Get, role: Role, has_lease: bool) -> Plan {
        let may_use_store = has_lease && get.purpose != Purpose::Retry;
        let held = if may_use_store { self.usable(&get.id) } else { None };
        let is_hit = held.as_ref().is_some_and(|entry| entry.satisfies(get));
        if role == Role::Caller {
            let counter = if is_hit { &self.counts.hits } else { &self.counts.misses };
            counter.fetch_add(1, Relaxed);
        }
        let stale_timeout = self.settings.stale_timeout;
        let Some(entry) = held else {
            // A neighbour may still have a stale value.
            let may_be_stale = may_use_store && !self.settings.stale_if_error.is_zero();
            return Plan::Find(Search { stale_after: may_be_stale.then_some(stale_timeout), reload: None });
        };
        if is_hit {
            return self.plan_hit(get, entry);
        }
        match self.begin_reload(get) {
            Some((ReloadStep::ServeOld, _)) => Plan::Serve(entry.into_fallback()),
            Some((ReloadStep::Wait(left), _)) => Plan::Find(Search { stale_after: Some(left), reload: None }),
            Some((ReloadStep::Start, reload)) => {
                Plan::Find(Search { stale_after: Some(stale_timeout), reload: Some(reload) })
            }
            None => Plan::Find(Search::default()),
        }
    }

    fn plan_hit(&self, get: &Get, entry: Entry) -> Plan {
        if entry.age(Instant::now()) >= self.settings.refresh_after
            && let Some((ReloadStep::Start, reload)) = self.begin_reload(get)
        {
            return Plan::Refresh(entry, reload);
        }
        Plan::Serve(entry)
    }

    /// Registers the demand for a key. A peer's refresh counts as upkeep, because no reader waits for it.
    fn interest_in(&self, get: &Get) -> Option<Interest> {
        let is_refresh = matches!(get.purpose, Purpose::Refresh(_));
        self.demands.add(&get.id, if is_refresh { Concern::Upkeep } else { Concern::Read })
    }

    fn refresh_of(&self, get: &Get) -> Get {
        Get { purpose: Purpose::Refresh(self.settings.refresh_after), ..get.clone() }
    }

    fn may_reload(&self, entry: &Entry) -> bool {
        entry.reload.as_ref().is_none_or(|reload| lock(reload).may_start(self.shared().context.uptime()))
    }

    fn begin_reload(&self, get: &Get) -> Option<(ReloadStep, Arc<Mutex<Reload>>)> {
        let reload = self.store.reload(&get.id)?;
        let step = lock(&reload).on_read(self.shared().context.uptime(), self.settings.stale_timeout);
        Some((step, reload))
    }

    fn spawn_search(
        self: &Arc<Self>,
        get: Get,
        role: Role,
        reload: Option<Arc<Mutex<Reload>>>,
    ) -> oneshot::Receiver<Loaded> {
        let (sender, result) = oneshot::channel();
        self.shared().context.spawn(self.clone().search(get, role, reload, None, sender).instrument(trace::current()));
        result
    }

    /// Finds a value. A refresh or a reload goes on without its reader.
    async fn search(
        self: Arc<Self>,
        get: Get,
        role: Role,
        reload: Option<Arc<Mutex<Reload>>>,
        batch: Option<Arc<Batch>>,
        reader: oneshot::Sender<Loaded>,
    ) {
        let _upkeep = reload.as_ref().and_then(|_| self.demands.add(&get.id, Concern::Upkeep));
        let found = self.find(&get, role, batch.as_deref()).inspect(|loaded| {
            if let Some(reload) = reload {
                let has_succeeded = loaded.as_ref().is_ok_and(|entry| !entry.is_fallback);
                lock(&reload).ended(self.shared().context.uptime(), has_succeeded);
            }
        });
        self.demands.search(&get.id, reader, found).await;
    }

    /// Waits for the result of a search, or for the time at which a stale value will do.
    fn wait<'a>(
        &'a self,
        get: &'a Get,
        stale_after: Option<Duration>,
        result: oneshot::Receiver<Loaded>,
    ) -> impl Future<Output = Loaded> {
        let stale_from = stale_after.and_then(|time| Instant::now().checked_add(time));
        async move {
            tokio::select! {
                biased;
                loaded = result => loaded.unwrap_or_else(|_| Err(self.not_running())),
                Some(entry) = async { self.fallback_from(get, stale_from?).boxed().await } => Ok(entry),
            }
        }
    }

    async fn fallback_from(&self, get: &Get, time: Instant) -> Option<Entry> {
        sleep_until(time).await;
        self.acquire_lease().await;
        // The store is read again, because the value may have been invalidated.
        self.fallback(get)
    }

    fn fallback(&self, get: &Get) -> Option<Entry> {
        if self.has_lease(Instant::now()) { self.usable(&get.id).map(Entry::into_fallback) } else { None }
    }

    /// Answers a peer's read, if that is a plain hit of a small value.
    pub(super) fn begin_get(&self, get: Get) -> CallProgress<Found, Get> {
        let at = Instant::now();
        if get.purpose == Purpose::Read
            && let Some(group) = self.label(at)
            && let Some(entry) = self.store.get(&get.id)
            && entry.encoded_bytes as usize <= QUICK_BYTES_MAX
            && self.is_plain_hit(&entry, at)
            && (self.loaders.understands)(&get.key, &get.id)
        {
            return CallProgress::Done(Arrival { at, group, codec: self.codec }.reply(Ok(entry)));
        }
        CallProgress::Left(get)
    }

    pub(super) async fn on_get(self: Arc<Self>, _: Key, get: Get) -> Found {
        let Some(arrival) = self.admit().await else { return Found::Nothing };
        if !(self.loaders.understands)(&get.key, &get.id) {
            return Found::Nothing;
        }
        arrival.reply(self.read(&get, Role::Leader, true).await)
    }

    pub(super) async fn on_get_many(self: Arc<Self>, _: Key, GetMany(gets): GetMany) -> Vec<Option<Found>> {
        let mut replies: Vec<_> = gets.iter().map(|_| Some(Found::Nothing)).collect();
        let Some(arrival) = self.admit().await else { return replies };
        let (places, gets): (Vec<usize>, Vec<Get>) =
            gets.into_iter().enumerate().filter(|(_, get)| (self.loaders.understands)(&get.key, &get.id)).unzip();
        let mut bytes = 0;
        let mut results = Vec::with_capacity(gets.len());
        for read in self.read_many(&gets, Role::Leader, true) {
            results.push(read.await);
        }
        // The replies are built only after all reads have ended, because each one states the current age of its value.
        for (place, loaded) in places.into_iter().zip(results) {
            let found = (bytes <= value::BYTES_MAX).then(|| arrival.reply(loaded));
            bytes += found.as_ref().map_or(0, Found::size_bytes);
            replies[place] = found.filter(|_| bytes <= value::BYTES_MAX);
        }
        replies
    }

    /// Returns `None` if this node may not serve peers.
    pub(super) async fn admit(&self) -> Option<Arrival> {
        let at = Instant::now();
        loop {
            if let Some(group) = self.label(Instant::now()) {
                return Some(Arrival { at, group, codec: self.codec });
            }
            if !self.acquire_lease().boxed().await {
                return None;
            }
        }
    }
}

fn lock(reload: &Mutex<Reload>) -> MutexGuard<'_, Reload> {
    reload.lock().expect("no panic under this lock")
}
