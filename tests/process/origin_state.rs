//! What the cluster concludes from an origin's responses, and when it asks again.

use std::{fs, path::Path};

use serde_json::json;

use super::harness::{Checkout, Cluster, QUICK, Serve, Upstream, eventually, get, git};

/// Returns settings with this refresh policy, under which deleted keys are dropped almost at once.
fn refreshing(policy: &str) -> String {
    format!("drop_deleted = \"100ms\"\n{}", QUICK.replace("interval = \"0s\"", policy))
}

async fn until_problem(node: &Serve, kind: Option<&str>) {
    eventually(&format!("the origin problem is {kind:?}"), || async {
        node.status().await.is_some_and(|status| status["origin_problems"][0]["kind"].as_str() == kind)
    })
    .await;
}

async fn load_files(cluster: &Cluster, upstream: &Upstream, keys: &[&str]) {
    for key in keys {
        upstream.put_file(key, "old", "text/plain");
        assert_eq!(get(cluster.nodes[0].http, &format!("/{key}")).await.unwrap().text(), "old");
        cluster.until_held(key, 2).await;
    }
}

#[tokio::test]
async fn an_expired_token_is_reported_at_every_node_and_deletes_nothing() {
    let upstream = Upstream::start().await;
    upstream.create("org/repo", &[("README", b"hello")]).await;
    let (valid, credentials) = ("Basic dTpzM2NyZXQ=", "127.0.0.1 u s3cret");
    upstream.set_authorization(valid);
    let settings = refreshing("interval = \"500ms\"");
    let sign_in = |node: &mut Serve| node.with_variable("DATAD_ORIGIN_CREDENTIALS", credentials);
    let cluster = Cluster::start_with(3, &settings, &["--git", &upstream.git_template()], sign_in).await;
    Checkout::clone(cluster.nodes[0].http, "/org/repo", &[]).await.unwrap();
    cluster.until_held("org/repo", 2).await;

    upstream.set_authorization("Basic other");
    for node in &cluster.nodes {
        until_problem(node, Some("denied")).await;
        assert_eq!(node.status().await.unwrap()["converged"], false);
        for args in [&["keys", "--failed"][..], &["status"], &["locate", "org/repo", "--explain"]] {
            // While a refresh runs, an explanation shows its progress instead of the last failure.
            let names_it = |output: String| output.contains("org/repo") && output.contains("credentials");
            eventually(&format!("{args:?} names the problem"), || async { names_it(node.ask(args).await.unwrap()) })
                .await;
        }
        let mut doctor = tokio::process::Command::new(super::harness::command());
        let output =
            doctor.args(["doctor", "--at", &format!("http://127.0.0.1:{}", node.http)]).output().await.unwrap();
        assert!(String::from_utf8_lossy(&output.stdout).contains("renew the node's credentials"), "{output:?}");
        assert_eq!(Checkout::clone(node.http, "/-/stale/org/repo", &[]).await.unwrap().read("README"), "hello");
    }

    upstream.set_authorization(valid);
    for node in &cluster.nodes {
        until_problem(node, None).await;
    }
    cluster.until_converged().await;
}

#[tokio::test]
async fn keys_that_vanish_together_are_kept_and_a_single_deleted_one_is_dropped() {
    let upstream = Upstream::start().await;
    // Only one key is ever refreshed, so its node has to check the others by itself.
    let settings = refreshing("interval = \"0s\" }, \"a\" = { interval = \"300ms\"");
    let cluster = Cluster::start(3, &settings, &["--files", &upstream.files_url()]).await;
    load_files(&cluster, &upstream, &["a", "b", "c", "d", "e"]).await;
    for key in ["c", "b", "a"] {
        upstream.remove_file(key);
    }
    for node in &cluster.nodes {
        until_problem(node, Some("vanished")).await;
        assert!(node.ask(&["keys", "--failed"]).await.unwrap().contains("credentials"));
        assert_eq!(get(node.http, "/a").await.unwrap().text(), "old");
    }
    upstream.put_file("b", "old", "text/plain");
    eventually("the deleted key is dropped", || async { cluster.nodes[0].locate("a").await["holders"] == json!([]) })
        .await;
    until_problem(&cluster.nodes[0], None).await;
}

