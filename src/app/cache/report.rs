//! What a node tells operators about a cache.

use futures::future::BoxFuture;

use super::{key::key_text, local::Local};
use crate::{
    core::app::{
        CacheUsage,
        report::{AppReport, CacheReport, Waiting},
    },
    runtime::context::Reporter,
};

impl Reporter for Local {
    fn add_to<'a>(&'a self, all: &'a mut AppReport) -> BoxFuture<'a, ()> {
        Box::pin(async move { all.caches.push(self.report()) })
    }
}

impl Local {
    fn report(&self) -> CacheReport {
        let now = self.shared().context.uptime();
        let CacheUsage { entries, bytes, hits, misses, stale_reads, loads, load_errors, evictions, invalidations } =
            self.usage();
        let recent = self.loads();
        let oldest = recent.running.values().next();
        CacheReport {
            name: self.settings.name.clone(),
            version: self.settings.id().version,
            entries: entries as u64,
            bytes,
            max_bytes: self.settings.max_bytes,
            hits,
            misses,
            stale_reads,
            loads,
            load_errors,
            evictions,
            invalidations,
            load_error: recent.failures.latest(now),
            oldest_load: oldest
                .map(|(began, key)| Waiting { age: now.saturating_sub(*began), id: Some(key_text(key)) }),
        }
    }
}
