//! The metrics for Prometheus. Each gateway has its own: a process may hold many nodes.
//!
//! Requests are counted as they pass. What else there is to say of the node is in the tables of `node`, a line for
//! each metric, and read at each scrape.

mod node;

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
use http::Response;
use prometheus_client::{
    collector::Collector,
    encoding::{
        DescriptorEncoder, EncodeLabelSet,
        text::{encode_eof, encode_registry},
    },
    metrics::{
        counter::Counter,
        family::Family,
        gauge::Gauge,
        histogram::{Histogram, exponential_buckets},
    },
    registry::{Registry, Unit},
};
use tokio::time::Instant;

use self::node::{NodeCollector, Snapshot};
use super::client_limits::Caller;
use crate::{
    client::Client,
    key::NodeName,
    request::{Found, ServedBy},
    util::body::GuardedBody,
};

/// The content type of the text that [`Metrics::render`] makes.
pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";
/// That of [`as_plain_text`].
pub(crate) const PLAIN_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
/// The classes of status, from 200 on.
const STATUSES: [&str; 4] = ["2xx", "3xx", "4xx", "5xx"];
/// How often the state of the node is read for the registry of a program.
const READ_INTERVAL: Duration = Duration::from_secs(5);
/// Clients that a metric names; strangers without number must not fill the memory of Prometheus.
const CLIENT_LABELS_MAX: usize = 100;
/// Where data came from; the first one is for responses without data.
const CACHE: [&str; 6] = ["none", "hit", "peer", "stale", "miss", "shared"];

/// OpenMetrics in the older format of Prometheus, for those who do not ask for the newer one: a counter is described by the
/// name of its sample, and there are no units.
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
    /// The clients that the counts of held requests name.
    named: Mutex<BTreeSet<Caller>>,
    /// Requests for paths below the root.
    pub(crate) data: Requests,
    /// Requests for paths below `/-/`.
    pub(crate) operations: Requests,
    /// The count of a watchdog, if there is one.
    stuck_threads: Option<Arc<AtomicU64>>,
}

/// What is counted as requests pass.
#[derive(Debug)]
struct HttpMetrics {
    in_flight: Family<KindLabels, Gauge>,
    ended: Family<StatusLabels, Counter>,
    seconds: Family<CacheLabels, Histogram>,
    /// Requests that a limit held back.
    throttled: Family<ClientLabels, Counter>,
}

impl HttpMetrics {
    fn register(&self, registry: &mut Registry) {
        registry.register("http_in_flight", "HTTP requests whose response has not ended", self.in_flight.clone());
        registry.register("http_requests", "Answered HTTP requests by class of status", self.ended.clone());
        let help = "Time to the head of the response, by what the cache had: data here (hit) or on another node (peer), \
                    data that may be old (stale), data that was fetched for the request (miss), the response to an equal \
                    request (shared), or no data (none)";
        registry.register_with_unit("http_response", help, Unit::Seconds, self.seconds.clone());
        let help = "Requests of a client that met a limit: of its requests at once (requests), of new keys a minute \
                    (new_keys), of all requests of this node (node), of what the nodes with the key can do (holders), or \
                    of its bytes a second (bytes), which slows them down; beyond a hundred clients, they are `others`";
        registry.register("http_held", help, self.throttled.clone());
    }
}

/// The requests of one kind. All series exist from the start, so that a request only adds to them.
#[derive(Debug)]
pub(crate) struct Requests {
    in_flight: Gauge,
    /// By [`STATUSES`].
    ended: Vec<Counter>,
    /// By [`CACHE`].
    seconds: Vec<Histogram>,
}

impl Metrics {
    pub(crate) fn new(stuck_threads: Option<Arc<AtomicU64>>) -> Self {
        let (in_flight, ended) = (Family::<KindLabels, Gauge>::default(), Family::<StatusLabels, Counter>::default());
        let seconds = Family::<CacheLabels, Histogram>::new_with_constructor(latencies);
        let of_kind = |kind, cache: &[&'static str]| Requests {
            in_flight: in_flight.get_or_create_owned(&KindLabels { kind }),
            ended: STATUSES.map(|status| ended.get_or_create_owned(&StatusLabels { kind, status })).into(),
            seconds: cache.iter().map(|cache| seconds.get_or_create_owned(&CacheLabels { kind, cache })).collect(),
        };
        let (data, operations) = (of_kind("data", &CACHE), of_kind("operations", &CACHE[..1]));
        let http = HttpMetrics { in_flight, ended, seconds, throttled: Family::default() };
        let mut registry = Registry::with_prefix("datad");
        http.register(&mut registry);
        Self { registry, http, named: Mutex::default(), data, operations, stuck_threads }
    }

