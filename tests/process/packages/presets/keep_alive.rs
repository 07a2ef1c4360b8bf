//! Clients of an index that is still arriving get bytes, and then the new index or an aborted response.

use std::{
    io,
    sync::{Arc, Mutex},
    time::Duration,
};

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::Request,
    middleware::{Next, from_fn},
    response::Response,
};
use bytes::Bytes;
use datad_gossip::config::NodeConfig;
use futures::{StreamExt, future::join_all, stream};
use http::{HeaderMap, Version};
use http_body_util::{BodyExt, Full};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::nodes::{Node, Nodes};
use crate::packages::{
    get,
    registry::{ABBREVIATED, RELOAD, Registry, sha256},
};

const NPM: &str = "/npm/demo";
const PYPI: &str = "/pypi/simple/demo/";
const CARGO: &str = "/cargo/de/mo/demo";
const MIRRORS: &str = "npm=URL max-age=1s,pypi=URL max-age=1s,cargo=URL max-age=1s";
/// pip's timeout, which is the shortest.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(15);
const PIP: &[(&str, &str)] =
    &[("accept", "application/vnd.pypi.simple.v1+json, text/html; q=0.01"), ("accept-encoding", "gzip")];

/// How the origin sends its indexes.
#[derive(Clone, Copy, Default)]
struct Pace {
    header_seconds: u64,
    /// A byte comes each second, and then the end.
    body_seconds: usize,
    end: End,
    lacks_tags: bool,
}

#[derive(Clone, Copy, Default, Debug)]
enum End {
    #[default]
    Complete,
    Reset,
    Hang,
    /// The response ends properly, but the index does not.
    Truncated,
}

struct Origin {
    registry: Registry,
    router: Router,
    pace: Arc<Mutex<Pace>>,
}

impl Origin {
    async fn start() -> Self {
        let registry = Registry::start().await;
        let pace = Arc::new(Mutex::new(Pace::default()));
        let shared = pace.clone();
        let router = registry.router.clone().layer(from_fn(move |request: Request, next: Next| {
            let pace = *shared.lock().unwrap();
            async move { pace.apply(next.run(request).await).await }
        }));
        let origin = Self { registry, router, pace };
        origin.publish(&["1.0.0"], Pace::default());
        origin
    }

    /// Only version 3.0.0 is younger than a day. PyPI's page is HTML, whatever the client prefers.
    fn publish(&self, versions: &[&str], pace: Pace) {
        let filler = "x".repeat(300);
        let mut npm = json!({ "readme": filler });
        let mut pypi = format!("<!-- {filler} -->");
        let mut cargo = String::new();
        for version in versions {
            npm["versions"][version] = json!({ "dist": { "tarball": format!("/demo-{version}.tgz") } });
            npm["time"][version] =
                json!(if *version == "3.0.0" { "2999-01-01T00:00:00Z" } else { "2020-01-01T00:00:00Z" });
            pypi += &format!("<a href='/demo-{version}.tar.gz'>demo</a>");
            cargo += &format!("{}\n", json!({ "name": "demo", "vers": version, "cksum": sha256(""), "links": filler }));
        }
        self.registry.put("/demo", npm.to_string());
        self.registry.put("/simple/demo/", pypi);
        self.registry.put("/de/mo/demo", cargo);
        *self.pace.lock().unwrap() = pace;
    }

    /// Starts nodes that hold expired indexes.
    async fn cluster(&self, count: usize, mirrors: &str, change: fn(&mut NodeConfig)) -> Nodes {
        let cluster = Nodes::start_with(count, &self.router, mirrors, change).await;
        for (name, path) in [("npm=", NPM), ("pypi=", PYPI), ("cargo=", CARGO)] {
            if mirrors.contains(name) {
                assert_eq!(get(&cluster.nodes[0], path).await.status, 200);
            }
        }
        cluster.until_stored().await;
        cluster
    }

    fn take_downloads(&self, path: &str) -> usize {
        self.registry.take_log().iter().filter(|line| **line == format!("GET {path} 200")).count()
    }
}

impl Pace {
    fn of(body_seconds: usize) -> Self {
        Self { body_seconds, ..Self::default() }
    }

