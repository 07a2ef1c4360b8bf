//! What operators see of caches and actors: figures, findings, single actors, log lines and traces.

use std::{
    collections::BTreeMap,
    net::Ipv4Addr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use datad_gossip::{
    Cache, Client, Durable, NodeBuilder,
    admin::Severity,
    config::NodeConfig,
    durable_actors::{Context, MemoryStore, MessageSource},
    key::Key,
    testing::Cluster,
};
use futures::future::join_all;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    common::{eventually, key, name},
    counter::{Counter, Probe, Request, patient},
    logs::Warnings,
};

const HOUR: Duration = Duration::from_secs(3_600);

#[derive(Default, Serialize, Deserialize)]
struct Guest {
    visits: BTreeMap<u8, Ipv4Addr>,
}

#[derive(Serialize, Deserialize)]
enum Step {
    Visit,
    Remind,
    Fail,
    Panic,
    Hang,
}

impl Durable for Guest {
    const NAME: &str = "guest";
    type Id = str;
    type Request = Step;
    type Reply = ();

    async fn handle(&mut self, step: Step, context: &Context) -> anyhow::Result<()> {
        match step {
            Step::Visit => {
                let _span = tracing::info_span!("query");
                self.visits.insert(self.visits.len() as u8, Ipv4Addr::LOCALHOST);
            }
            Step::Remind => context.set_timer::<Self>("remind", HOUR, Step::Visit)?,
            Step::Fail => {
                tracing::warn!("the handler complains");
                anyhow::bail!("not today");
            }
            Step::Panic => panic!("as requested"),
            Step::Hang => std::future::pending().await,
        }
        Ok(())
    }
}

/// An application with a cache that cannot load 13, a key actor and a durable one.
#[derive(Clone)]
struct App {
    squares: Cache<u64, u64>,
    store: MemoryStore,
    probe: Arc<Probe>,
}

impl App {
    fn new() -> Self {
        let squares = Cache::builder("squares").loader(|number: u64, _| async move {
            let _span = tracing::info_span!("query");
            tracing::warn!("the loader runs");
            anyhow::ensure!(number != 13, "bad luck");
            Ok(Some(number * number))
        });
        Self { squares, store: MemoryStore::default(), probe: Arc::default() }
    }

    fn add_to(&self, node: NodeBuilder) -> NodeBuilder {
        let probe = self.probe.clone();
        node.cache(&self.squares).durable::<Guest>(self.store.clone()).actor(move || Counter::<1>(probe.clone()))
    }

    async fn start(&self, nodes: usize, config: NodeConfig) -> Cluster {
        let app = self.clone();
        Cluster::with_config(nodes, config, move |_, node| app.add_to(node)).await.unwrap()
    }
}

async fn count(client: &Client, key: &Key, request: Request) -> Result<u64, String> {
    client.actor::<Counter>(key).ask(request).await.map_err(|error| error.to_string())
}

async fn finding(client: &Client, kind: &str) -> Option<(Severity, String)> {
    client.check().await.into_iter().find(|one| one.kind == kind).map(|one| (one.severity, one.message))
}

#[tokio::test]
async fn an_observer_without_the_types_sees_their_figures_by_node() {
    let app = App::new();
    let cluster = app.start(2, patient()).await;
    let client = cluster.client(0);
    let squares = app.squares.at(&client);
    for number in 0..10 {
        squares.get(&number).await.unwrap();
        squares.get(&number).await.unwrap();
        count(&client, &key(&format!("secret/{number}")), Request::Add(1)).await.unwrap();
        client.durable::<Guest>(&format!("secret-{number}")).ask(Step::Visit).await.unwrap();
    }
    squares.invalidate_many(&[1, 2]).await.unwrap();
    client.durable::<Guest>("secret-0").ask(Step::Fail).await.unwrap_err();
    count(&client, &key("secret/0"), Request::Panic).await.unwrap_err();

    let observer = cluster.builder(name("observer")).join().await.unwrap();
    eventually("the loss is reported", || async { finding(&observer, "state_lost").await.is_some() }).await;
    let seen = observer.app().await;
    assert!(!seen.has_keys && seen.missing.is_empty(), "{seen:?}");
    let cache = &seen.caches[0].total;
    assert_eq!((cache.hits, cache.misses, cache.loads, cache.invalidations), (10, 10, 10, 2));
    assert_eq!(seen.caches[0].nodes[&name("node-0")].entries, 8);
    let [counter, guest] = &seen.actors[..] else { panic!("{seen:?}") };
    let total = &counter.total;
    assert_eq!((total.instances, total.calls, total.errors, total.losses, total.queued), (9, 11, 1, 1, 0));
    assert!(total.durable.is_none() && total.latency.is_some());
    let total = &guest.total;
    assert_eq!((total.instances, total.calls, total.errors), (10, 11, 1));
    assert_eq!(total.durable.as_ref().unwrap().saves, 10);
    assert_eq!(total.last_error.as_ref().unwrap().error.as_deref(), Some("not today"));
    assert_eq!(guest.nodes.values().map(|node| node.calls).sum::<u64>(), 11);

    #[cfg(feature = "metrics")]
    {
        let text = client.metrics().await;
        let calls = guest.nodes[&name("node-0")].calls;
        for metric in ["calls_total", "call_seconds_count"] {
            assert!(
                text.contains(&format!("datad_actor_{metric}{{type=\"guest\",version=\"1\"}} {calls}\n")),
                "{text}"
            );
        }
        assert!(text.contains("datad_typed_cache_invalidations_total{cache=\"squares\",version=\"1\"} 2\n"), "{text}");
        assert!(!text.contains("secret"), "{text}");
    }
}

