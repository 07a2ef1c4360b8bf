//! A cluster as the origin of another one.

use std::time::Duration;

use futures::future::join_all;
use http::Request;
use http_body_util::Empty;
use rustix::process::Signal;

use super::{
    harness::{Answer, Checkout, Cluster, QUICK, Serve, TOKEN, Upstream, command, eventually, get, port, send},
    mock::{Mock, response},
};

const REFS: &str = "/repo/info/refs?service=git-upload-pack";
const FILE: &str = "/files/file";

async fn origin() -> Upstream {
    let origin = Upstream::start().await;
    origin.create("repo", &[("README", b"one")]).await;
    origin.put_file("file", "one", "text/plain");
    origin
}

/// Starts a tier with the same maximum age for repositories and files.
async fn tier(nodes: usize, [git, files]: [String; 2], max_age: &str, change: impl Fn(&mut Serve)) -> Cluster {
    let files = format!("files={files} max-age={max_age}");
    let options = [
        "--git",
        &git,
        "--git-max-age",
        max_age,
        "--mirror",
        &files,
        "--validation-timeout",
        "8s",
        "--git-stale=serve",
    ];
    // A busy node must not be taken for dead, or its keys would be fetched again.
    let config = if nodes > 1 { QUICK.replace("\"local\"", "\"lan\"") } else { QUICK.to_owned() };
    Cluster::start_with(nodes, &config, &options, change).await
}

fn urls_of(origin: &Upstream) -> [String; 2] {
    [origin.git_template(), origin.files_url()]
}

fn urls_at(port: u16) -> [String; 2] {
    ["{key}", "files"].map(|path| format!("http://127.0.0.1:{port}/{path}"))
}

async fn read(tier: &Cluster, path: &str) -> Answer {
    let response = get(tier.nodes[0].http, path).await.unwrap();
    assert_eq!(response.status, 200, "{path}: {response:?}");
    response
}

async fn read_with(tier: &Cluster, path: &str, name: &str, value: &str) -> Answer {
    send(tier.nodes[0].http, Request::get(path).header(name, value).body(Empty::new()).unwrap()).await.unwrap()
}

async fn publish(origin: &Upstream, content: &'static str) {
    origin.commit("repo", &[("README", content.as_bytes())]).await;
    origin.put_file("file", content, "text/plain");
}

async fn assert_serves(tier: &Cluster, content: &str) {
    assert_eq!(Checkout::clone(tier.nodes[0].http, "/repo", &[]).await.unwrap().read("README"), content);
    assert_eq!(read(tier, FILE).await.text(), content);
}

#[tokio::test]
async fn cold_clients_cause_one_fetch_and_a_push_is_visible_at_once() {
    let origin = origin().await;
    let upper = tier(2, urls_of(&origin), "1h", |node| node.require_token("repo files/file")).await;
    let lower = join_all(upper.nodes.iter().map(|node| tier(1, urls_at(node.http), "0s", Serve::send_token))).await;
    join_all(lower.iter().cycle().take(20).map(|tier| assert_serves(tier, "one"))).await;
    assert_eq!((origin.packs("repo"), origin.reads("file")), (1, 1));
    join_all(lower.iter().chain([&upper]).map(Cluster::until_stored)).await;

    publish(&origin, "second").await;
    join_all(lower.iter().map(|tier| assert_serves(tier, "second"))).await;

    origin.put_file("secret", "secret", "text/plain");
    let denied = get(lower[0].nodes[0].http, "/files/secret").await.unwrap();
    assert!(denied.status == 502 && denied.text().contains("403"), "{denied:?}");
    assert_eq!(origin.authorized(), 0, "the token stays between the tiers");
    upper.until_members_are(2).await;
}

