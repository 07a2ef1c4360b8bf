//! What expired keys and remembered answers cost while their origin is slow, and when it begins to hang.

use std::{
    convert::Infallible,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use axum::{
    Router,
    body::Body,
    extract::Request,
    middleware::{Next, from_fn},
};
use futures::{StreamExt, future::join_all, stream};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::nodes::{FromAddress, Node, Nodes};
use crate::{
    harness::Answer,
    packages::{
        get,
        hub::{Hub, content, pull},
        mock::{Mock, response},
        registry::{ABBREVIATED, RELOAD, Registry, sha256},
        request,
    },
};

const HANG: u64 = 3_600;
const TAG: &str = "/v2/app/manifests/latest";

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Delays the responses for the paths that contain a text. The origin has read its state before that.
#[derive(Clone, Default)]
struct Delay(Arc<Mutex<(&'static str, u64)>>);

impl Delay {
    fn set(&self, part: &'static str, seconds: u64) {
        *self.0.lock().unwrap() = (part, seconds);
    }

    fn of(&self, origin: &Router) -> Router {
        let delay = self.clone();
        origin.clone().layer(from_fn(move |request: Request, next: Next| {
            let (part, count) = *delay.0.lock().unwrap();
            let time = seconds(if request.uri().path().contains(part) { count } else { 0 });
            async move {
                let response = next.run(request).await;
                sleep(time).await;
                response
            }
        }))
    }
}

/// A cluster that holds the index of the npm package `demo`, and knows that `absent` does not exist. Both have expired.
async fn expired(nodes: usize, mirror: &str) -> (Registry, Delay, Nodes) {
    let origin = Registry::start().await;
    let delay = Delay::default();
    let cluster = Nodes::start(nodes, &delay.of(&origin.router), mirror).await;
    origin.publish("demo", "1.0.0", "one");
    assert_eq!(get(&cluster.nodes[0], "/npm/demo").await.status, 200);
    assert_eq!(get(&cluster.nodes[0], "/npm/absent").await.status, 404);
    cluster.until_stored().await;
    sleep(seconds(10)).await;
    (origin, delay, cluster)
}

fn is_stale(answer: &Answer) -> bool {
    answer.header("cache-status").contains("stale")
}

#[tokio::test(start_paused = true)]
async fn a_slow_origin_gives_its_current_answer() {
    for (nodes, time) in [(1, 4), (3, 19)] {
        let (origin, delay, cluster) = expired(nodes, "npm=URL max-age=5s").await;
        let node = &cluster.nodes[nodes - 1];
        delay.set("", time);
        origin.publish("absent", "2.0.0", "two");
        origin.publish("demo", "2.0.0", "two");
        for (path, headers) in [("/npm/demo", &[][..]), ("/npm/absent", &[]), ("/npm/demo", ABBREVIATED)] {
            let found = request(node, "GET", path, headers).await;
            assert!(found.text().contains("2.0.0") && !is_stale(&found), "{nodes} {path}: {found:?}");
        }
        origin.publish("demo", "3.0.0", "three");
        assert!(request(node, "GET", "/npm/demo", RELOAD).await.text().contains("3.0.0"));
    }
}

#[tokio::test(start_paused = true)]
async fn an_explicit_timeout_gives_the_last_answer() {
    let origin = Registry::start().await;
    let delay = Delay::default();
    let router = delay.of(&origin.router);
    let cluster =
        Nodes::start_with(1, &router, "npm=URL max-age=1s", |it| it.validation_timeout = Some(seconds(2))).await;
    let node = &cluster.nodes[0];
    origin.publish("demo", "1.0.0", "one");
    for (path, status) in [("/npm/demo", 200), ("/npm/absent", 404)] {
        delay.set("", 0);
        get(node, path).await;
        cluster.until_stored().await;
        delay.set("", 4);
        let found = get(node, path).await;
        assert_eq!((found.status.as_u16(), found.header("x-datad-validation")), (status, "timeout"), "{path}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_shares_a_check_within_its_maximum_age_and_waits_for_one() {
    // The clients arrive 0, 1.5 and 3 s after the first check has begun.
    for (mirror, checks) in [("npm=URL max-age=9s", 1), ("npm=URL max-age=2s", 2)] {
        let (origin, delay, cluster) = expired(1, mirror).await;
        delay.set("", 4);
        origin.take_log();
        let waits = join_all([0, 1_500, 3_000].map(async |millis| {
            sleep(Duration::from_millis(millis)).await;
            let began = Instant::now();
            assert!(!is_stale(&get(&cluster.nodes[0], "/npm/demo").await));
            began.elapsed().as_secs()
        }));
        let waits = waits.await;
        assert!(waits.iter().all(|wait| *wait <= 4), "the paused clock has advanced by {waits:?} s");
        assert_eq!(origin.take_log().len(), checks, "{mirror}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_check_that_began_before_the_maximum_age_is_not_shared() {
    let (origin, delay, cluster) = expired(1, "npm=URL max-age=1s").await;
    let node = &cluster.nodes[0];
    delay.set("", 4);
    let later = async {
        sleep(seconds(1)).await;
        origin.publish("demo", "2.0.0", "two");
        sleep(seconds(2)).await;
        get(node, "/npm/demo").await
    };
    let (first, later) = tokio::join!(get(node, "/npm/demo"), later);
    assert!(first.text().contains("1.0.0") && later.text().contains("2.0.0"), "{first:?} {later:?}");
}

#[tokio::test(start_paused = true)]
async fn a_moved_tag_gives_its_new_digest_after_one_slow_check() {
    let hub = Hub::start().await;
    let delay = Delay::default();
    let cluster = Nodes::start(1, &delay.of(&hub.mock.router), "oci=URL max-age=1s").await;
    let node = &cluster.nodes[0];
    hub.push("app", &[&content(0, 10)]);
    pull(node, "app", "latest").await;
    cluster.until_stored().await;
    let new = hub.push("app", &[&content(1, 10)]);
    delay.set("/latest", 4);
    // The second time, the cluster holds the new manifest but not its layer.
    for method in ["HEAD", "GET"] {
        let before = hub.mock.count(|request| request.path() == TAG);
        assert_eq!(request(node, method, TAG, &[]).await.header("docker-content-digest"), new);
        assert_eq!(hub.mock.count(|request| request.path() == TAG), before + 1, "{method}");
        cluster.until_stored().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_version_that_stalls_in_its_body_has_failed_after_20_s() {
    let is_changed = Arc::new(AtomicBool::new(false));
    let shared = is_changed.clone();
    let origin = Mock::start(None, move |_| {
        let stalling = stream::iter([Ok::<_, Infallible>("ne")]).chain(stream::pending());
        let (tag, body) =
            if shared.load(SeqCst) { ("\"2\"", Body::from_stream(stalling)) } else { ("\"1\"", "old".into()) };
        Some(response(200, &[("etag", tag)], body))
    })
    .await;
    let cluster = Nodes::start(1, &origin.router, "files=URL max-age=1s").await;
    get(&cluster.nodes[0], "/files/a").await;
    cluster.until_stored().await;
    is_changed.store(true, SeqCst);
    for wait in [20, 0] {
        let began = Instant::now();
        let found = get(&cluster.nodes[0], "/files/a").await;
        assert!(found.text() == "old" && is_stale(&found), "{found:?}");
        assert_eq!(began.elapsed().as_secs(), wait, "by the paused clock");
    }
}

/// Gives up on a request after 1.5 s, and repeats it at another node 25 s after its first attempt.
async fn retried(cluster: &Nodes, method: &str, path: &str, headers: &[(&str, &str)]) -> Answer {
    let attempt = async |node: &Node| timeout(Duration::from_millis(1_500), request(node, method, path, headers)).await;
    let began = Instant::now();
    assert!(attempt(&cluster.nodes[0]).await.is_err(), "{method} {path} has not waited");
    sleep_until(began + seconds(25)).await;
    let answer = attempt(cluster.nodes.last().unwrap()).await.unwrap_or_else(|_| panic!("{method} {path} still waits"));
    assert_eq!(answer.header("x-datad-validation"), "unavailable", "{method} {path}: {answer:?}");
    answer
}

async fn assert_retry_succeeds(hanging: &'static str, path: &str, headers: &[(&str, &str)], status: u16) {
    let (origin, delay, cluster) = expired(3, "npm=URL max-age=5s").await;
    origin.publish("other", "1.0.0", "other");
    get(&cluster.nodes[0], "/npm/other").await;
    cluster.until_stored().await;
    delay.set(hanging, HANG);
    assert_eq!(retried(&cluster, "GET", path, headers).await.status, status, "{path}");
}

#[tokio::test(start_paused = true)]
async fn an_impatient_client_gets_an_expired_key_25_s_after_its_first_attempt() {
    assert_retry_succeeds("/demo", "/npm/demo", &[], 200).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "it takes much CPU time; tests/long runs it"]
async fn an_impatient_client_gets_any_last_answer_25_s_after_its_first_attempt() {
    assert_retry_succeeds("", "/npm/demo", &[], 200).await;
    assert_retry_succeeds("", "/npm/demo", ABBREVIATED, 200).await;
    assert_retry_succeeds("/absent", "/npm/absent", &[], 404).await;
}

#[tokio::test(start_paused = true)]
async fn the_clock_of_a_head_outlives_its_client_at_any_node() {
    let origin = Registry::start().await;
    let delay = Delay::default();
    let cluster = Nodes::start(3, &delay.of(&origin.router), "maven=URL").await;
    origin.put("/a/b/1/b-1.jar", "held");
    get(&cluster.nodes[0], "/maven/a/b/1/b-1.jar").await;
    for (hanging, path) in [("/2/", "/maven/a/b/2/b-2.jar"), ("", "/maven/a/b/3/b-3.jar")] {
        delay.set("", 0);
        assert_eq!(request(&cluster.nodes[1], "HEAD", path, &[]).await.status, 404);
        cluster.until_stored().await;
        delay.set(hanging, HANG);
        assert_eq!(retried(&cluster, "HEAD", path, &[]).await.status, 404);
    }
}

#[tokio::test(start_paused = true)]
async fn a_tag_falls_back_25_s_after_the_first_attempt() {
    let hub = Hub::start().await;
    let delay = Delay::default();
    let cluster = Nodes::start(3, &delay.of(&hub.mock.router), "oci=URL max-age=1s fallback=held").await;
    let old = hub.push("app", &[&content(0, 10)]);
    pull(&cluster.nodes[0], "app", "latest").await;
    hub.push("app", &[&content(1, 10)]);
    cluster.nodes[0].client.update(&"oci/app".parse().unwrap()).await.unwrap();
    cluster.until_stored().await;
    delay.set("", HANG);
    assert_eq!(retried(&cluster, "GET", TAG, &[]).await.header("docker-content-digest"), old);
}

/// Reads expired keys in turn once their origin hangs. Each request enters at another node.
async fn assert_50_keys_take_less_than_45_s(nodes: usize) {
    let origin = Registry::start().await;
    let delay = Delay::default();
    let cluster = Nodes::start(nodes, &delay.of(&origin.router), "files=URL max-age=1s").await;
    let paths = Vec::from_iter((0..50).map(|number| format!("/files/{number}")));
    for path in &paths {
        origin.put(&path["/files".len()..], "content");
    }
    join_all(paths.iter().map(|path| get(&cluster.nodes[0], path))).await;
    cluster.until_stored().await;
    delay.set("", HANG);
    let began = Instant::now();
    for (path, node) in paths.iter().zip(cluster.nodes.iter().cycle()) {
        let found = get(node, path).await;
        assert!(found.text() == "content" && is_stale(&found), "{found:?}");
    }
    assert!((20..45).contains(&began.elapsed().as_secs()), "the paused clock has advanced by {:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn the_start_of_a_hang_costs_less_than_45_s() {
    assert_50_keys_take_less_than_45_s(1).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "ten nodes take much CPU time; tests/long runs it"]
async fn the_start_of_a_hang_costs_as_little_on_ten_nodes() {
    assert_50_keys_take_less_than_45_s(10).await;
}

#[tokio::test(start_paused = true)]
async fn a_waiting_check_ends_once_its_origin_is_down() {
    let (origin, delay, cluster) = expired(1, "npm=URL max-age=1s").await;
    let node = &cluster.nodes[0];
    origin.publish("other", "1.0.0", "other");
    get(node, "/npm/other").await;
    cluster.until_stored().await;
    delay.set("", HANG);
    let began = Instant::now();
    let later = async {
        sleep(seconds(15)).await;
        get(node, "/npm/other").await
    };
    let (first, later) = tokio::join!(get(node, "/npm/demo"), later);
    assert!(is_stale(&first) && is_stale(&later));
    assert!(began.elapsed() < seconds(26), "the paused clock has advanced by {:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_key_that_hangs_alone_leaves_the_others_current() {
    let (origin, delay, cluster) = expired(3, "npm=URL max-age=1s").await;
    origin.publish("other", "1.0.0", "other");
    get(&cluster.nodes[0], "/npm/other").await;
    cluster.until_stored().await;
    delay.set("/demo", HANG);
    assert!(is_stale(&get(&cluster.nodes[0], "/npm/demo").await));
    sleep(seconds(5)).await;
    delay.set("", 4);
    origin.publish("other", "2.0.0", "other");
    assert!(get(&cluster.nodes[1], "/npm/other").await.text().contains("2.0.0"));
}

/// Reads each of `paths` in turn. Returns the seconds by which the paused clock has advanced, and the paths that were stale.
async fn read_in_turn<'a>(node: &Node, paths: &[&'a str]) -> (u64, Vec<&'a str>) {
    let began = Instant::now();
    let mut stale = Vec::new();
    for path in paths {
        let found = get(node, path).await;
        assert!(matches!(found.status.as_u16(), 200 | 404), "{found:?}");
        if found.header("x-datad-validation") == "unavailable" {
            stale.push(*path);
        }
    }
    (began.elapsed().as_secs(), stale)
}

/// Runs jobs that read `paths`, `pause` seconds apart. Those with `hung` in their name hang, and the others take 2 s.
async fn assert_only_the_first_job_waits(nodes: usize, paths: &[&str], pause: u64) {
    let origin = Registry::start().await;
    let hang = Delay::default();
    let delay = Delay::default();
    let cluster = Nodes::start(nodes, &delay.of(&hang.of(&origin.router)), "npm=URL max-age=1s").await;
    for path in paths.iter().filter(|path| !path.contains("absent")) {
        origin.publish(&path["/npm/".len()..], "1.0.0", "one");
    }
    read_in_turn(&cluster.nodes[0], paths).await;
    cluster.until_stored().await;
    hang.set("hung", HANG);
    delay.set("", 2);
    let hung = Vec::from_iter(paths.iter().copied().filter(|path| path.contains("hung")));
    let working = 2 * (paths.len() - hung.len()) as u64;
    let (waited, stale) = read_in_turn(&cluster.nodes[0], paths).await;
    assert!(waited >= 20 * hung.len() as u64 && stale == hung, "{waited} {stale:?}");
    sleep(seconds(pause)).await;
    let (waited, stale) = read_in_turn(cluster.nodes.last().unwrap(), paths).await;
    assert!(waited <= working + hung.len() as u64 && stale == hung, "{waited} {stale:?}");
    // The probes that hang now never get an answer.
    hang.set("hung", 0);
    sleep(seconds(30)).await;
    assert_eq!(read_in_turn(&cluster.nodes[0], paths).await.1, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_key_that_has_hung_alone_costs_the_next_job_no_wait() {
    assert_only_the_first_job_waits(1, &["/npm/a", "/npm/hung"], 60).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "it takes much CPU time; tests/long runs it"]
async fn half_of_12_indexes_that_hang_cost_only_the_first_job_a_wait() {
    let names = (0..6).flat_map(|number| [format!("/npm/a{number}"), format!("/npm/hung{number}")]);
    let names = Vec::from_iter(names);
    for nodes in [1, 3] {
        assert_only_the_first_job_waits(nodes, &Vec::from_iter(names.iter().map(String::as_str)), 300).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "it takes much CPU time; tests/long runs it"]
async fn an_absence_that_has_hung_alone_costs_the_next_job_no_wait() {
    assert_only_the_first_job_waits(1, &["/npm/a", "/npm/absent-hung"], 300).await;
}

const AUDIT: &str = "/npm/-/npm/v1/security/advisories/bulk";

/// Returns the status of an audit, and the seconds by which the paused clock has advanced.
async fn audit(node: &Node) -> (u16, u64) {
    let began = Instant::now();
    (request(node, "POST", AUDIT, &[]).await.status.as_u16(), began.elapsed().as_secs())
}

#[tokio::test(start_paused = true)]
async fn an_audit_does_not_wait_while_its_origin_is_down() {
    let (origin, delay, cluster) = expired(1, "npm=URL max-age=5s").await;
    let node = &cluster.nodes[0];
    origin.put(&AUDIT["/npm".len()..], "{}");
    // An install from a lock file sends nothing else to the origin.
    delay.set("", HANG);
    assert_eq!(audit(node).await, (502, 20));
    sleep(seconds(5)).await;
    assert_eq!(audit(node).await, (502, 0));
    delay.set("", 0);
    assert_eq!(audit(node).await, (200, 0));
}

#[tokio::test(start_paused = true)]
#[ignore = "it takes much CPU time; tests/long runs it"]
async fn audits_that_hang_or_are_slow_are_no_outage() {
    let (origin, delay, cluster) = expired(3, "npm=URL max-age=5s").await;
    origin.put(&AUDIT["/npm".len()..], "{}");
    for (time, expected) in [(HANG, (502, 20)), (HANG, (502, 20)), (19, (200, 19))] {
        delay.set("/security/", time);
        assert_eq!(audit(&cluster.nodes[0]).await, expected);
    }
    delay.set("", 8);
    assert_eq!(audit(&cluster.nodes[1]).await, (200, 8));
    assert!(!is_stale(&get(&cluster.nodes[0], "/npm/demo").await));
}

/// Requests a path as the client with this address, which gives up after 15 s as pip does.
async fn attempt(node: &Node, address: [u8; 4], headers: &[(&str, &str)]) -> Option<Answer> {
    let client = FromAddress(node, address);
    timeout(seconds(15), request(client, "GET", "/npm/demo", headers)).await.ok()
}

async fn assert_a_retry_joins_its_check(nodes: usize, mirror: &str) {
    let (origin, delay, cluster) = expired(nodes, mirror).await;
    let node = cluster.nodes.last().unwrap();
    sleep(seconds(if mirror.contains("max-age") { 0 } else { 60 })).await;
    origin.publish("demo", "2.0.0", "two");
    delay.set("", 16);
    assert!(attempt(node, [192, 0, 2, 1], &[]).await.is_none());
    let found = attempt(node, [192, 0, 2, 1], &[]).await.expect("the retry has an answer");
    assert!(found.text().contains("2.0.0") && !is_stale(&found), "{found:?}");
}

#[tokio::test(start_paused = true)]
async fn a_retry_joins_the_check_of_its_first_attempt() {
    assert_a_retry_joins_its_check(1, "npm=URL max-age=0s").await;
}

#[tokio::test(start_paused = true)]
#[ignore = "it takes much CPU time; tests/long runs it"]
async fn a_retry_joins_its_check_at_another_holder_whatever_the_lifetime() {
    for mirror in ["npm=URL max-age=0s", "npm=URL max-age=5s", "npm=URL"] {
        assert_a_retry_joins_its_check(3, mirror).await;
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "it takes much CPU time; tests/long runs it"]
async fn another_client_or_a_reload_is_no_retry() {
    for (address, headers) in [([192, 0, 2, 2], &[][..]), ([192, 0, 2, 1], RELOAD)] {
        let (origin, delay, cluster) = expired(1, "npm=URL max-age=5s").await;
        let node = &cluster.nodes[0];
        delay.set("", 16);
        let publish = async {
            sleep(seconds(5)).await;
            origin.publish("demo", "2.0.0", "two");
            delay.set("", 3);
        };
        assert!(tokio::join!(attempt(node, [192, 0, 2, 1], &[]), publish).0.is_none());
        assert!(attempt(node, address, headers).await.unwrap().text().contains("2.0.0"), "{address:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_mirror_can_refuse_stale_names_and_still_serves_digests() {
    let hub = Hub::start().await;
    let cluster = Nodes::start(2, &hub.mock.router, "oci=URL max-age=1s stale=refuse").await;
    let node = &cluster.nodes[0];
    let digest = hub.push("app", &[&content(0, 10)]);
    pull(node, "app", "latest").await;
    assert_eq!(get(node, "/v2/app/manifests/absent").await.status, 404);
    cluster.until_stored().await;
    hub.state().is_down = true;
    for (method, path) in [("GET", TAG), ("HEAD", TAG), ("GET", "/v2/app/manifests/absent")] {
        let refused = request(node, method, path, &[]).await;
        assert_eq!(refused.status, 503, "{method} {path}: {refused:?}");
        assert!(method == "HEAD" || refused.text().contains("stale=refuse"), "{refused:?}");
    }
    assert_eq!(pull(node, "app", &digest).await, digest);
    hub.state().is_down = false;
    assert_eq!(pull(node, "app", "latest").await, digest);
}

/// An origin with the file `a`. Once `is_changed` is set, it has a new version, whose 25 bytes take a second each.
async fn trickling(is_changed: Arc<AtomicBool>) -> Mock {
    Mock::start(None, move |_| {
        let bytes = stream::iter(0..25).then(|_| async {
            sleep(seconds(1)).await;
            Ok::<_, Infallible>("n")
        });
        let (tag, body) =
            if is_changed.load(SeqCst) { ("\"2\"", Body::from_stream(bytes)) } else { ("\"1\"", "old".into()) };
        Some(response(200, &[("etag", tag)], body))
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn lower_tiers_wait_while_their_upstream_downloads_a_new_version() {
    let is_changed = Arc::new(AtomicBool::new(false));
    let origin = trickling(is_changed.clone()).await;
    let upper = Nodes::start(2, &origin.router, "files=URL max-age=1s").await;
    let middle = Nodes::start(1, &upper.router(), "files=URL/files max-age=1s").await;
    let lower = Nodes::start(1, &middle.router(), "files=URL/files max-age=1s").await;
    assert_eq!(get(&lower.nodes[0], "/files/a").await.text(), "old");
    lower.until_stored().await;
    is_changed.store(true, SeqCst);
    let found = get(&lower.nodes[0], "/files/a").await;
    assert!(found.text() == "n".repeat(25) && !is_stale(&found), "{found:?}");
}

#[tokio::test(start_paused = true)]
async fn a_lower_tier_waits_while_its_upstream_follows_slow_redirects_for_a_cold_key() {
    let is_changed = Arc::new(AtomicBool::new(false));
    let shared = is_changed.clone();
    let origin = Mock::start(None, move |request| match (shared.load(SeqCst), request.head.uri.path()) {
        (false, _) => Some(response(200, &[("etag", "\"1\"")], "old")),
        (true, "/a") => Some(response(302, &[("location", "/b")], "")),
        (true, _) => Some(response(200, &[("etag", "\"2\"")], "new")),
    })
    .await;
    let delay = Delay::default();
    let upper = Nodes::start(1, &delay.of(&origin.router), "files=URL max-age=1s").await;
    let lower = Nodes::start(1, &upper.router(), "files=URL/files max-age=1s").await;
    assert_eq!(get(&lower.nodes[0], "/files/a").await.text(), "old");
    lower.until_stored().await;
    upper.nodes[0].client.forget(&"files/a".parse().unwrap()).await.unwrap();
    upper.until_stored().await;
    is_changed.store(true, SeqCst);
    delay.set("", 15);
    let found = get(&lower.nodes[0], "/files/a").await;
    assert!(found.text() == "new" && !is_stale(&found), "{found:?}");
}

#[tokio::test(start_paused = true)]
async fn a_lower_tier_gives_its_copy_within_27_s_whatever_hangs() {
    for (is_held, does_upstream_hang) in [(true, false), (false, false), (true, true)] {
        let (_origin, origin_delay, upper) = expired(3, "npm=URL max-age=5s").await;
        let upper_delay = Delay::default();
        let lower = Nodes::start(1, &upper_delay.of(&upper.router()), "npm=URL/npm max-age=5s").await;
        assert_eq!(get(&lower.nodes[0], "/npm/demo").await.status, 200);
        if !is_held {
            upper.nodes[0].client.forget(&"npm/demo".parse().unwrap()).await.unwrap();
        }
        sleep(seconds(10)).await;
        let hanging = if does_upstream_hang { upper_delay } else { origin_delay };
        hanging.set("", HANG);
        let began = Instant::now();
        let found = get(&lower.nodes[0], "/npm/demo").await;
        let waited = began.elapsed().as_secs();
        assert!(found.text().contains("1.0.0") && is_stale(&found), "{is_held} {does_upstream_hang}: {found:?}");
        assert!((20..27).contains(&waited), "{is_held} {does_upstream_hang}: the paused clock advanced by {waited} s");
    }
}

#[tokio::test(start_paused = true)]
async fn apt_falls_back_as_soon_as_its_origin_is_down() {
    const RELEASE: &str = "/apt/dists/s/InRelease";
    let origin = Registry::start().await;
    let delay = Delay::default();
    let cluster = Nodes::start(1, &delay.of(&origin.router), "apt=URL max-age=1s").await;
    let node = &cluster.nodes[0];
    for version in ["1", "2"] {
        origin.put("/dists/s/main/Packages", version);
        origin
            .put("/dists/s/InRelease", format!("Version: {version}\nSHA256:\n {} 1 main/Packages\n", sha256(version)));
        request(node, "GET", RELEASE, RELOAD).await;
        if version == "1" {
            assert_eq!(get(node, "/apt/dists/s/main/Packages").await.text(), "1");
        }
        cluster.until_stored().await;
    }
    sleep(seconds(10)).await;
    delay.set("", HANG);
    let began = Instant::now();
    let found = get(node, RELEASE).await;
    assert!(found.text().contains("Version: 1"), "{found:?}");
    assert!(began.elapsed().as_secs() < 27, "the paused clock has advanced by {:?}", began.elapsed());
}
