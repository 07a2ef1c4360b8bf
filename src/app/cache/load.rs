//! Runs the application's loaders on this node.

use std::{
    sync::{Arc, OnceLock, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures::FutureExt;
use tokio::time::timeout;
use tracing::{Instrument, debug, error, error_span, field::Empty, warn};

use super::{
    codec::Value,
    demand::{Concern, Interest},
    entry::{Encoded, Encoding, Entry},
    error::CacheError,
    key::key_text,
    local::{Loaded, Local},
    messages::Get,
    settings::{Answer, LoadContext, Loader},
    slots::{self, Slot},
};
use crate::{
    app::common::{deadlock::Task, is_panic, isolated},
    client::Client,
    util::trace,
};

/// Ends the entry of a loader among the running ones.
struct Running<'a>(&'a Local, u64);

impl Local {
    pub(super) async fn load_one(&self, get: &Get) -> Loaded {
        if self.settings.max_concurrent_loads.is_none() {
            return self.run_single_loader(get, None).await;
        }
        let limited = async { self.run_single_loader(get, self.await_slot(std::slice::from_ref(get)).await?).await };
        self.limited_loads.join_next(&get.id, limited.boxed()).await
    }

    async fn run_single_loader(&self, get: &Get, slot: Option<Arc<Slot>>) -> Loaded {
        let mut results = self.run_loader(&self.loaders.single, std::slice::from_ref(get), slot).await;
        results.remove(0).expect("only a batch loader leaves a key open")
    }

    /// Waits until one more loader may run.
    pub(super) async fn await_slot(&self, gets: &[Get]) -> Result<Option<Arc<Slot>>, CacheError> {
        let queued = self.interests(gets, Concern::Queued);
        timeout(self.shared().context.config.request_timeout, self.slots.acquire(&queued)).await.map_err(|_| {
            let reason = format!("timed out waiting for one of max_concurrent_loads {}", self.subject(&gets[0]));
            self.failure(&gets[0], 0, reason)
        })
    }

    /// Calls `loader` once, and returns a result for each of `gets`, unless its answer is [unknown](Answer::Unknown).
    pub(super) async fn run_loader(
        &self,
        loader: &Loader,
        gets: &[Get],
        slot: Option<Arc<Slot>>,
    ) -> Vec<Option<Loaded>> {
        let shared = self.shared();
        let request_timeout = shared.context.config.request_timeout;
        let _interests = self.interests(gets, Concern::Running);
        let number = self.counts.loads.fetch_add(gets.len() as u64, Relaxed);
        self.loads().running.insert(number, (shared.context.uptime(), gets[0].key.clone()));
        let _running = Running(self, number);
        let limit = self.settings.load_timeout.unwrap_or(request_timeout / 2);
        let context = LoadContext::new(Client::new(shared.clone()));
        let load = isolated(async {
            let loading = loader(gets.iter().map(|get| get.key.clone()).collect(), context.clone());
            timeout(limit, loading)
                .await
                .map_err(|_| format!("timed out after {limit:?} {}", self.subject(&gets[0])))?
        });
        let cache = &self.settings.name;
        let traced = trace::span_within!("loader", cache, key = %key_text(&gets[0].key), keys = gets.len(), node = %shared.context.name, otel.status_code = Empty);
        let logged = error_span!(parent: &traced, "cache", name = %cache, key = %key_text(&gets[0].key));
        let load = trace::with_status(traced, load.instrument(logged));
        // For the detection of cycles, a batch counts as the loader of its first key.
        let task = self.task_id(&gets[0].id);
        let delegate =
            |get: &Get| self.home.waits.delegate(self.task_id(&get.id), shared.context.name.clone(), task.clone());
        let _delegated: Vec<_> = gets[1..].iter().map(delegate).collect();
        match slots::occupy(slot, Task::new(shared, &self.home.waits, task).run(load.boxed())).await {
            Ok(values) => {
                self.loads().failures.succeeded();
                gets.iter()
                    .zip(values)
                    .map(|(get, (id, answer))| match answer {
                        Answer::Known(value) => Some(self.entry_of(get, value, context.ttl_of(&id))),
                        Answer::Unknown => None,
                    })
                    .collect()
            }
            Err(reason) => vec![Some(Err(self.failure(&gets[0], gets.len(), reason))); gets.len()],
        }
    }

    fn interests(&self, gets: &[Get], concern: Concern) -> Vec<Interest> {
        gets.iter().filter_map(|get| self.demands.add(&get.id, concern)).collect()
    }

    fn entry_of(&self, get: &Get, value: Option<Value>, own_ttl: Option<Duration>) -> Loaded {
        let unencodable =
            |error| self.failure(get, 1, format!("the value cannot be encoded: {error} {}", self.subject(get)));
        let encoded = value.as_ref().map(self.codec.encode).transpose().map_err(unencodable)?;
        // A test then sees what other nodes would get, such as the default of a skipped field.
        let value = match &encoded {
            Some(encoded) if self.home.is_under_test => Some((self.codec.decode)(encoded).map_err(unencodable)?),
            _ => value,
        };
        let default_ttl = self.settings.ttl_of(value.as_ref());
        let mut entry = Entry::new(value, encoded.as_deref().unwrap_or_default(), own_ttl, default_ttl);
        if let Some(bytes) = encoded {
            entry.encoding = Encoding::New(Arc::new(Encoded { bytes, fields: OnceLock::new() }));
        }
        Ok(self.weighed(entry))
    }

    /// Names the cache and the key, at the end of an error that is not the application's own.
    fn subject(&self, get: &Get) -> String {
        format!("(cache {}, key {})", self.settings.name, key_text(&get.key))
    }

    /// Logs and counts the failure of `loads` keys. No caller sees it if it hits a refresh, or if another node or a stale value stands in.
    fn failure(&self, first: &Get, loads: usize, reason: String) -> CacheError {
        let now = self.shared().context.uptime();
        let key = key_text(&first.key);
        self.loads().failures.record(now, loads as u64, &key, &reason);
        match self.warnings.load_failed.admit(now) {
            _ if is_panic(&reason) => error!(cache = self.settings.name, key, reason, "a loader has panicked"),
            Some(times) => warn!(cache = self.settings.name, key, reason, times, "a load or a refresh has failed"),
            None => debug!(cache = self.settings.name, key, reason, "a load or a refresh has failed"),
        }
        CacheError::Loader { node: self.shared().context.name.clone(), reason }
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.loads().running.remove(&self.1);
    }
}