#[tokio::test]
async fn a_stale_response_stays_marked() {
    let origin = origin().await;
    let upper = tier(1, urls_of(&origin), "0s", |_| {}).await;
    let below = |max_age| tier(1, urls_at(upper.nodes[0].http), max_age, |_| {});
    // It responds before it has stored the file, as a node with a slow disk does.
    let early = tier(1, urls_at(upper.nodes[0].http), "1h", |node| node.with("--files-commit-wait", "0s"));
    let (current, behind, cold, early) = tokio::join!(below("0s"), below("0s"), below("1h"), early);
    assert_serves(&behind, "one").await;
    join_all([&upper, &behind].map(Cluster::until_stored)).await;
    publish(&origin, "second").await;
    assert_serves(&current, "second").await;
    join_all([&upper, &current].map(Cluster::until_stored)).await;

    origin.set_down(true);
    for (name, tier) in [("current", &current), ("behind", &behind), ("cold", &cold), ("early", &early)] {
        for path in [REFS, FILE, REFS, FILE] {
            let response = read(tier, path).await;
            assert!(response.header("cache-status").ends_with("stale-unavailable"), "{name} {path}: {response:?}");
        }
        assert_serves(tier, "second").await;
    }
    for key in ["repo", "files/file"] {
        let error = current.nodes[0].ask(&["update", key, "--wait"]).await.unwrap_err();
        assert!(error.contains("stale copy"), "{error}");
    }
    origin.set_down(false);
    for path in [REFS, FILE] {
        eventually("it is fresh", || async { read(&cold, path).await.header("x-datad-validation") == "fresh" }).await;
    }
}

#[tokio::test]
async fn ages_do_not_add_up() {
    let origin = origin().await;
    let upper = tier(1, urls_of(&origin), "1h", |_| {}).await;
    let lower = tier(1, urls_at(upper.nodes[0].http), "3s", |_| {}).await;
    let age = async |tier, path| {
        let response = read_with(tier, path, "cdn-loop", "other, datad-gossip").await;
        Duration::from_millis(response.header("x-datad-age-ms").parse().unwrap())
    };
    // The lower tier validates the repository and fetches the file when the upper one's copies are no longer new.
    read(&lower, REFS).await;
    eventually("two seconds pass", || async { age(&upper, REFS).await.as_secs() >= 2 }).await;
    for path in [REFS, FILE] {
        read_with(&upper, path, "cache-control", "no-cache").await;
    }
    upper.until_stored().await;
    eventually("the copies age", || async { age(&upper, FILE).await.as_millis() >= 1_500 }).await;
    assert_serves(&lower, "one").await;
    lower.until_stored().await;
    publish(&origin, "second").await;
    for path in [REFS, FILE] {
        eventually("the maximum age passes", || async { age(&upper, path).await.as_secs() >= 3 }).await;
    }
    assert_serves(&lower, "second").await;
}

#[tokio::test]
async fn a_branch_of_a_model_inherits_the_upstreams_lifetime() {
    let origin = Mock::start(None, |_| Some(response(200, &[("x-repo-commit", &"a".repeat(40))], "weights"))).await;
    let upper = Cluster::start(1, QUICK, &["--mirror", &format!("hf={} max-age=7s", origin.url)]).await;
    let lower =
        Cluster::start(1, QUICK, &["--mirror", &format!("hf=http://127.0.0.1:{}/hf", upper.nodes[0].http)]).await;
    assert_eq!(read(&lower, "/hf/team/demo/resolve/main/model.bin").await.header("cache-control"), "max-age=7");
}

