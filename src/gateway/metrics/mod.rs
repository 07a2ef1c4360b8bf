//! Prometheus metrics. Each gateway has its own registry, because a process may run many nodes.
//!
//! HTTP metrics are updated by each request. The others are defined in `node` and `app`, and sampled at each scrape.

mod app;
mod histogram;
mod node;
#[cfg(all(test, feature = "git"))]
mod reference;
mod samples;

use std::{
    collections::BTreeSet,
    fmt,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwapOption;
use axum::body::Body;
use futures::future::BoxFuture;
use http::Response;
use prometheus_client::{
    collector::Collector,
    encoding::{
        DescriptorEncoder, EncodeLabelSet,
        text::{encode_eof, encode_registry},
    },
    metrics::{counter::Counter, family::Family, gauge::Gauge},
    registry::{Registry, Unit},
};
use tokio::time::Instant;

use self::{
    histogram::Histogram,
    node::{NodeCollector, Snapshot},
};
use super::client_limits::Caller;
use crate::{
    client::Client,
    key::NodeName,
    provider::{CacheOutcome, ServedBy},
};

/// The content type of [`Metrics::render`].
pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// The content type of [`as_plain_text`].
pub(crate) const PLAIN_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The values of the `status` label.
const STATUSES: [&str; 4] = ["2xx", "3xx", "4xx", "5xx"];
/// How often the node is sampled for an external registry.
const READ_INTERVAL: Duration = Duration::from_secs(5);
/// Bounds the cardinality of the `client` label.
const CLIENT_LABELS_MAX: usize = 100;
/// The values of the `cache` label. The first is for responses without data.
const CACHE: [&str; 6] = ["none", "hit", "peer", "stale", "miss", "shared"];

/// Converts OpenMetrics to the classic Prometheus text format, which has no units and describes a counter by its sample
/// name.
pub(crate) fn as_plain_text(text: &str) -> String {
    let counters: BTreeSet<&str> =
        text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter")).collect();
    let mut plain = String::with_capacity(text.len());
    for line in text.lines().filter(|line| !line.starts_with("# UNIT ") && *line != "# EOF") {
        let described = line.strip_prefix("# HELP ").or_else(|| line.strip_prefix("# TYPE "));
        let counter = described.and_then(|rest| rest.split(' ').next()).filter(|name| counters.contains(name));
        match counter {
            Some(name) => plain.push_str(&line.replacen(name, &format!("{name}_total"), 1)),
            None => plain.push_str(line),
        }
        plain.push('\n');
    }
    plain
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct KindLabels {
    kind: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct StatusLabels {
    kind: &'static str,
    status: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CacheLabels {
    kind: &'static str,
    cache: &'static str,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ClientLabels {
    limit: &'static str,
    client: String,
}

/// The metrics of one gateway.
#[derive(Debug)]
pub(crate) struct Metrics {
    registry: Registry,
    http: HttpMetrics,
    /// The clients that have their own label value.
    named: Mutex<BTreeSet<Caller>>,
    /// Data requests.
    pub(crate) data: Requests,
    /// Admin API requests.
    pub(crate) operations: Requests,
    /// The watchdog's count, if the program has one.
    stuck_threads: Option<Arc<AtomicU64>>,
}

/// The metrics that requests update.
#[derive(Debug)]
struct HttpMetrics {
    in_flight: Family<KindLabels, Gauge>,
    ended: Family<StatusLabels, Counter>,
    seconds: Family<CacheLabels, Histogram>,
    /// Requests that a limit rejected or slowed down.
    throttled: Family<ClientLabels, Counter>,
    log_dropped: Counter,
}

impl HttpMetrics {
    fn register(&self, registry: &mut Registry) {
        registry.register("http_in_flight", "HTTP requests in progress", self.in_flight.clone());
        registry.register("http_requests", "HTTP responses, by status class", self.ended.clone());
        let help = "Time to response headers, by source: this node (hit), another node (peer), a possibly outdated copy (stale), \
                    the origin (miss), a coalesced request (shared), or no data (none)";
        registry.register_with_unit("http_response", help, Unit::Seconds, self.seconds.clone());
        let help = "Throttled requests, by limit: the client's concurrency (requests), new keys (new_keys) or byte rate (bytes), \
                    this node's concurrency (node), or overloaded holders (holders). After 100 clients, the rest are `others`";
        registry.register("http_held", help, self.throttled.clone());
        registry.register(
            "access_log_dropped",
            "Lines of the access log lost to a slow or failing disk",
            self.log_dropped.clone(),
        );
    }
}

/// The series for one kind of request. They are created in advance, so that a request needs no lookup.
#[derive(Debug)]
pub(crate) struct Requests {
    in_flight: Gauge,
    /// Indexed like [`STATUSES`].
    ended: Vec<Counter>,
    /// Indexed like [`CACHE`].
    seconds: Vec<Histogram>,
}

impl Metrics {
    pub(crate) fn new(stuck_threads: Option<Arc<AtomicU64>>) -> Self {
        let in_flight = Family::<KindLabels, Gauge>::default();
        let ended = Family::<StatusLabels, Counter>::default();
        let seconds = Family::<CacheLabels, Histogram>::default();
        let of_kind = |kind, cache: &[&'static str]| Requests {
            in_flight: in_flight.get_or_create_owned(&KindLabels { kind }),
            ended: STATUSES.map(|status| ended.get_or_create_owned(&StatusLabels { kind, status })).into(),
            seconds: cache.iter().map(|cache| seconds.get_or_create_owned(&CacheLabels { kind, cache })).collect(),
        };
        let data = of_kind("data", &CACHE);
        let operations = of_kind("operations", &CACHE[..1]);
        let http =
            HttpMetrics { in_flight, ended, seconds, throttled: Family::default(), log_dropped: Counter::default() };
        let mut registry = Registry::with_prefix("datad");
        http.register(&mut registry);
        Self { registry, http, named: Mutex::default(), data, operations, stuck_threads }
    }

    pub(crate) fn set_log_dropped(&self, lines: u64) {
        self.http.log_dropped.inner().store(lines, Ordering::Relaxed);
    }

    /// Counts a request that `limit` rejected or slowed down.
    pub(crate) fn count_throttled(&self, limit: &'static str, caller: &Caller) {
        let mut named = self.named.lock().expect("no panic under this lock");
        let is_named = named.contains(caller) || (named.len() < CLIENT_LABELS_MAX && named.insert(caller.clone()));
        let client = if is_named { caller } else { &Caller::Others };
        self.http.throttled.get_or_create(&ClientLabels { limit, client: client.to_string() }).inc();
    }

    /// Adds all metrics to `registry`, and samples the node in the background.
    pub(crate) fn register_into(&self, registry: &mut Registry, client: Client) {
        let registry = registry.sub_registry_with_prefix("datad");
        self.http.register(registry);
        keep_sampling(registry, client, self.stuck_threads.clone());
    }

    /// Samples the node, and returns all metrics as OpenMetrics text.
    pub(crate) async fn render(&self, client: &Client) -> String {
        let mut state = Registry::with_prefix("datad");
        state.register_collector(Box::new(sample(client, self.stuck_threads.as_deref()).await));
        let mut text = String::new();
        let written = encode_registry(&mut text, &self.registry).and_then(|()| encode_registry(&mut text, &state));
        written.and_then(|()| encode_eof(&mut text)).expect("writing to a string does not fail");
        text
    }
}

/// # Prometheus metrics
impl Client {
    /// Returns this node's metrics in the Prometheus text format: those of `/-/metrics`, except the gateway's own. Serve the text with
    /// the content type `text/plain; version=0.0.4`, alone or after your own metrics.
    pub async fn metrics(&self) -> String {
        let mut registry = Registry::with_prefix("datad");
        registry.register_collector(Box::new(sample(self, None).await));
        let mut text = String::new();
        encode_registry(&mut text, &registry).expect("writing to a string does not fail");
        as_plain_text(&text)
    }

    /// Adds the same metrics to your own registry, with the prefix `datad_`. Call it within a Tokio runtime: it spawns a task that
    /// samples the node every five seconds, until the registry is dropped.
    pub fn register_metrics(&self, registry: &mut Registry) {
        keep_sampling(registry.sub_registry_with_prefix("datad"), self.clone(), None);
    }
}

fn sample<'a>(client: &'a Client, stuck_threads: Option<&AtomicU64>) -> BoxFuture<'a, NodeCollector> {
    let stuck_threads = stuck_threads.map_or(0, |count| count.load(Ordering::Relaxed));
    Box::pin(async move { NodeCollector(Snapshot { node: client.measured().await, stuck_threads }) })
}

/// Gives `registry` the latest sample of the node, for as long as it exists.
fn keep_sampling(registry: &mut Registry, client: Client, stuck_threads: Option<Arc<AtomicU64>>) {
    let latest = Arc::new(ArcSwapOption::empty());
    let shown = Arc::downgrade(&latest);
    registry.register_collector(Box::new(Latest(latest)));
    tokio::spawn(async move {
        while let Some(latest) = shown.upgrade() {
            latest.store(Some(Arc::new(sample(&client, stuck_threads.as_deref()).await)));
            drop(latest);
            tokio::time::sleep(READ_INTERVAL).await;
        }
    });
}

/// The latest sample, because a registry collects synchronously.
#[derive(Debug)]
struct Latest(Arc<ArcSwapOption<NodeCollector>>);

impl Collector for Latest {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.0.load().as_ref().map_or(Ok(()), |state| state.encode(encoder))
    }
}

impl Requests {
    /// Starts measuring a request.
    pub(crate) fn begin(&self) -> Observed<'_> {
        self.in_flight.inc();
        Observed { requests: self, started: Instant::now(), in_flight: InFlight(self.in_flight.clone()) }
    }
}

/// A request that is being measured.
pub(crate) struct Observed<'a> {
    requests: &'a Requests,
    started: Instant,
    in_flight: InFlight,
}

impl Observed<'_> {
    /// Counts the response. The request stays in flight until the result is dropped.
    pub(crate) fn finish(self, me: &NodeName, response: &Response<Body>) -> InFlight {
        let Self { requests, started, in_flight } = self;
        let class = usize::from(response.status().as_u16() / 100);
        requests.ended[class.clamp(2, 5) - 2].inc();
        let cache = response.extensions().get::<ServedBy>().map_or("none", |served_by| match served_by.outcome {
            CacheOutcome::Hit if served_by.node == *me => "hit",
            CacheOutcome::Hit => "peer",
            CacheOutcome::Stale => "stale",
            CacheOutcome::Miss | CacheOutcome::NotStored | CacheOutcome::Bypass => "miss",
            CacheOutcome::Shared => "shared",
        });
        let seconds = CACHE.iter().position(|name| *name == cache).and_then(|index| requests.seconds.get(index));
        if let Some(seconds) = seconds {
            seconds.observe(started.elapsed());
        }
        in_flight
    }
}

pub(crate) struct InFlight(Gauge);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.dec();
    }
}