#[tokio::test]
async fn findings_name_a_failing_loader_and_the_queue_of_a_blocked_key_actor() {
    let app = App::new();
    let cluster = app.start(1, patient()).await;
    let client = cluster.client(0);
    app.squares.get(&13).await.unwrap_err();
    let (severity, message) = finding(&client, "loader_failing").await.unwrap();
    assert!(severity == Severity::Warning && message.contains("key 13") && message.ends_with("bad luck"), "{message}");
    app.squares.get(&14).await.unwrap();
    assert_eq!(finding(&client, "loader_failing").await.unwrap().0, Severity::Note);

    let gate = app.probe.gate.write().await;
    let busy = Key::escape("a\u{1b}[31m/b").unwrap();
    let calls = join_all((0..121).map(|_| count(&client, &busy, Request::Wait)));
    let observed = async {
        eventually("all wait", || async { client.actor::<Counter>(&busy).inspect().await.unwrap().queued == 120 })
            .await;
        assert_eq!(client.app().await.actors[0].total.longest_queues[0].id.as_deref(), Some("a\u{1b}[31m/b"));
        eventually("it is blocked", || async { finding(&client, "handler_blocked").await.is_some() }).await;
        let (_, message) = finding(&client, "handler_blocked").await.unwrap();
        assert!(message.contains(r"counter a\u001b[31m/b"), "{message}");
        drop(gate);
    };
    tokio::join!(calls, observed);
    eventually("it is free", || async { finding(&client, "handler_blocked").await.is_none() }).await;
    assert_eq!(client.app().await.actors[0].total.queued, 0);
}

#[tokio::test]
async fn a_finding_names_a_key_actor_that_cannot_start() {
    let app = App::new();
    let cluster = app.start(1, patient()).await;
    let client = cluster.client(0);
    app.probe.running.lock().unwrap().insert(key("taken"));
    count(&client, &key("taken"), Request::Add(1)).await.unwrap_err();
    let (severity, message) = finding(&client, "actor_start_failing").await.unwrap();
    assert!(severity == Severity::Warning && message.contains("two instances of taken"), "{message}");
    app.probe.running.clear_poison();
    count(&client, &key("free"), Request::Add(1)).await.unwrap();
    assert_eq!(finding(&client, "actor_start_failing").await.unwrap().0, Severity::Note);
}

#[cfg(feature = "sqlite")]
#[tokio::test]
async fn a_finding_names_a_table_of_messages_that_cannot_be_read() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("actors.db");
    let store = datad_gossip::durable_actors::SqliteStore::open(&file).await.unwrap();
    let cluster = Cluster::with_config(1, patient(), move |_, node| node.durable::<Guest>(store.clone()));
    let cluster = cluster.await.unwrap();
    let client = cluster.client(0);
    client.durable::<Guest>("a").ask(Step::Remind).await.unwrap();
    let database = rusqlite::Connection::open(&file).unwrap();
    database.execute_batch("ALTER TABLE datad_messages RENAME COLUMN due_ms TO due").unwrap();
    eventually("it is named", || async { finding(&client, "message_poll_failing").await.is_some() }).await;
    let (severity, message) = finding(&client, "message_poll_failing").await.unwrap();
    assert!(severity == Severity::Error && message.contains("due_ms"), "{message}");
    assert!(client.app().await.actors[0].total.durable.as_ref().unwrap().oldest_due_ms >= Some(5_000));
    database.execute_batch("ALTER TABLE datad_messages RENAME COLUMN due TO due_ms").unwrap();
    eventually("it ends", || async { finding(&client, "message_poll_failing").await.is_none() }).await;
}

