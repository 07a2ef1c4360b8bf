//! This node's usage counters, by source.
//!
//! Sources are fixed at startup, so a request only compares prefixes and increments atomics. The
//! counters are sampled into the history once a minute, and for each report.
//!
//! **Usage is counted with atomics and summed on demand**, so it costs a request no lock and adds no gossip. The price
//! is that a member's history is missing while it is down.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use http::StatusCode;
use tokio::time::Instant;

use super::context::Context;
use crate::{
    core::{
        served::{BUCKETS, Latencies, Served, ServiceReport},
        updater::truncate,
        usage::{Counts, MINUTES, Series},
    },
    key::Key,
    provider::{ServedBy, UNNAMED_SOURCE},
};

/// How a client's request ended.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Outcome {
    Hit,
    Miss,
    Error,
    /// A response without cached data, such as 404.
    Other,
}

impl Outcome {
    pub(crate) fn of(status: StatusCode, served_by: Option<&ServedBy>) -> Self {
        match served_by.filter(|_| !status.is_client_error()) {
            _ if status.is_server_error() => Self::Error,
            Some(served_by) if served_by.outcome.is_from_origin() => Self::Miss,
            Some(_) => Self::Hit,
            None => Self::Other,
        }
    }
}

/// The counters of one source since startup.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    pub(crate) name: String,
    /// Indexed by [`Outcome`].
    requests: [AtomicU64; 4],
    served_bytes: AtomicU64,
    fetched_bytes: AtomicU64,
    /// The histograms of hits and of misses.
    latencies: [[AtomicU64; BUCKETS]; 2],
    failed: AtomicU64,
    last_failure: Mutex<Option<(Instant, String)>>,
}

impl Meter {
    /// Counts a request whose response began after `latency`.
    pub(crate) fn count_request(&self, outcome: Outcome, latency: Duration) {
        self.requests[outcome as usize].fetch_add(1, Relaxed);
        if let Some(histogram) = self.latencies.get(outcome as usize) {
            histogram[Latencies::bucket(latency)].fetch_add(1, Relaxed);
        }
    }

    /// Records why a request has failed, before or during its response.
    pub(crate) fn note_failure(&self, cause: &str) {
        self.failed.fetch_add(1, Relaxed);
        *self.last_failure.lock().expect("no panic under this lock") = Some((Instant::now(), truncate(cause)));
    }

    fn served(&self) -> Served {
        let [hits, misses] =
            self.latencies.each_ref().map(|counts| Latencies(counts.each_ref().map(|count| count.load(Relaxed))));
        Served { hits, misses, requests: self.read().requests, failed: self.failed.load(Relaxed) }
    }

    pub(crate) fn count_served(&self, bytes: u64) {
        self.served_bytes.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn count_fetched(&self, bytes: u64) {
        self.fetched_bytes.fetch_add(bytes, Relaxed);
    }

    fn read(&self) -> Counts {
        let [hits, misses, errors, others] = self.requests.each_ref().map(|count| count.load(Relaxed));
        let served_bytes = self.served_bytes.load(Relaxed);
        let fetched_bytes = self.fetched_bytes.load(Relaxed);
        Counts { requests: hits + misses + errors + others, hits, misses, errors, served_bytes, fetched_bytes }
    }
}

/// The meters of all sources, and their history.
pub(crate) struct Usage {
    /// By key prefix, longest first. The last prefix is empty. Prefixes of one source share a meter.
    meters: Vec<(String, Arc<Meter>)>,
    history: Mutex<History>,
}

#[derive(Default)]
struct History {
    sampled_ms: u64,
    sampled: BTreeMap<String, Counts>,
    series: BTreeMap<String, Series>,
    /// The totals at the start of each recent minute, newest first.
    served: VecDeque<BTreeMap<String, Served>>,
}

impl Usage {
    pub(crate) fn new(context: &Context) -> Self {
        let mut sources = context.provider.as_ref().map(|provider| provider.sources()).unwrap_or_default();
        sources.entry(String::new()).or_insert_with(|| UNNAMED_SOURCE.to_owned());
        let meter = |name: &String| Arc::new(Meter { name: name.clone(), ..Meter::default() });
        let by_name: BTreeMap<_, _> = sources.values().map(|name| (name, meter(name))).collect();
        let mut meters: Vec<_> = sources.iter().map(|(prefix, name)| (prefix.clone(), by_name[name].clone())).collect();
        meters.sort_by_key(|(prefix, _)| Reverse(prefix.len()));
        Self { meters, history: Mutex::new(History { sampled_ms: context.world.unix_ms(), ..History::default() }) }
    }

    /// Returns the meter of the source that `key` belongs to.
    pub(crate) fn meter(&self, key: &Key) -> &Arc<Meter> {
        let found = self.meters.iter().find(|(prefix, _)| key.as_str().starts_with(prefix));
        &found.expect("the empty prefix matches every key").1
    }

    /// Returns the counts since startup. The unnamed source is listed once it is used: beside mirrors, it has no data.
    pub(crate) fn totals(&self) -> BTreeMap<String, Counts> {
        let totals = self.meters.iter().map(|(_, meter)| (meter.name.clone(), meter.read()));
        totals.filter(|(name, counts)| name != UNNAMED_SOURCE || *counts != Counts::default()).collect()
    }

    /// Adds what was counted since the previous sample to that sample's minute, and returns the last hour.
    pub(crate) fn sample(&self, now_ms: u64) -> BTreeMap<String, Series> {
        let history = &mut *self.history();
        for (name, total) in self.totals() {
            let before = history.sampled.insert(name.clone(), total).unwrap_or_default();
            history.series.entry(name).or_default().add(history.sampled_ms, total.minus(before));
        }
        history.sampled_ms = now_ms;
        history.series.retain(|name, series| {
            series.expire(now_ms);
            history.sampled.contains_key(name) || series.minutes().next().is_some()
        });
        history.series.clone()
    }

    /// Returns the latencies and failures since startup.
    pub(crate) fn served(&self) -> BTreeMap<String, Served> {
        self.meters.iter().map(|(_, meter)| (meter.name.clone(), meter.served())).collect()
    }

    /// Marks the start of a minute for [`Self::service`].
    pub(crate) fn begin_minute(&self) {
        let mut history = self.history();
        history.served.push_front(self.served());
        history.served.truncate(MINUTES as usize);
    }

    /// Returns the latencies and failures of the last `minutes`, including the current one.
    pub(crate) fn service(&self, minutes: usize) -> ServiceReport {
        let before = self.history().served.get(minutes.saturating_sub(1)).cloned().unwrap_or_default();
        let mut report = ServiceReport::default();
        for (_, meter) in &self.meters {
            let before = before.get(&meter.name).copied().unwrap_or_default();
            report.sources.insert(meter.name.clone(), meter.served().combine(before, u64::saturating_sub));
            if let Some((at, cause)) = &*meter.last_failure.lock().expect("no panic under this lock") {
                report.failures.insert(meter.name.clone(), (at.elapsed().as_secs(), cause.clone()));
            }
        }
        report
    }

    /// Continues the history of an earlier start. Call this before the first sample.
    pub(crate) fn restore(&self, series: BTreeMap<String, Series>) {
        self.history().series = series;
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().expect("no panic under this lock")
    }
}