    /// Counts a request that `limit` held back.
    pub(crate) fn count_throttled(&self, limit: &'static str, caller: &Caller) {
        let mut named = self.named.lock().expect("no panic under this lock");
        let is_named = named.contains(caller) || (named.len() < CLIENT_LABELS_MAX && named.insert(caller.clone()));
        let client = if is_named { caller } else { &Caller::Others };
        self.http.throttled.get_or_create(&ClientLabels { limit, client: client.to_string() }).inc();
    }

    /// Shows all metrics in `registry` as well, with the state of `client`'s node a few seconds ago.
    pub(crate) fn register_into(&self, registry: &mut Registry, client: Client) {
        let registry = registry.sub_registry_with_prefix("datad");
        self.http.register(registry);
        let latest = Arc::new(ArcSwapOption::empty());
        let (shown, stuck_threads) = (Arc::downgrade(&latest), self.stuck_threads.clone());
        registry.register_collector(Box::new(Latest(latest)));
        tokio::spawn(async move {
            while let Some(latest) = shown.upgrade() {
                let stuck_threads = stuck_threads.as_ref().map_or(0, |count| count.load(Ordering::Relaxed));
                latest.store(Some(Arc::new(NodeCollector(Snapshot { node: client.measured().await, stuck_threads }))));
                drop(latest);
                tokio::time::sleep(READ_INTERVAL).await;
            }
        });
    }

    /// The text, with the present state of `client`'s node.
    pub(crate) async fn render(&self, client: &Client) -> String {
        let stuck_threads = self.stuck_threads.as_ref().map_or(0, |count| count.load(Ordering::Relaxed));
        let mut state = Registry::with_prefix("datad");
        state.register_collector(Box::new(NodeCollector(Snapshot { node: client.measured().await, stuck_threads })));
        let mut text = String::new();
        let written = encode_registry(&mut text, &self.registry).and_then(|()| encode_registry(&mut text, &state));
        written.and_then(|()| encode_eof(&mut text)).expect("writing to a string does not fail");
        text
    }
}

/// The state that was read last. The registry of a program asks for it at once.
#[derive(Debug)]
struct Latest(Arc<ArcSwapOption<NodeCollector>>);

impl Collector for Latest {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.0.load().as_ref().map_or(Ok(()), |state| state.encode(encoder))
    }
}

/// From half a millisecond to a minute and a half.
fn latencies() -> Histogram {
    Histogram::new(exponential_buckets(0.000_5, 3.0, 12))
}

impl Requests {
    /// A request has come.
    pub(crate) fn begin(&self) -> Observed<'_> {
        self.in_flight.inc();
        Observed { requests: self, started: Instant::now(), in_flight: InFlight(self.in_flight.clone()) }
    }
}

/// A request that is being answered.
pub(crate) struct Observed<'a> {
    requests: &'a Requests,
    started: Instant,
    in_flight: InFlight,
}

impl Observed<'_> {
    /// Counts the response of the node `me`, and the request as in flight until the response's body ends.
    pub(crate) fn finish(self, me: &NodeName, response: Response<Body>) -> Response<Body> {
        let Self { requests, started, in_flight } = self;
        let class = usize::from(response.status().as_u16() / 100);
        requests.ended[class.clamp(2, 5) - 2].inc();
        let cache = response.extensions().get::<ServedBy>().map_or("none", |answered| match answered.found {
            Found::Held if answered.node == *me => "hit",
            Found::Held => "peer",
            Found::Old => "stale",
            Found::Fetched => "miss",
            Found::Shared => "shared",
        });
        let seconds = CACHE.iter().position(|name| *name == cache).and_then(|index| requests.seconds.get(index));
        seconds.into_iter().for_each(|seconds| seconds.observe(started.elapsed().as_secs_f64()));
        response.map(|body| Body::new(GuardedBody::new(body, in_flight)))
    }
}

struct InFlight(Gauge);

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.dec();
    }
}
