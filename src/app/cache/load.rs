//! Runs the application's loaders on this node.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use futures::FutureExt;
use tokio::time::timeout;
use tracing::{debug, warn};

use super::{
    codec::Value,
    entry::Entry,
    error::CacheError,
    local::{Loaded, Local},
    messages::Get,
    settings::{LoadContext, Loader},
    slots,
};
use crate::{
    app::services::{deadlock::Task, isolated},
    client::Client,
};

impl Local {
    /// Calls `loader` once, and returns a result for each of `gets`.
    pub(super) async fn run_loader(&self, loader: &Loader, gets: &[Get]) -> Vec<Loaded> {
        let shared = self.shared();
        let request_timeout = shared.context.config.request_patience;
        let Ok(slot) = timeout(request_timeout, self.slots.acquire()).await else {
            return vec![Err(self.failure("timed out waiting for one of max_concurrent_loads".to_owned())); gets.len()];
        };
        self.counts.loads.fetch_add(gets.len() as u64, Relaxed);
        let limit = self.settings.load_timeout.unwrap_or(request_timeout / 2);
        let context = LoadContext::new(Client::new(shared.clone()));
        let load = isolated(async {
            let loading = loader(gets.iter().map(|get| get.key.clone()).collect(), context.clone());
            timeout(limit, loading).await.map_err(|_| format!("timed out after {limit:?}"))?
        });
        // For the detection of cycles, a batch counts as the loader of its first key.
        let task = self.task_id(&gets[0].id);
        let delegate =
            |get: &Get| self.home.waits.delegate(self.task_id(&get.id), shared.context.name.clone(), task.clone());
        let _delegated: Vec<_> = gets[1..].iter().map(delegate).collect();
        let results = match slots::occupy(slot, Task::new(shared, &self.home.waits, task).run(load.boxed())).await {
            Ok(values) => values.into_iter().map(|(id, value)| self.entry_of(value, context.ttl_of(&id))).collect(),
            Err(reason) => vec![Err(self.failure(reason)); gets.len()],
        };
        self.counts.load_errors.fetch_add(results.iter().filter(|result| result.is_err()).count() as u64, Relaxed);
        results
    }

    fn entry_of(&self, value: Option<Value>, own_ttl: Option<Duration>) -> Loaded {
        let encoded = value.as_ref().map(self.codec.encode).transpose();
        let encoded = encoded.map_err(|error| self.failure(format!("the value cannot be encoded: {error}")))?;
        let default_ttl = self.settings.ttl_of(value.as_ref());
        let encoded = encoded.unwrap_or_default();
        Ok(self.weighed(Entry::new(value, &encoded, own_ttl, default_ttl), encoded.len()))
    }

    /// Logs a failure, which no caller sees if it hits a refresh, or if another node or a stale value stands in.
    fn failure(&self, reason: String) -> CacheError {
        match self.warnings.load_failed.admit(self.shared().context.uptime()) {
            Some(times) => warn!(cache = self.settings.name, reason, times, "a load or a refresh has failed"),
            None => debug!(cache = self.settings.name, reason, "a load or a refresh has failed"),
        }
        CacheError::Loader { node: self.shared().context.name.clone(), reason }
    }
}
