//! LFS servers and the API of GitHub Apps: batching, expired links, denials and rate limits.

use std::sync::{
    Arc,
    atomic::{AtomicBool, AtomicU16, Ordering::Relaxed},
};

use serde_json::{Value, json};

use super::{
    harness::{Checkout, Cluster, QUICK, Upstream, get},
    mock::{Mock, response},
};

/// Returns an origin whose repository `repo` has this many LFS objects. `N.bin` contains `N`.
async fn upstream(objects: usize) -> Upstream {
    let upstream = Upstream::start().await;
    upstream.create("repo", &[("README", b"hello")]).await;
    let files: Vec<_> = (0..objects).map(|number| (format!("{number}.bin"), number.to_string())).collect();
    let files: Vec<_> = files.iter().map(|(name, content)| (name.as_str(), content.as_bytes())).collect();
    upstream.commit_large("repo", &files).await;
    upstream
}

#[tokio::test]
async fn a_batch_costs_the_origin_one_request_per_node() {
    const CLIENT_BATCHES: usize = 3;
    let upstream = upstream(201).await;
    for nodes in [1, 3] {
        let (cluster, before) =
            (Cluster::start(nodes, QUICK, &["--git", &upstream.git_template()]).await, upstream.batches());
        let clone = Checkout::clone_large(cluster.nodes[0].http, "/repo", &[]).await.unwrap();
        assert!((0..201).all(|number| clone.read(&format!("{number}.bin")) == number.to_string()));
        let batches = upstream.batches() - before;
        assert!(batches <= CLIENT_BATCHES * nodes, "{batches} batch requests from {nodes} nodes");
    }
}

#[tokio::test]
async fn an_expired_link_is_replaced() {
    let (upstream, is_expired) = (upstream(1).await, AtomicBool::new(true));
    let origin = Mock::start(Some(&upstream), move |request| {
        (request.path().starts_with("/files/") && is_expired.swap(false, Relaxed)).then(|| response(403, &[], ""))
    })
    .await;
    let cluster = Cluster::start(1, QUICK, &["--git", &origin.git_template()]).await;
    assert_eq!(Checkout::clone_large(cluster.nodes[0].http, "/repo", &[]).await.unwrap().read("0.bin"), "0");
    assert_eq!(upstream.batches(), 2);
}

#[tokio::test]
async fn held_objects_are_served_after_a_restart_although_the_origin_denies_them() {
    let (upstream, status) = (upstream(1).await, Arc::new(AtomicU16::new(0)));
    let current = status.clone();
    let origin = Mock::start(Some(&upstream), move |request| {
        let status = Some(current.load(Relaxed)).filter(|status| *status > 0)?;
        let mut batch: Value = serde_json::from_slice(&request.body).ok()?;
        batch["objects"][0]["error"] = json!({ "code": 403, "message": "over the data quota" });
        Some(response(status, &[], batch.to_string()))
    })
    .await;
    let mut cluster = Cluster::start(1, QUICK, &["--git", &origin.git_template()]).await;
    let port = cluster.nodes[0].http;
    Checkout::clone_large(port, "/repo", &[]).await.unwrap();
    let oid = hex::encode(<sha2::Sha256 as sha2::Digest>::digest("0"));
    cluster.until_held(&format!("repo/info/lfs/objects/{oid}/1"), 1).await;
    cluster.nodes[0].kill9();
    cluster.nodes[0].restart().await;
    for denial in [403, 401, 404, 200] {
        status.store(denial, Relaxed);
        assert_eq!(Checkout::clone_large(port, "/repo", &[]).await.unwrap().read("0.bin"), "0", "{denial}");
    }
}

#[tokio::test]
async fn a_rate_limit_of_the_github_app_api_is_passed_on() {
    let dir = tempfile::tempdir().unwrap();
    let (key, mut keygen) = (dir.path().join("key"), tokio::process::Command::new("ssh-keygen"));
    keygen.args(["-q", "-t", "rsa", "-b", "2048", "-m", "PEM", "-N", "", "-f"]).arg(&key);
    assert!(keygen.status().await.unwrap().success());
    let origin = Mock::start(None, |_| Some(response(429, &[("retry-after", "600")], ""))).await;
    let (options, app) = (["--git", &origin.git_template()], format!("127.0.0.1 app 1 {}", key.display()));
    let cluster =
        Cluster::start_with(1, QUICK, &options, |node| node.with_variable("DATAD_ORIGIN_CREDENTIALS", &app)).await;
    let response = get(cluster.nodes[0].http, "/org/repo/info/refs?service=git-upload-pack").await.unwrap();
    assert_eq!(response.status, 503, "{response:?}");
    assert!(response.header("retry-after").parse::<u32>().unwrap() > 300, "{response:?}");
}