#[tokio::test]
async fn inspecting_an_actor_shows_its_state_and_timers_and_does_not_start_it() {
    let app = App::new();
    let mut cluster = app.start(1, patient()).await;
    let ids = ["7", "a/b?c=%2F#<b>", "\u{1b}\u{9b}\n", "..", ""];
    for id in ids {
        for step in [Step::Visit, Step::Remind] {
            cluster.client(0).durable::<Guest>(id).ask(step).await.unwrap();
        }
    }
    cluster.restart(0).await.unwrap();
    let observer = cluster.builder(name("observer")).join().await.unwrap();
    let guests = observer.actors("guest");
    assert_eq!(guests.ids(None).await.unwrap().items.len(), ids.len());
    for id in ids {
        let typed = observer.durable::<Guest>(id).inspect().await.unwrap();
        for info in [guests.inspect(id).await.unwrap(), guests.inspect(&typed.id.to_string()).await.unwrap(), typed] {
            assert_eq!(info.id.parse::<String>().unwrap(), id);
            assert_eq!((info.node, info.is_in_memory), (Some(name("node-0")), Some(false)));
            assert_eq!(info.state.unwrap().json, json!({ "visits": { "0": "127.0.0.1" } }));
            let timer = &info.pending.items[0];
            assert_eq!(timer.from, MessageSource::Timer("remind".to_owned()));
            assert!(timer.request_json().unwrap() == "Visit" && timer.due > SystemTime::UNIX_EPOCH + HOUR);
        }
        let timer = guests.pending(Some(id), None).await.unwrap().items[0].id;
        assert_eq!([guests.discard(id, timer).await, guests.discard(id, timer).await], [Ok(true), Ok(false)]);
    }
    assert!(!guests.inspect("nobody").await.unwrap().exists());
    assert!(guests.inspect(&"x".repeat(600)).await.unwrap_err().is_invalid);
    assert!(observer.actors("nothing").ids(None).await.is_err());
    assert!(!observer.actors("counter").inspect("nobody").await.unwrap().exists());
    assert!(observer.app().await.actors.iter().all(|actor| actor.total.instances == 0));
}

#[tokio::test]
async fn calls_that_wait_for_a_durable_actor_are_its_queue() {
    let cluster = App::new().start(1, patient()).await;
    let client = cluster.client(0);
    let guest = client.durable::<Guest>("a");
    let calls = join_all((0..151).map(|_| guest.ask(Step::Hang)));
    let observed = eventually("all wait", || async { guest.inspect().await.unwrap().queued == 150 });
    tokio::select! {
        _ = calls => unreachable!("they hang"),
        () = observed => {}
    }
    eventually("they count as errors", || async { client.app().await.actors[1].total.errors == 151 }).await;
    assert_eq!(client.app().await.actors[1].total.queued, 0);
}

#[tokio::test]
async fn the_running_key_actors_of_all_nodes_are_listed_in_pages() {
    let cluster = App::new().start(2, patient()).await;
    let client = cluster.client(0);
    let keys = Vec::from_iter((0..2_100).map(|number| key(&format!("{number:04}"))));
    for result in join_all(keys.iter().map(|key| count(&client, key, Request::Add(0)))).await {
        result.unwrap();
    }
    let counters = client.actors("counter");
    let mut ids = Vec::new();
    let mut after = None;
    for _ in 0..3 {
        let page = counters.ids(after).await.unwrap();
        ids.extend(page.items.iter().map(ToString::to_string));
        after = page.next;
    }
    assert!(after.is_none() && ids.into_iter().eq(keys.iter().map(Key::to_string)));
    // One node has more actors than a report reads at once.
    assert_eq!(client.app().await.actors[0].total.instances, 2_100);
    let info = counters.inspect("0007").await.unwrap();
    assert!(info.is_in_memory == Some(true) && info.node.is_some() && !info.is_durable, "{info:?}");
}

