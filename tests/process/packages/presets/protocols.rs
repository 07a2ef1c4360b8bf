//! Wrong content, files that depend on each other, and rare routes.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::SeqCst},
};

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use serde_json::json;

use super::nodes::Nodes;
use crate::packages::{
    Entry, get,
    mock::{Mock, response},
    registry::sha256,
};

const COMMIT: &str = "0123456789012345678901234567890123456789";

#[tokio::test(start_paused = true)]
async fn an_artifact_with_a_wrong_digest_is_never_kept() {
    let origin = Mock::start(None, |request| {
        let hash = sha256("right");
        let body = match request.path() {
            "/simple/a/" => format!("<a href='/a.whl#sha256={hash}' data-core-metadata='sha256={hash}'>"),
            "/a" => json!({ "versions": { "1": { "dist": { "tarball": "/t", "shasum": hash[..40] } } } }).to_string(),
            "/config.json" => json!({ "dl": format!("http://{}/dl", request.header("host")) }).to_string(),
            "/1/a" => json!({ "name": "a", "vers": "1", "cksum": hash }).to_string(),
            "/dists/a/InRelease" => format!("SHA256:\n {hash} 5 main/Packages\n"),
            _ => "wrong".to_owned(),
        };
        Some(response(200, &[("x-linked-etag", &hash)], body))
    })
    .await;
    let mirrors = ["pypi", "npm", "oci", "hf", "cargo", "apt"].map(|kind| format!("{kind}=URL")).join(",");
    let cluster = Nodes::start(1, &origin.router, &mirrors).await;
    let hash = sha256("right");
    for path in [
        format!("/pypi/files/a/{}/a.whl", &hash[..16]),
        format!("/pypi/files/a/{}/a.whl.metadata", &hash[..16]),
        "/npm/a/-/a-1.tgz".to_owned(),
        format!("/v2/a/blobs/sha256:{hash}"),
        format!("/hf/a/b/resolve/{}/c", &hash[..40]),
        "/cargo/crates/a/1/download".to_owned(),
        format!("/apt/dists/a/main/by-hash/SHA256/{hash}"),
        "/apt/dists/a/main/Packages".to_owned(),
    ] {
        let refused = get(&cluster.nodes[0], &path).await;
        assert!(refused.status == 502 && refused.text().contains("does not match its digest"), "{path}: {refused:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn files_that_describe_each_other_change_together() {
    const OLD: &str = "<metadata>old</metadata>";
    const NEW: &str = "<metadata>new</metadata>";
    let is_new = Arc::new(AtomicBool::new(false));
    let new = is_new.clone();
    let origin = Mock::start(None, move |request| {
        let content = if new.load(SeqCst) { NEW } else { OLD };
        let release = format!("SHA256:\n {0} 24 a/Packages\n {0} 24 b/Packages\n", sha256(content));
        Some(response(200, &[], if request.path().ends_with("InRelease") { release } else { content.to_owned() }))
    })
    .await;
    let cluster = Nodes::start(1, &origin.router, "apt=URL,maven=URL").await;
    let text = async |path: &str| get(&cluster.nodes[0], path).await.text();
    for _ in 0..2 {
        assert_eq!([text("/apt/dists/s/a/Packages").await, text("/maven/g/a/maven-metadata.xml").await], [OLD; 2]);
        cluster.until_stored().await;
        is_new.store(true, SeqCst);
    }
    assert_eq!(text("/maven/g/a/maven-metadata.xml.sha256").await, sha256(OLD));
    assert_eq!([text("/apt/dists/s/b/Packages").await, text("/apt/dists/s/a/Packages").await], [NEW; 2]);
    assert!(text("/apt/dists/s/InRelease").await.contains(&sha256(NEW)));
}

#[tokio::test(start_paused = true)]
async fn paths_info_is_cached_by_path() {
    let origin = Mock::start(None, |request| {
        let entries = json!([{ "form": String::from_utf8_lossy(&request.body), "xetHash": "0" }]);
        (request.head.method == "POST" && request.head.uri == "/api/datasets/a/b/paths-info/main")
            .then(|| response(200, &[], entries.to_string()))
    })
    .await;
    let cluster = Nodes::start(1, &origin.router, "hf=URL").await;
    let post = async |section: &str, body: &'static str| {
        let request = Request::post(format!("/hf/api/datasets/a/b/{section}/main"));
        cluster.nodes[0].send(request.body(Full::new(Bytes::from(body))).unwrap()).await
    };
    let expected = json!([{ "form": "expand=true&paths=c%2Fd+e" }, { "form": "expand=true&paths=f" }]).to_string();
    for body in ["paths=c/d%20e&paths=f&expand=True", r#"{"paths":["c/d e","f"],"expand":true}"#] {
        assert_eq!(post("paths-info", body).await.text(), expected);
    }
    assert_eq!(post("paths-info", "").await.status, 400);
    assert_eq!(post("commit", "paths=f").await.status, 405);
    assert_eq!(origin.count(|request| request.head.method == "POST"), 2);
}

#[tokio::test(start_paused = true)]
async fn kernels_and_access_checks_are_mirrored_but_the_account_is_not() {
    let origin = Mock::start(None, |request| Some(response(200, &[], format!("[\"{}\"]", request.path())))).await;
    let cluster = Nodes::start(1, &origin.router, "hf=URL").await;
    let node = &cluster.nodes[0];
    assert!(get(node, "/hf/api/whoami-v2").await.text().contains("anonymous"));
    assert_eq!(get(node, "/hf/api/models/a/b/auth-check/write").await.status, 403);
    assert_eq!(origin.count(|_| true), 0);
    for path in [
        "/api/kernels/a/b/tree/main",
        "/api/models/kernels/b/refs",
        "/api/datasets/a/b/auth-check",
        &format!("/kernels/a/b/resolve/{COMMIT}/file"),
    ] {
        assert_eq!(get(node, &format!("/hf{path}")).await.text(), format!("[\"{path}\"]"));
    }
}