#[tokio::test]
async fn a_pin_overrides_a_cached_not_found() {
    let upstream = Upstream::start().await;
    let settings = format!("not_found_ttl = \"1h\"\n{QUICK}");
    let cluster = Cluster::start(3, &settings, &["--files", &upstream.files_url()]).await;
    let status = async |key: &str| get(cluster.nodes[0].http, &format!("/{key}")).await.unwrap().status;
    for key in ["pinned", "docs/matched", "untouched"] {
        assert_eq!(status(key).await, 404);
        upstream.put_file(key, "new", "text/plain");
    }
    cluster.nodes[1].ask(&["pin", "docs/*"]).await.unwrap();
    assert_eq!(status("docs/matched").await, 200);
    cluster.nodes[2].ask(&["pin", "pinned"]).await.unwrap();
    cluster.until_held("pinned", 2).await;
    assert_eq!(status("untouched").await, 404);
}

#[tokio::test]
async fn an_update_overrides_the_cached_absence_of_a_commit() {
    let upstream = Upstream::start().await;
    upstream.create("org/repo", &[("README", b"old")]).await;
    upstream.create("org/next", &[("README", b"new")]).await;
    let settings = format!("not_found_ttl = \"1h\"\n{QUICK}");
    let cluster = Cluster::start(1, &settings, &["--git", &upstream.git_template()]).await;
    let (node, commit) = (&cluster.nodes[0], upstream.head("org/next").await);
    git(Path::new("/"), ["ls-remote", &format!("http://127.0.0.1:{}/org/repo", node.http)]).await.unwrap();
    let update = ["update", "org/repo", "--at-least", &commit];
    node.ask(&update).await.unwrap_err();
    fs::remove_dir_all(upstream.bare("org/repo")).unwrap();
    fs::rename(upstream.bare("org/next"), upstream.bare("org/repo")).unwrap();
    node.ask(&update).await.unwrap();
}

#[tokio::test]
async fn a_rate_limit_of_a_head_request_also_stops_fetches_and_three_stop_the_origin() {
    let upstream = Upstream::start().await;
    let cluster = Cluster::start(1, QUICK, &["--files", &upstream.files_url()]).await;
    let port = cluster.nodes[0].http;
    for (sent, key) in (1..).zip(["a", "b", "c"]) {
        upstream.ask_for_patience(&format!("/files/{key}"), 429, 600);
        assert_eq!(super::harness::raw(port, "HEAD", &format!("/{key}")).await.0, 503);
        assert_eq!(get(port, &format!("/{key}")).await.unwrap().status, 503);
        assert_eq!(upstream.requests(), sent);
    }
    upstream.put_file("d", "new", "text/plain");
    assert_eq!((get(port, "/d").await.unwrap().status.as_u16(), upstream.requests()), (503, 3));
    cluster.nodes[0].ask(&["update", "d", "--wait"]).await.unwrap();
}

#[tokio::test]
async fn only_pinned_and_recently_used_keys_are_polled() {
    let upstream = Upstream::start().await;
    let settings = refreshing("interval = \"200ms\", idle = \"365days\"");
    let mut cluster = Cluster::start(2, &settings, &["--files", &upstream.files_url()]).await;
    let keys = ["idle", "pinned", "used-0", "used-1"];
    load_files(&cluster, &upstream, &keys).await;
    cluster.nodes[0].ask(&["pin", "pinned"]).await.unwrap();
    // A restart makes all keys idle.
    cluster.nodes.iter_mut().for_each(Serve::kill9);
    cluster.nodes.iter_mut().for_each(Serve::start);
    for node in &cluster.nodes {
        node.until_ready().await;
    }
    cluster.until_members_are(2).await;
    cluster.until_converged().await;
    for key in keys {
        cluster.nodes[0].ask(&["update", key, "--wait"]).await.unwrap();
    }
    get(cluster.nodes[0].http, "/used-0").await.unwrap();
    get(cluster.nodes[1].http, "/used-1").await.unwrap();
    let idle_reads = upstream.reads("idle");
    for content in ["newer", "newest"] {
        upstream.put_file("idle", content, "text/plain");
        for key in &keys[1..] {
            let before = upstream.reads(key);
            upstream.put_file(key, content, "text/plain");
            eventually("the key is refreshed", || async { upstream.reads(key) > before }).await;
        }
    }
    assert_eq!(upstream.reads("idle"), idle_reads);
}