#[tokio::test]
async fn log_lines_and_errors_name_the_type_and_the_id() {
    let warnings = Warnings::collect();
    let app = App::new();
    let cluster = app.start(1, NodeConfig { request_timeout: Duration::from_secs(2), ..patient() }).await;
    let client = cluster.client(0);
    let guest = client.durable::<Guest>("a/b");
    guest.ask(Step::Fail).await.unwrap_err();
    assert_eq!(warnings.count(r#" actor{type=guest id="a/b"}: embed::observing: the handler complains"#), 1);
    guest.ask(Step::Panic).await.unwrap_err();
    assert_eq!(warnings.count("a handler has panicked; its call is undone actor=\"guest\""), 1);
    app.squares.get(&13).await.unwrap_err();
    assert_eq!(warnings.count(" cache{name=squares key=13}: embed::observing: the loader runs"), 1);

    let error = count(&client, &key("1"), Request::Panic).await.unwrap_err();
    assert!(error.ends_with("(actor counter 1)"), "{error}");
    let _gate = app.probe.gate.write().await;
    let waiting = key("2");
    let (durable, in_memory) = tokio::join!(guest.ask(Step::Hang), count(&client, &waiting, Request::Wait));
    assert!(durable.as_ref().unwrap_err().to_string().contains(r#"actor guest "a/b""#), "{durable:?}");
    assert!(in_memory.as_ref().unwrap_err().starts_with("the actor counter 2 is unavailable"), "{in_memory:?}");
    assert_eq!(warnings.count(" actor{type=counter id=2}: embed::counter: it waits"), 1);
}

#[cfg(feature = "traces")]
mod traces {
    use std::sync::Mutex;

    use datad_gossip::TRACES;
    use opentelemetry::trace::{Status, TracerProvider};
    use opentelemetry_sdk::{
        error::OTelSdkResult,
        trace::{SdkTracerProvider, SpanData, SpanExporter},
    };
    use tracing::{Instrument, Level};
    use tracing_subscriber::{Layer, filter::Targets, layer::SubscriberExt};

    use super::*;

    #[derive(Debug, Clone, Default)]
    struct Collector(Arc<Mutex<Vec<SpanData>>>);

    impl SpanExporter for Collector {
        async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
            self.0.lock().unwrap().extend(batch);
            Ok(())
        }
    }

    impl Collector {
        /// Returns the names from the root to each span.
        fn paths(&self) -> Vec<String> {
            let spans = self.0.lock().unwrap();
            let parent = |span: &&SpanData| spans.iter().find(|it| it.span_context.span_id() == span.parent_span_id);
            let path = |span| {
                let names = Vec::from_iter(std::iter::successors(Some(span), parent).map(|span| &*span.name));
                Vec::from_iter(names.into_iter().rev()).join(" > ")
            };
            spans.iter().map(path).collect()
        }
    }

    #[tokio::test]
    async fn a_trace_follows_a_call_to_another_node_and_into_the_store() {
        let collector = Collector::default();
        let provider = SdkTracerProvider::builder().with_simple_exporter(collector.clone()).build();
        let filter = Targets::new().with_target(TRACES, Level::TRACE).with_target("embed", Level::INFO);
        let traces = tracing_opentelemetry::layer().with_tracer(provider.tracer("test")).with_filter(filter);
        let logs =
            tracing_subscriber::fmt::layer().with_test_writer().with_filter(Targets::new().with_default(Level::WARN));
        let _subscribed = tracing::subscriber::set_default(tracing_subscriber::registry().with(traces).with(logs));

        let app = App::new();
        let cluster = app.start(1, patient()).await;
        let observer = cluster.builder(name("observer")).cache(&app.squares).join().await.unwrap();
        let request = async {
            observer.durable::<Guest>("a").ask_once("1", Step::Visit).await.unwrap();
            count(&observer, &key("a"), Request::Call(key("b"))).await.unwrap();
            app.squares.at(&observer).get(&3).await.unwrap();
            app.squares.at(&observer).get(&13).await.unwrap_err();
            observer.durable::<Guest>("a").ask(Step::Fail).await.unwrap_err();
        };
        request.instrument(tracing::info_span!("request")).await;
        for path in [
            "request > ask > answer > handle > load",
            "request > ask > answer > handle > look_up_key",
            "request > ask > answer > handle > query",
            "request > ask > answer > handle > save",
            "request > ask > answer > handle > ask > handle",
            "request > get > answer > loader > query",
        ] {
            eventually(path, || async { collector.paths().iter().any(|found| found == path) }).await;
        }
        for name in ["get", "loader", "handle"] {
            let has_failed = |span: &SpanData| span.name == name && matches!(span.status, Status::Error { .. });
            eventually(name, || async { collector.0.lock().unwrap().iter().any(has_failed) }).await;
        }
    }
}