    async fn apply(self, response: Response) -> Response {
        sleep(Duration::from_secs(self.header_seconds)).await;
        let (mut head, body) = response.into_parts();
        if self.lacks_tags {
            head.headers.remove("etag");
        }
        let mut rest = to_bytes(body, usize::MAX).await.unwrap();
        if head.status != 200 {
            return Response::from_parts(head, rest.into());
        }
        head.headers.remove("content-length");
        let content_type = if rest.starts_with(b"<") { "text/html" } else { "application/json" };
        head.headers.insert("content-type", content_type.parse().unwrap());
        let start = stream::iter(rest.split_to(self.body_seconds)).then(|byte| async move {
            sleep(Duration::from_secs(1)).await;
            Ok(Bytes::from(vec![byte]))
        });
        let end = match self.end {
            End::Complete => stream::iter([Ok(rest)]).boxed(),
            End::Reset => stream::iter([Err(io::Error::other("reset"))]).boxed(),
            End::Hang => stream::pending().boxed(),
            End::Truncated => stream::empty().boxed(),
        };
        Response::from_parts(head, Body::from_stream(start.chain(end)))
    }
}

#[derive(Debug)]
struct Received {
    status: u16,
    headers: HeaderMap,
    /// The body without its padding.
    text: String,
    padding_bytes: usize,
    is_complete: bool,
}

impl Received {
    fn assert_is_new(&self) {
        assert!(self.status == 200 && self.is_complete && self.text.contains("2.0.0"), "{self:?}");
        assert!(!self.is_stale(), "{self:?}");
    }

    fn assert_is_held(&self) {
        assert!(self.status == 200 && self.is_complete && self.is_stale(), "{self:?}");
        assert!(self.text.contains("1.0.0") && !self.text.contains("2.0.0"), "{self:?}");
    }

    fn is_stale(&self) -> bool {
        self.headers.get("x-datad-validation").is_some_and(|state| state != "fresh")
    }
}

fn request(path: &str, headers: &[(&str, &str)]) -> http::Request<Full<Bytes>> {
    let request = headers.iter().fold(http::Request::get(path), |request, (name, value)| request.header(*name, *value));
    request.body(Full::default()).unwrap()
}

/// Reads like a client that waits for the headers as long as `header_timeout`, and then for each chunk as long as pip.
async fn receive(node: &Node, request: http::Request<Full<Bytes>>, header_timeout: Duration) -> Received {
    let path = request.uri().to_string();
    let response =
        timeout(header_timeout, node.begin(request)).await.unwrap_or_else(|_| panic!("no headers for {path}"));
    let (head, mut body) = response.into_parts();
    let mut bytes = Vec::new();
    let is_complete = loop {
        match timeout(CLIENT_TIMEOUT, body.frame()).await.expect("the body goes on") {
            Some(Ok(frame)) => bytes.extend(frame.into_data().unwrap_or_default()),
            end => break end.is_none(),
        }
    };
    let text = String::from_utf8_lossy(bytes.trim_ascii_start()).into_owned();
    let padding_bytes = bytes.len() - bytes.trim_ascii_start().len();
    Received { status: head.status.as_u16(), headers: head.headers, text, padding_bytes, is_complete }
}

async fn read(node: &Node, path: &str, headers: &[(&str, &str)]) -> Received {
    receive(node, request(path, headers), CLIENT_TIMEOUT).await
}

async fn read_patiently(node: &Node, path: &str, headers: &[(&str, &str)]) -> Received {
    receive(node, request(path, headers), Duration::from_secs(300)).await
}

#[tokio::test(start_paused = true)]
#[ignore = "tests/long mirrors"]
async fn indexes_that_are_queued_behind_slow_ones_outlast_the_request_timeout() {
    let origin = Origin::start().await;
    let cluster = origin.cluster(2, "npm=URL", |config| (config.lanes, config.updaters) = (false, 1)).await;
    origin.publish(&["2.0.0"], Pace::of(40));
    let paths = Vec::from_iter((0..6).map(|number| format!("/npm/p{number}")));
    for path in &paths {
        let index = json!({ "readme": "x".repeat(40), "versions": { "2.0.0": { "dist": { "tarball": "/p.tgz" } } } });
        origin.registry.put(&path["/npm".len()..], index.to_string());
    }
    let slow = join_all(paths.iter().map(|path| read_patiently(&cluster.nodes[0], path, &[])));
    let absent = async {
        sleep(Duration::from_secs(2)).await;
        read_patiently(&cluster.nodes[0], "/npm/absent", &[]).await
    };
    let (slow, absent) = tokio::join!(slow, absent);
    slow.iter().for_each(Received::assert_is_new);
    assert_eq!(absent.status, 404, "{absent:?}");
}