#[tokio::test]
async fn dead_and_hanging_upstream_nodes_are_skipped() {
    let origin = origin().await;
    // Separate clusters, so that the test does not wait for their failure detection.
    let mut upper = join_all((0..4).map(|_| tier(1, urls_of(&origin), "0s", |node| node.require_token("*")))).await;
    let ports: Vec<_> = [port()].into_iter().chain(upper.iter().map(|tier| tier.nodes[0].http)).collect();
    let urls: Vec<_> = ports.iter().map(|port| format!("http://127.0.0.1:{port}")).collect();
    let lower = tier(1, urls_at(ports[0]), "0s", |node| {
        node.with_variable("DATAD_UPSTREAM_URLS", &urls.join(","));
        node.with_variable("DATAD_ORIGIN_CREDENTIALS", &format!("127.0.0.1:{} ci {TOKEN}", ports[0]));
    })
    .await;
    let only_run = |running: usize| {
        for (index, tier) in upper.iter().enumerate() {
            tier.nodes[0].signal(if index == running { Signal::CONT } else { Signal::STOP });
        }
    };
    only_run(0);
    assert_serves(&lower, "one").await;

    only_run(1);
    origin.create("large", &[("README", b"")]).await;
    origin.commit_large("large", &[("model.bin", b"weights")]).await;
    assert_eq!(Checkout::clone_large(lower.nodes[0].http, "/large", &[]).await.unwrap().read("model.bin"), "weights");

    only_run(2);
    publish(&origin, "second").await;
    assert_eq!(read(&lower, FILE).await.text(), "second");

    only_run(3);
    upper[2].nodes[0].kill9();
    assert_serves(&lower, "second").await;
}

async fn assert_loop(tier: &Cluster, name: &str) {
    for number in 0..3 {
        for path in [format!("/files/{name}{number}"), REFS.replace("repo", &format!("{name}{number}"))] {
            let response = get(tier.nodes[0].http, &path).await.unwrap();
            assert!(response.status == 508 && response.text().contains("form a loop"), "{path}: {response:?}");
        }
    }
    let head = Request::head(format!("/files/{name}")).body(Empty::new()).unwrap();
    assert_eq!(send(tier.nodes[0].http, head).await.unwrap().status, 508);
}

#[tokio::test]
async fn a_loop_of_origins_is_an_error() {
    // Only one node of each cluster receives requests, while either may fetch.
    let start = |own: u16, upstream: u16| {
        tier(2, urls_at(upstream), "0s", move |node| {
            if node.name == "n1" {
                node.http = own;
                node.without("--http");
                node.with("--http", &format!("127.0.0.1:{own}"));
            }
        })
    };
    let [own, a, b] = [port(), port(), port()];
    let (own, a, _b) = tokio::join!(start(own, own), start(a, b), start(b, a));
    assert_loop(&own, "self").await;
    assert_loop(&a, "mutual").await;
}

#[tokio::test]
async fn the_forwarded_chain_is_bounded_and_has_no_foreign_entries() {
    let origin = Mock::start(None, |request| Some(response(200, &[], request.header("cdn-loop").to_owned()))).await;
    let tier = tier(1, [origin.git_template(), origin.url.clone()], "1h", |_| {}).await;
    let sent = "datad-gossip; id=00000000000000ab, other-cdn, datad-gossip; id=?,".repeat(40);
    let forwarded = read_with(&tier, FILE, "cdn-loop", &sent).await.text();
    assert_eq!((forwarded.split(',').count(), forwarded.matches("id=00000000000000ab").count()), (16, 15));
    assert_eq!(read_with(&tier, FILE, "cdn-loop", &forwarded).await.status, 508);
}

#[test]
fn invalid_upstream_urls_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    super::harness::write_key(&dir.path().join("key"));
    for (urls, expected) in [
        ("http://127.0.0.1:1/files", "without a user or path"),
        ("http://ci:hidden@127.0.0.1:1", "without a user or path"),
        ("http://127.0.0.1:1,https://127.0.0.1:2", "either http or https"),
        ("http://127.0.0.1:2", "must include the host"),
    ] {
        let arguments = "check --name n --data data --cluster-key-file key --files http://127.0.0.1:1";
        let output = std::process::Command::new(command())
            .current_dir(&dir)
            .args(arguments.split(' '))
            .env("DATAD_UPSTREAM_URLS", urls)
            .output();
        let error = String::from_utf8(output.unwrap().stderr).unwrap();
        assert!(error.contains(expected) && !error.contains("hidden"), "{urls}: {error}");
    }
}
