//! The metrics of an application's caches and actor types. They have no label for an id or a key.

use std::fmt;

use prometheus_client::{
    encoding::{DescriptorEncoder, NoLabelSet},
    metrics::MetricType::{self, Counter, Gauge},
};

use super::samples::{Values, write};
use crate::core::{
    app::report::{ActorReport, AppReport, CacheReport, DurableReport, Waiting},
    served::{BUCKETS, Latencies},
};

/// A metric's name, type, help text and getter.
type Metric<R> = (&'static str, MetricType, &'static str, fn(&R) -> f64);

const CACHE_LABELS: [&str; 2] = ["cache", "version"];
const ACTOR_LABELS: [&str; 2] = ["type", "version"];
const LATENCY: &str = "actor_call_seconds";

const CACHES: &[Metric<CacheReport>] = &[
    ("typed_cache_entries", Gauge, "Values and absences in an embedded cache", |it| it.entries as f64),
    ("typed_cache_bytes", Gauge, "Bytes that an embedded cache counts towards its capacity", |it| it.bytes as f64),
    ("typed_cache_oldest_load_seconds", Gauge, "Age of the oldest running load", |it| age(it.oldest_load.as_ref())),
    ("typed_cache_hits", Counter, "Reads of an embedded cache that found a fresh value on this node", |it| {
        it.hits as f64
    }),
    ("typed_cache_misses", Counter, "Other reads of an embedded cache", |it| it.misses as f64),
    ("typed_cache_stale_reads", Counter, "Misses that got an expired value", |it| it.stale_reads as f64),
    ("typed_cache_loads", Counter, "Keys for which this node called a loader", |it| it.loads as f64),
    ("typed_cache_load_errors", Counter, "Loads that failed", |it| it.load_errors as f64),
    ("typed_cache_evictions", Counter, "Entries that were dropped for lack of space", |it| it.evictions as f64),
    ("typed_cache_invalidations", Counter, "Keys that this node's application has invalidated", |it| {
        it.invalidations as f64
    }),
];

const ACTORS: &[Metric<ActorReport>] = &[
    ("actor_instances", Gauge, "Actors of a type that are in memory", |it| it.instances as f64),
    ("actor_queued", Gauge, "Calls and due messages that wait for the actors of a type", |it| it.queued as f64),
    ("actor_longest_queue", Gauge, "The most calls and due messages that wait for one actor", |it| {
        it.longest_queues.first().map_or(0, |queue| queue.length) as f64
    }),
    ("actor_oldest_handler_seconds", Gauge, "Age of the oldest running handler", |it| age(it.oldest_handler.as_ref())),
    ("actor_calls", Counter, "Calls, and attempts of messages and timers, that have ended at this host", |it| {
        it.latencies.count() as f64
    }),
    ("actor_call_errors", Counter, "Calls, messages and timers that failed, or whose caller stopped waiting", |it| {
        it.errors as f64
    }),
    ("actor_losses", Counter, "Lost states of a type. Each surviving host counts a dead one once", |it| {
        (it.losses + it.dead_hosts) as f64
    }),
];

const DURABLE: &[Metric<DurableReport>] = &[
    ("actor_store_failing", Gauge, "1 while this node cannot use the store of a durable type", |it| {
        u8::from(it.outage.is_some()).into()
    }),
    ("actor_oldest_due_seconds", Gauge, "Age of the oldest message or timer that is due or awaits a retry", |it| {
        it.lateness().unwrap_or_default().as_secs_f64()
    }),
    ("actor_stuck_messages", Gauge, "Messages and timers that have been failing for 5 s", |it| {
        it.stuck_messages as f64
    }),
    ("actor_watched", Gauge, "Actors of this host that are being watched", |it| it.watched_actors as f64),
    ("actor_watchers", Gauge, "Streams on any node that watch the actors of this host", |it| it.watchers as f64),
    ("actor_saves", Counter, "Successful writes of durable actors", |it| it.saves as f64),
    ("actor_conflicts", Counter, "Saves and reads that found a change by another node", |it| it.conflicts as f64),
    ("actor_store_errors", Counter, "Loads and saves that failed for another reason", |it| it.store_errors as f64),
];

pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, app: &AppReport) -> fmt::Result {
    let caches = app.caches.iter().map(|cache| (labels(&cache.name, cache.version), cache));
    encode_table(encoder, CACHES, CACHE_LABELS, &Vec::from_iter(caches))?;
    let actors = Vec::from_iter(app.actors.iter().map(|actor| (labels(&actor.name, actor.version), actor)));
    encode_table(encoder, ACTORS, ACTOR_LABELS, &actors)?;
    let durable = actors.iter().filter_map(|(labels, actor)| Some((labels.clone(), actor.durable.as_ref()?)));
    encode_table(encoder, DURABLE, ACTOR_LABELS, &Vec::from_iter(durable))?;

    let help = "Time from a call's arrival at this host to its reply. For a message or a timer, that of its handler.";
    let mut metric = encoder.encode_descriptor(LATENCY, help, None, MetricType::Histogram)?;
    for (values, actor) in actors {
        let labels = Vec::from_iter(ACTOR_LABELS.into_iter().zip(values));
        let sum = actor.latency_sum.as_secs_f64();
        let buckets = buckets(&actor.latencies);
        metric.encode_family(&labels)?.encode_histogram::<NoLabelSet>(sum, actor.latencies.count(), &buckets, None)?;
    }
    Ok(())
}

fn encode_table<R>(
    encoder: &mut DescriptorEncoder<'_>,
    metrics: &[Metric<R>],
    labels: [&'static str; 2],
    reports: &[(Vec<String>, &R)],
) -> fmt::Result {
    for (name, kind, help, read) in metrics {
        let values = reports.iter().map(|(labels, report)| (labels.clone(), read(report))).collect();
        write(encoder, name, &format!("{help}."), *kind, &Values { labels: labels.into(), values })?;
    }
    Ok(())
}

fn labels(name: &str, version: u16) -> Vec<String> {
    vec![name.to_owned(), version.to_string()]
}

fn age(waiting: Option<&Waiting>) -> f64 {
    waiting.map_or(0.0, |waiting| waiting.age.as_secs_f64())
}

fn buckets(latencies: &Latencies) -> Vec<(f64, u64)> {
    let ends = (0..BUCKETS - 1).map(|bucket| Latencies::end_of(bucket).as_secs_f64());
    ends.chain([f64::INFINITY]).zip(latencies.0).collect()
}

/// Returns the labels of a metric, if it is one of these.
#[cfg(all(test, feature = "git"))]
pub(super) fn labels_of(name: &str) -> Vec<&'static str> {
    let mut of_actors = ACTORS.iter().map(|it| it.0).chain(DURABLE.iter().map(|it| it.0)).chain([LATENCY]);
    if of_actors.any(|other| other == name) {
        return ACTOR_LABELS.into();
    }
    if CACHES.iter().any(|it| it.0 == name) { CACHE_LABELS.into() } else { Vec::new() }
}