#[tokio::test(start_paused = true)]
#[ignore = "tests/long mirrors"]
async fn clients_at_every_node_get_a_changed_or_cold_index_that_takes_75_s() {
    let origin = Origin::start().await;
    let cluster = origin.cluster(3, MIRRORS, |_| {}).await;
    origin.publish(&["1.0.0", "2.0.0"], Pace::of(75));
    origin.registry.take_log();
    // The second variant of PyPI is cold.
    let requests = [(NPM, &[][..]), (PYPI, PIP), (CARGO, RELOAD)];
    let reads = cluster.nodes.iter().flat_map(|node| requests.map(|(path, headers)| read(node, path, headers)));
    for received in join_all(reads).await {
        received.assert_is_new();
        // cargo needs 10 bytes a second.
        assert!(received.padding_bytes > 75 * 10, "{received:?}");
        let content_type = if received.text.starts_with('<') { "text/html" } else { "application/json" };
        assert_eq!(received.headers["content-type"], content_type);
        assert!(!received.headers.contains_key("etag"), "{received:?}");
    }
    assert_eq!(origin.take_downloads("/demo"), 1);
}

#[test]
fn late_clients_and_those_of_lower_tiers_are_kept_waiting_too() {
    // Each tier polls its upstream on the same stack. Without optimization, three exceed the default size.
    std::thread::Builder::new().stack_size(8 << 20).spawn(read_through_three_tiers).unwrap().join().unwrap();
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn read_through_three_tiers() {
    let origin = Origin::start().await;
    let upper = origin.cluster(1, "npm=URL max-age=1s", |_| {}).await;
    let middle = Nodes::start(1, &upper.router(), "npm=URL/npm").await;
    let lower = Nodes::start(1, &middle.router(), "npm=URL/npm").await;
    get(&lower.nodes[0], NPM).await;
    lower.until_stored().await;
    origin.publish(&["2.0.0"], Pace { header_seconds: 7, ..Pace::of(70) });
    let late = async {
        sleep(Duration::from_secs(20)).await;
        receive(&upper.nodes[0], request(NPM, &[]), Duration::from_secs(3)).await
    };
    let all = tokio::join!(read(&lower.nodes[0], NPM, &[]), read(&lower.nodes[0], NPM, ABBREVIATED), late);
    for received in <[_; 3]>::from(all) {
        received.assert_is_new();
    }
    // The padded copy has no `ETag`, so the next check replaces it.
    *origin.pace.lock().unwrap() = Pace::default();
    assert_eq!(read(&lower.nodes[0], NPM, &[]).await.padding_bytes, 0);
}

#[tokio::test(start_paused = true)]
async fn a_quick_download_keeps_its_headers_and_an_unchanged_one_its_body() {
    let origin = Origin::start().await;
    let cluster = origin.cluster(1, "npm=URL max-age=1s", |_| {}).await;
    let node = &cluster.nodes[0];
    origin.publish(&["2.0.0"], Pace { lacks_tags: true, ..Pace::of(8) });
    let quick = read(node, NPM, &[]).await;
    quick.assert_is_new();
    assert_eq!(quick.padding_bytes, 0);
    // Each check downloads it again, and takes longer than two request timeouts.
    origin.publish(&["2.0.0"], Pace { lacks_tags: true, ..Pace::of(130) });
    origin.registry.take_log();
    let slow = read(node, NPM, &[("if-none-match", quick.headers["etag"].to_str().unwrap())]).await;
    slow.assert_is_new();
    assert_eq!(slow.text, quick.text);
    assert_eq!(origin.take_downloads("/demo"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_slow_index_is_filtered_by_the_rules_at_its_end() {
    let origin = Origin::start().await;
    let cluster = origin.cluster(1, "npm=URL max-age=1s min-age=1d,cargo=URL max-age=1s", |_| {}).await;
    let node = &cluster.nodes[0];
    origin.publish(&["1.0.0", "2.0.0", "3.0.0"], Pace::of(30));
    let deny = async {
        sleep(Duration::from_secs(20)).await;
        for pattern in ["npm/demo@1.0.0", "cargo/demo"] {
            node.client.deny(&pattern.parse().unwrap(), "bad").await.unwrap();
        }
    };
    let (npm, cargo, ()) = tokio::join!(read(node, NPM, ABBREVIATED), read(node, CARGO, &[]), deny);
    npm.assert_is_new();
    let index: Value = serde_json::from_str(&npm.text).unwrap();
    assert_eq!(Vec::from_iter(index["versions"].as_object().unwrap().keys()), ["2.0.0"]);
    assert!(!cargo.is_complete && cargo.text.is_empty(), "{cargo:?}");
    assert_eq!(read(node, CARGO, &[]).await.status, 403);
}

#[tokio::test(start_paused = true)]
async fn a_late_failure_aborts_the_response_and_the_retry_gets_the_held_index() {
    fail_late(1).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "tests/long mirrors"]
async fn the_retry_after_a_late_failure_gets_the_held_index_at_every_node() {
    fail_late(3).await;
}

async fn fail_late(count: usize) {
    for end in [End::Reset, End::Hang, End::Truncated] {
        let origin = Origin::start().await;
        let cluster = origin.cluster(count, "cargo=URL max-age=1s", |_| {}).await;
        origin.publish(&["2.0.0"], Pace { end, ..Pace::of(12) });
        let aborted = read(&cluster.nodes[0], CARGO, &[]).await;
        assert!(!aborted.is_complete && aborted.text.is_empty(), "{end:?}: {aborted:?}");
        for node in cluster.nodes.iter().rev() {
            read(node, CARGO, &[]).await.assert_is_held();
        }
        if !matches!(end, End::Hang) {
            origin.publish(&["2.0.0"], Pace::default());
            sleep(Duration::from_secs(30)).await;
            read(&cluster.nodes[0], CARGO, &[]).await.assert_is_new();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_early_failure_gives_the_held_index_at_the_first_attempt() {
    for (body_seconds, end) in [(7, End::Hang), (1, End::Reset)] {
        let origin = Origin::start().await;
        let cluster = origin.cluster(1, "npm=URL max-age=1s", |_| {}).await;
        origin.publish(&["2.0.0"], Pace { end, ..Pace::of(body_seconds) });
        read_patiently(&cluster.nodes[0], NPM, &[]).await.assert_is_held();
    }
}

#[tokio::test(start_paused = true)]
async fn an_explicit_validation_timeout_ends_the_wait_for_headers_but_not_for_a_changed_index() {
    let origin = Origin::start().await;
    let explicit = |config: &mut NodeConfig| config.validation_timeout = Some(Duration::from_secs(3));
    let cluster = origin.cluster(1, "npm=URL max-age=1s,cargo=URL max-age=1s", explicit).await;
    origin.publish(&["2.0.0"], Pace::of(30));
    read(&cluster.nodes[0], NPM, &[]).await.assert_is_new();
    origin.publish(&["2.0.0"], Pace { header_seconds: 5, ..Pace::of(30) });
    let overdue = read(&cluster.nodes[0], CARGO, &[]).await;
    overdue.assert_is_held();
    assert_eq!(overdue.headers["x-datad-validation"], "timeout");
}

#[tokio::test(start_paused = true)]
async fn a_client_that_can_get_no_padding_outlasts_the_request_timeout() {
    let origin = Origin::start().await;
    origin.registry.put("/noarch/repodata.json", json!({ "packages": { "2.0.0": "x".repeat(99) } }).to_string());
    let cluster = origin.cluster(1, "cargo=URL max-age=1s,conda=URL", |_| {}).await;
    origin.publish(&["2.0.0"], Pace::of(75));
    let mut old_protocol = request(CARGO, &[]);
    *old_protocol.version_mut() = Version::HTTP_10;
    let requests = [old_protocol, request("/conda/noarch/repodata.json", &[])];
    for received in join_all(requests.map(|it| receive(&cluster.nodes[0], it, Duration::from_secs(300)))).await {
        received.assert_is_new();
        assert!(received.padding_bytes == 0 && received.headers.contains_key("content-length"), "{received:?}");
    }
}
